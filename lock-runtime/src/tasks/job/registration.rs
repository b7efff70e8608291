//! [`Registration`]: reserves the key of a job in its manager. Two jobs with one key would share the record of each run, so
//! only one of them would do it.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use contract::Key;
use contract::internal::lock;
use tokio::time::sleep;

use super::Job;
use crate::tasks::End;

/// A job tries this often to reserve its key, spread over `PATIENCE`. `abort` returns before the runtime has dropped the task, so
/// the job that replaces it may start first.
const TRIES: u32 = 100;
const PATIENCE: Duration = Duration::from_secs(1);

/// The id of a manager, and a key with its prefix.
type Id = (usize, Key);

static JOBS: Mutex<BTreeSet<Id>> = Mutex::new(BTreeSet::new());

/// Frees the key when it is dropped.
pub(super) struct Registration(Id);

impl Registration {
    pub(super) async fn new(job: &Job, key: &Key) -> Result<Self, End> {
        let id = (job.locks.id(), key.clone());
        for _ in 0..TRIES {
            if lock(&JOBS).insert(id.clone()) {
                return Ok(Self(id));
            }
            sleep(PATIENCE / TRIES).await;
        }
        Err(job
            .invalid("another job of this manager has the same key; give each job its own".into()))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&JOBS).remove(&self.0);
    }
}
