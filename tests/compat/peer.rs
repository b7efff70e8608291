//! A process that runs one command for each line of its input, and replies with one line.
//!
//! `.ci/compat` also builds this file with the release, so it uses nothing newer.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;
use std::{env, fs, io};

use lock_runtime::{LockError, LockGuard, LockManager, redis_lock};
use tokio::time::sleep;

const TTL: Duration = Duration::from_secs(4);
const LONG: Duration = Duration::from_secs(30);

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<()> {
    let url = env::args().nth(1).ok_or("usage: peer URL")?;
    let locks = LockManager::builder().timeout(TTL).key_prefix("order:").replicas(0);
    let locks = locks.connect(url).await?;
    println!("connected");
    let mut held = BTreeMap::new();
    for line in io::stdin().lines() {
        match run(&locks, &mut held, &line?).await {
            Ok(reply) => println!("{reply}"),
            Err(error) if error.downcast_ref().is_some_and(LockError::is_busy) => println!("busy"),
            Err(error) => println!("error: {error}"),
        }
    }
    Ok(())
}

async fn run(
    locks: &LockManager,
    held: &mut BTreeMap<String, LockGuard>,
    line: &str,
) -> Result<String> {
    let (command, key) = line.split_once(' ').ok_or("the key is missing")?;
    let request = locks.lock(key).ttl(TTL);
    let mut keep = |guard| {
        held.insert(key.to_owned(), guard);
        "granted".to_owned()
    };
    Ok(match command {
        "try" => keep(request.await?),
        "wait" => keep(request.wait(LONG).await?),
        "wait-fenced" => keep(request.wait(LONG).fenced().await?),
        "wait-min-hold" => keep(request.ttl(LONG).wait(LONG).min_hold(LONG).await?),
        "fence" => held[key].fence().ok_or("no fence")?.get().to_string(),
        "token" => held[key].lease().token().ok_or("no token")?.to_string(),
        "outlast-ttl" => held[key].run(sleep(TTL)).await.map(|()| "held".to_owned())?,
        "release" => {
            held.remove(key).ok_or("not held")?.release().await?;
            "released".to_owned()
        }
        "holder" => locks.holder(key).await?.ok_or("free")?.token.into(),
        "waiters" => locks.inspect(key).await?.ok_or("free")?.waiters.len().to_string(),
        "list" => locks.list(key).await?.iter().map(|(key, _)| key.as_str()).collect(),
        "force" => {
            let holder = locks.holder(key).await?.ok_or("free")?;
            locks.force_release(key, &holder.token).await?.to_string()
        }
        "count" => {
            for _ in 0..25 {
                increment(locks, key).await?;
            }
            "counted".to_owned()
        }
        _ => return Err("unknown command".into()),
    })
}

/// Increments the number in a file, slowly enough that two holders lose an update.
#[redis_lock(key = "counter:<path>", ttl = TTL, wait = LONG, manager = locks)]
async fn increment(locks: &LockManager, path: &str) -> Result<()> {
    let count: u32 = fs::read_to_string(path)?.parse()?;
    sleep(Duration::from_millis(2)).await;
    Ok(fs::write(path, (count + 1).to_string())?)
}
