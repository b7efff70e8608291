//! As `peer.rs`, for several keys, `once`, `replay`, permits and shared holds.

use std::env;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::time::Duration;

use lock_runtime::{LockError, LockGuard, LockManager, LockRequest, key, redis_lock};
use tokio::task::JoinSet;
use tokio::time::sleep;

const TTL: Duration = Duration::from_secs(4);
const PERIOD: Duration = Duration::from_secs(3_600);

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<()> {
    let url = env::args().nth(1).ok_or("usage: shapes_peer URL")?;
    let locks = LockManager::builder().timeout(TTL).key_prefix("order:").replicas(0);
    let locks = locks.connect(url).await?;
    locks.clone().install();
    println!("connected");
    let mut held = None;
    for line in io::stdin().lines() {
        match run(&locks, &mut held, &line?).await {
            Ok(reply) => println!("{reply}"),
            Err(error) if error.downcast_ref().is_some_and(LockError::is_busy) => println!("busy"),
            Err(error) if error.downcast_ref().is_some_and(LockError::is_done) => println!("done"),
            Err(error) => println!("error: {error}"),
        }
    }
    Ok(())
}

async fn run(locks: &LockManager, held: &mut Option<LockGuard>, line: &str) -> Result<String> {
    let words: Vec<_> = line.split(' ').collect();
    let guard = held.as_ref().ok_or("not held");
    Ok(match words[..] {
        [command @ ("try" | "wait"), keys, ref options @ ..] => {
            let request = request(locks, keys, options)?;
            *held = Some(if command == "wait" { request.wait_forever() } else { request }.await?);
            "granted".to_owned()
        }
        ["fence", key] => guard?.fence_of(key).ok_or("no fence")?.to_string(),
        ["outlast-ttl"] => guard?.run(sleep(TTL)).await.map(|()| "held".to_owned())?,
        [command @ ("release" | "succeed")] => {
            let guard = held.take().ok_or("not held")?;
            if command == "succeed" {
                guard.mark_done();
            }
            guard.release().await.map(|()| "released".to_owned())?
        }
        ["replay", key, result] => match request(locks, key, &["once"])?.replay().await {
            Ok(guard) => {
                guard.mark_done_with(result);
                guard.release().await.map(|()| "recorded".to_owned())?
            }
            Err(error) => error.replayed().ok_or(error)?,
        },
        ["forget", key] => locks.forget(key).await?.to_string(),
        ["waiters", key] => locks.inspect(key).await?.ok_or("free")?.waiters.len().to_string(),
        ["transfer", count, from, to, amount] => {
            let amount = amount.parse()?;
            at_once(count, || transfer(from.to_owned(), to.to_owned(), amount)).await?
        }
        ["deliver", count, path] => {
            at_once(count, || deliver(locks.clone(), path.to_owned())).await?
        }
        _ => return Err("unknown command".into()),
    })
}

/// Parses keys such as `a,b`, and options such as `permits=3`.
fn request(locks: &LockManager, keys: &str, options: &[&str]) -> Result<LockRequest> {
    let request =
        if keys.contains(',') { locks.lock_all(keys.split(',')) } else { locks.lock(keys) };
    options.iter().try_fold(request.ttl(TTL), |request, option| {
        Ok(match option.split_once('=').unwrap_or((option, "")) {
            ("fenced", _) => request.fenced(),
            ("once", _) => request.once(PERIOD),
            ("shared", _) => request.shared(),
            ("permits", count) => request.permits(count.parse()?),
            _ => return Err("unknown option".into()),
        })
    })
}

async fn at_once<F>(count: &str, call: impl Fn() -> F) -> Result<String>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let calls: JoinSet<_> = (0..count.parse::<u32>()?).map(|_| call()).collect();
    calls.join_all().await.into_iter().collect::<Result<()>>()?;
    Ok("succeeded".to_owned())
}

/// Moves an amount between the balances in two files, slowly enough that two holders lose an update.
#[redis_lock(keys = ["account:<from>", "account:<to>"], ttl = "30s", wait = "forever")]
async fn transfer(from: String, to: String, amount: i32) -> Result<()> {
    for (account, change) in [(from, -amount), (to, amount)] {
        let balance: i32 = fs::read_to_string(&account)?.parse()?;
        sleep(Duration::from_micros(1)).await;
        fs::write(account, (balance + change).to_string())?;
    }
    Ok(())
}

/// Appends a line to a file, once. It uses the guard, because the attribute's arguments for `once` differ between the
/// two versions that build this file.
async fn deliver(locks: LockManager, path: String) -> Result<()> {
    let request = locks.lock(key!("event:<path>")).ttl(Duration::from_secs(30)).once(PERIOD);
    let guard = match request.wait_forever().await {
        Err(error) if error.is_done() => return Ok(()),
        result => result?,
    };
    sleep(Duration::from_millis(50)).await;
    File::options().append(true).open(path)?.write_all(b"handled\n")?;
    guard.mark_done();
    Ok(guard.release().await?)
}
