//! A job that processes of a release and current ones share, as they do during an upgrade.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lock_runtime::LockManager;

use crate::process::Version::{Jobs, ReleasedJobs, Shapes};

/// Each version waits for the run of the other, repeats it after a failure, and skips it after a success.
pub(crate) async fn share_a_job(url: &str) {
    let mut observer = Shapes.connect(url).await;
    let mut peers = [ReleasedJobs.connect(url).await, Jobs.connect(url).await];
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    for due in [now - 120, now - 60] {
        let [first, second] = &mut peers;
        let run = format!("sync {due} 3600");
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

/// After an upgrade and after a rollback, an instance that starts later finishes a run that the other version has begun.
pub(crate) async fn share_a_note(url: &str) {
    let due = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() - 60;
    for (key, before, after) in [("upgrade", ReleasedJobs, Jobs), ("rollback", Jobs, ReleasedJobs)]
    {
        let (with_catch_up, without) = (format!("{key} {due} 3600"), format!("{key} {due} 0"));
        let (mut first, mut second) = (before.connect(url).await, after.connect(url).await);
        first.check(&with_catch_up, "began").await;
        first.check("shut-down", "ended").await;
        second.check(&without, "began").await;
        second.check("succeed", "ended").await;
        before.connect(url).await.check(&with_catch_up, "ended").await;

        // The note of either version shows the success, even without the record.
        let operator = LockManager::builder().timeout(Duration::from_secs(4));
        let operator = operator.key_prefix("").replicas(0).connect(url).await.unwrap();
        assert!(operator.forget(format!("order:{key}:{due}")).await.unwrap());
        Jobs.connect(url).await.check(&with_catch_up, "ended").await;
    }
}
