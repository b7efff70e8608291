//! A process that starts a job with one time for each line `<key> <Unix time> <seconds of catch_up>` of its input.
//!
//! Its work prints `began`, and then does what the next line says: `succeed`, `fail` or `shut-down`. The process prints
//! `ended` when the job has returned. `.ci/compat` also builds this file with the release.

use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};
use std::{env, io};

use lock_runtime::LockManager;

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = env::args().nth(1).ok_or("usage: job_peer URL")?;
    let locks = LockManager::builder().timeout(Duration::from_secs(4)).key_prefix("order:");
    let locks = locks.replicas(0).connect(url).await?;
    println!("connected");
    let mut lines = io::stdin().lines().map_while(Result::ok);
    while let Some(line) = lines.next() {
        let [key, due, catch_up] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err("a line has three words".into());
        };
        let due = UNIX_EPOCH + Duration::from_secs(due.parse()?);
        let work = async |_| {
            println!("began");
            match lines.next().as_deref() {
                Some("succeed") => Ok(()),
                Some("shut-down") => {
                    locks.shutdown_within(Duration::from_millis(500)).await;
                    std::future::pending().await
                }
                _ => Err("the work fails"),
            }
        };
        let job = locks.job(key).catch_up(Duration::from_secs(catch_up.parse()?));
        job.repeat_failed_runs().at([due], work).await?;
        println!("ended");
    }
    Ok(())
}
