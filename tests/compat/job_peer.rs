//! A process that makes up one run of a job for each line `<key> <Unix time>` of its input.
//!
//! Its work prints `began`, and succeeds if the next line is `succeed`. The process prints `ended` when the job has
//! returned. `.ci/compat` builds this file with each release that has jobs.

use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};
use std::{env, io};

use lock_runtime::LockManager;

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = env::args().nth(1).ok_or("usage: job_peer URL")?;
    let locks = LockManager::builder().timeout(Duration::from_secs(4)).key_prefix("order:");
    let locks = locks.connect(url).await?;
    println!("connected");
    let mut lines = io::stdin().lines().map_while(Result::ok);
    while let Some(line) = lines.next() {
        let (key, due) = line.split_once(' ').ok_or("the time is missing")?;
        let due = UNIX_EPOCH + Duration::from_secs(due.parse()?);
        let work = async |_| {
            println!("began");
            lines.next().filter(|line| line == "succeed").map(drop).ok_or("the work fails")
        };
        locks.job(key).catch_up(Duration::from_secs(3_600)).at([due], work).await?;
        println!("ended");
    }
    Ok(())
}
