//! What a busy service does with the feature of each row of `lockctl check`. It shares no code with the check.

use std::time::Duration;

use anyhow::{Error, ensure};
use every_store::unprefixed;
use futures_util::future::try_join_all;
use harness::PATIENCE;
use lock_runtime::{LockError, LockManager, LockRequest};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio::{select, try_join};

const TTL: Duration = Duration::from_secs(6);
const MOMENT: Duration = Duration::from_millis(200);
/// More than the eight waiters at the head of a queue, which Redis treats differently from the others.
const CALLERS: usize = 12;

/// Two instances of a service.
pub(crate) struct Service([LockManager; 2]);

impl Service {
    pub(crate) async fn connect(url: &str, prefix: &str) -> Result<Self, LockError> {
        let builder = unprefixed().key_prefix(prefix).timeout(Duration::from_secs(5));
        Ok(Self([builder.clone().connect(url).await?, builder.connect(url).await?]))
    }

    /// Uses the feature of a row.
    pub(crate) async fn work(&self, row: &str) -> Result<(), Error> {
        let [one, other] = &self.0;
        match row {
            "lock" => {
                one.lock_all(["from", "{to}:1"]).await?.release().await?;
                one.lock("kept").min_hold(TTL).await?.release().await?;
            }
            "exclusion" => {
                let _held = one.lock(row).await?;
                ensure!(other.lock(row).await.is_err_and(|error| error.is_busy()));
            }
            "renewal" => hold(one.lock(row), TTL + MOMENT).await?,
            "hand-over" => {
                let hot = self.compete("hot", |_, request| request.hot());
                try_join!(self.compete(row, |_, request| request), hot)?;
            }
            "fences" => hold(one.lock(row).fenced(), MOMENT).await?,
            "once" | "replay" => {
                let request = |locks: &LockManager| {
                    let request = locks.lock(row).once(PATIENCE);
                    if row == "replay" { request.replay() } else { request }
                };
                let held = request(one).await?;
                if row == "replay" {
                    held.mark_done_with(&7);
                } else {
                    held.mark_done();
                }
                held.release().await?;
                let done = request(other).await.unwrap_err();
                ensure!(done.is_done() && (row == "once" || done.replayed() == Some(7)), "{done}");
            }
            "permits" => self.compete(row, |_, request| request.permits(2)).await?,
            "shared" => {
                let is_writer = |caller| caller % 4 == 1;
                self.compete(row, |caller, it| if is_writer(caller) { it } else { it.shared() })
                    .await?;
            }
            "list" => {
                let _held = one.lock(row).await?;
                ensure!(other.list(row).await?.len() == 1);
            }
            _ => panic!("there is no row {row}"),
        }
        Ok(())
    }

    /// Waits for the first run of a job.
    pub(crate) async fn run_job(&self) -> Result<(), Error> {
        let has_run = Notify::new();
        let job = self.0[0].job("job").every(Duration::from_secs(1), async |_| {
            has_run.notify_one();
            Ok::<(), LockError>(())
        });
        select! {
            ended = job => Ok(ended?),
            ran = timeout(PATIENCE, has_run.notified()) => Ok(ran?),
        }
    }

    /// Lets many callers queue behind one that outlasts its ttl. One more is cancelled, and one gives up.
    async fn compete(
        &self,
        key: &str,
        shape: impl Fn(usize, LockRequest) -> LockRequest,
    ) -> Result<(), Error> {
        let request =
            |caller: usize| shape(caller, self.0[caller % 2].lock(key).wait(PATIENCE * 2));
        let behind = async {
            sleep(MOMENT).await;
            let callers = (1..CALLERS).map(|caller| {
                hold(request(caller), if caller == 1 { TTL + MOMENT } else { MOMENT })
            });
            let cancelled = async {
                let result = timeout(MOMENT * 5, hold(request(CALLERS + 1), MOMENT)).await;
                result.unwrap_or(Ok(()))
            };
            let impatient = async {
                let result = hold(request(CALLERS + 1).wait(MOMENT * 5), MOMENT).await;
                result.or_else(|error| if error.is_busy() { Ok(()) } else { Err(error) })
            };
            try_join!(try_join_all(callers), cancelled, impatient)
        };
        try_join!(hold(request(0), TTL + MOMENT), behind)?;
        for caller in 0..2 {
            hold(request(caller), MOMENT).await?;
        }
        Ok(())
    }
}

async fn hold(request: LockRequest, time: Duration) -> Result<(), LockError> {
    let held = request.ttl(TTL).await?;
    held.run(sleep(time)).await?;
    held.release().await
}
