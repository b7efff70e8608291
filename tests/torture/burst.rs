//! Bursts: a client requests many free locks at once, beside its usual work.
//!
//! The testbed requests a burst with a file, which the client deletes when all calls have returned.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use harness::eventually;
use lock_runtime::LockError;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::{Client, Options};
use crate::history::{Event, now};
use crate::{TTL, millis};

const CALLS: usize = 500;
/// One call in this many holds its lock for longer than the ttl.
const HOLDING: usize = 5;
const LIMIT: Duration = Duration::from_secs(90);

/// Makes a client run a burst, and waits for its end.
pub(crate) async fn request(client: &Options) {
    let file = file(client);
    fs::write(&file, []).expect("failed to request a burst");
    eventually("all calls of the burst have returned", LIMIT, async || !file.exists()).await;
}

/// Runs the bursts that are requested of this client.
pub(crate) async fn serve(client: Arc<Client>) {
    let file = file(&client.options);
    loop {
        sleep(millis(50)).await;
        if file.exists() {
            run(&client).await;
            fs::remove_file(&file).expect("failed to report the end of a burst");
        }
    }
}

async fn run(client: &Client) {
    let _no_long_blocks = client.burst_gate.write().await;
    let (began, mut calls) = (now(), JoinSet::<Result<(), LockError>>::new());
    for number in 0..CALLS {
        let request = client.locks.lock(format!("burst:{}:{number}", began.as_nanos())).ttl(*TTL);
        let request = if number % 2 == 0 { request.fenced() } else { request };
        calls.spawn(async move {
            let guard = request.await?;
            if number % HOLDING == 0 {
                guard.run(sleep(*TTL)).await?;
            }
            guard.release().await
        });
    }
    let errors: Vec<_> = calls.join_all().await.into_iter().filter_map(Result::err).collect();
    let failure =
        errors.first().map(|first| format!("{} of {CALLS} calls failed: {first}", errors.len()));
    client.log.record(Event::Burst { began, failure });
}

fn file(client: &Options) -> PathBuf {
    client.dir.join(format!("burst-{}", client.client))
}
