//! [`Records`]: the records of `once`, as keys that end with a lease.
//!
//! Each lease costs the servers memory and a write at both ends, so records that end at about the same time share one.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::error::is_lease_gone;
use super::lease::{Etcd, MAX_KEYS};
use super::messages::{PutRequest, RangeRequest};
use crate::backend::remote::sender::Lane;
use crate::backend::remote::single_flight::SingleFlight;
use crate::backend::sessions::backend::Backend as _;
use crate::clock::lease::Clock;
use crate::key::Key;
use crate::store::StoreError;
use crate::sync::lock;

/// The unit in which etcd counts leases.
const SECOND: Duration = Duration::from_secs(1);
/// A record may be kept longer by this part of its time.
const SLACK: u32 = 100;
/// How many leases are remembered for further records.
const MAX_BUCKETS: usize = 64;
/// How long it may take to connect and get a lease, in timeouts.
const MAX_GRANT: u32 = 5;

#[derive(Debug)]
pub(super) struct Records {
    etcd: Arc<Etcd>,
    /// The last one used comes first.
    buckets: Mutex<VecDeque<Bucket>>,
}

/// A lease for records, which the first of them requests.
#[derive(Debug, Clone)]
struct Bucket {
    lease: Arc<SingleFlight<i64>>,
    /// The lease lasts at least until then, on the clock of leases.
    end: Instant,
    records: usize,
}

impl Records {
    pub(super) fn new(etcd: Arc<Etcd>) -> Self {
        Self { etcd, buckets: Mutex::default() }
    }

    /// Passes waiting acquires, because the caller usually holds the lock.
    pub(super) async fn read(&self, key: &Key) -> Result<Option<Duration>, StoreError> {
        let (client, key) = (self.etcd.client().await?, self.etcd.record(key.as_str()));
        let found = client.first(Lane::Release, RangeRequest::one(&key)).await?;
        let Some(record) = found else { return Ok(None) };
        Ok(Some(client.time_left(Lane::Release, record.lease).await?.max(SECOND)))
    }

    pub(super) async fn write(&self, key: &Key, keep: Duration) -> Result<(), StoreError> {
        let key = self.etcd.record(key.as_str());
        if keep.is_zero() {
            return self.etcd.client().await?.delete(&key).await.map(drop);
        }
        match self.put(&key, keep).await {
            // The lease was revoked, or a backup was restored.
            Err(error) if is_lease_gone(&error) => lock(&self.buckets).clear(),
            written => return written,
        }
        self.put(&key, keep).await
    }

    async fn put(&self, key: &str, keep: Duration) -> Result<(), StoreError> {
        let Bucket { lease, end, .. } = self.reserve(keep);
        let grant = || {
            let etcd = Arc::clone(&self.etcd);
            async move { Ok(etcd.grant(Lane::Release, end - Clock::Machine.now()).await?.0) }
        };
        let lease = match lease.value() {
            Some(lease) => lease,
            None => lease.run(self.etcd.timeout() * MAX_GRANT, grant).await?,
        };
        let put = PutRequest { key: key.into(), value: Vec::new(), lease };
        self.etcd.client().await?.put(Lane::Release, put).await
    }

    /// Counts a record in a bucket that ends a little after `keep` from now.
    fn reserve(&self, keep: Duration) -> Bucket {
        let mut buckets = lock(&self.buckets);
        let earliest = Clock::Machine.now() + keep;
        let end = earliest + SECOND.max(keep / SLACK);
        let fits =
            |bucket: &Bucket| bucket.records < MAX_KEYS && (earliest..=end).contains(&bucket.end);
        let found = buckets.iter().position(fits).and_then(|place| buckets.remove(place));
        let mut bucket = found.unwrap_or_else(|| Bucket { lease: Arc::default(), end, records: 0 });
        bucket.records += 1;
        buckets.push_front(bucket.clone());
        buckets.truncate(MAX_BUCKETS);
        bucket
    }
}
