//! A job that processes of a release and current ones share, as they do during an upgrade.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::process::Version::{Jobs, ReleasedJobs, Shapes};

/// Each version waits for the run of the other, repeats it after a failure, and skips it after a success.
pub(crate) async fn share_a_job(url: &str) {
    let mut observer = Shapes.connect(url).await;
    let mut peers = [ReleasedJobs.connect(url).await, Jobs.connect(url).await];
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    for due in [now - 120, now - 60] {
        let [first, second] = &mut peers;
        let run = format!("sync {due}");
        first.check(&run, "began").await;
        second.send(&run).await;
        observer.until_queued("sync", 1).await;
        first.check("fail", "ended").await;
        second.expect("began").await;

        first.send(&run).await;
        observer.until_queued("sync", 1).await;
        second.check("succeed", "ended").await;
        first.expect("ended").await;
        peers.reverse();
    }
}
