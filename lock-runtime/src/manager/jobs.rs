//! [`Jobs`]: the keys of a manager's jobs. Two jobs with one key would share the record of each run, so only one of them
//! would do it.

use std::collections::BTreeSet;
use std::time::Duration;

use contract::Key;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a job waits for its key. `abort` returns before the runtime has dropped the task, so the job that replaces it
/// may start first.
const PATIENCE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Jobs(watch::Sender<BTreeSet<Key>>);

/// Frees the key of a job when it is dropped.
pub(crate) struct Registration<'a>(&'a Jobs, Key);

impl Jobs {
    /// Reserves a key. Returns `None` if another job keeps it.
    pub(crate) async fn register(&self, key: &Key) -> Option<Registration<'_>> {
        let mut changes = self.0.subscribe();
        while !self.0.send_if_modified(|keys| keys.insert(key.clone())) {
            timeout(PATIENCE, changes.wait_for(|keys| !keys.contains(key))).await.ok()?.ok()?;
        }
        Some(Registration(self, key.clone()))
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|keys| _ = keys.remove(&self.1));
    }
}
