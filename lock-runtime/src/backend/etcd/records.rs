//! [`Records`]: the records of `once`, as empty keys that expire with a lease.
//!
//! Each lease costs the servers memory, one write to create it and one to end it. So records that end at about the same
//! time share a lease, in a *bucket*. A new bucket ends a little later than its first record needs, which lets the next
//! records fit in too. A record may therefore be kept slightly longer than requested, but never shorter.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::error::is_lease_gone;
use super::lease::Etcd;
use super::messages::{PutRequest, RangeRequest};
use crate::backend::remote::sender::Lane;
use crate::backend::remote::single_flight::SingleFlight;
use crate::backend::sessions::session::SessionBackend as _;
use crate::backend::sessions::store::RecordStore;
use crate::clock::lease::Clock;
use crate::key::Key;
use crate::store::{BoxFuture, StoreError};
use crate::sync::lock;

/// The unit in which etcd counts leases.
const SECOND: Duration = Duration::from_secs(1);
/// A new bucket lasts longer by `keep / SLACK`, or by a second if that is more.
const SLACK: u32 = 100;
/// How many buckets are remembered for further records. Forgetting one is harmless: its lease runs on in the server.
const MAX_BUCKETS: usize = 64;
/// How long it may take to connect and get a lease, in multiples of the timeout.
const GRANT_TIMEOUTS: u32 = 5;

#[derive(Debug)]
pub(super) struct Records {
    etcd: Arc<Etcd>,
    /// The most recently used bucket comes first.
    buckets: Mutex<VecDeque<Bucket>>,
}

/// A lease for records. The first record requests it, and the others wait for that request.
#[derive(Debug, Clone)]
struct Bucket {
    lease: Arc<SingleFlight<i64>>,
    /// The lease lasts at least until then, on the clock of leases.
    end: Instant,
    records: usize,
}

impl RecordStore for Records {
    fn read<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Duration>, StoreError>> {
        Box::pin(async move {
            let (client, key) = (self.etcd.client().await?, self.etcd.record(key.as_str()));
            // The lane of releases passes waiting acquires. The caller usually holds the lock, and would keep it for
            // longer if it queued behind them.
            let found = client.first(Lane::Release, RangeRequest::one(&key)).await?;
            let Some(record) = found else { return Ok(None) };
            // etcd rounds the time down, and reports zero in the last second of a record that still exists.
            Ok(Some(client.time_left(Lane::Release, record.lease).await?.max(SECOND)))
        })
    }

    fn write<'a>(&'a self, key: &'a Key, keep: Duration) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let key = self.etcd.record(key.as_str());
            if keep.is_zero() {
                return self.etcd.client().await?.delete(&key).await.map(drop);
            }
            match self.put(&key, keep).await {
                // The lease was revoked, or a backup was restored. The other leases may be gone too, so all are
                // forgotten, and the second attempt gets a new one.
                Err(error) if is_lease_gone(&error) => lock(&self.buckets).clear(),
                written => return written,
            }
            self.put(&key, keep).await
        })
    }
}

impl Records {
    pub(super) fn new(etcd: Arc<Etcd>) -> Self {
        Self { etcd, buckets: Mutex::default() }
    }

    async fn put(&self, key: &str, keep: Duration) -> Result<(), StoreError> {
        let Bucket { lease, end, .. } = self.reserve(keep);
        let grant = || {
            let etcd = Arc::clone(&self.etcd);
            async move { Ok(etcd.grant(Lane::Release, end - Clock::Machine.now()).await?.0) }
        };
        let lease = match lease.value() {
            Some(lease) => lease,
            None => lease.run(self.etcd.timeout() * GRANT_TIMEOUTS, grant).await?,
        };
        let put = PutRequest { key: key.into(), value: Vec::new(), lease };
        self.etcd.client().await?.put(Lane::Release, put).await
    }

    /// Counts a record in a bucket that ends a little after `keep` from now.
    fn reserve(&self, keep: Duration) -> Bucket {
        let mut buckets = lock(&self.buckets);
        let earliest = Clock::Machine.now() + keep;
        let end = earliest + SECOND.max(keep / SLACK);
        let fits = |bucket: &Bucket| {
            bucket.records < self.etcd.max_keys && (earliest..=end).contains(&bucket.end)
        };
        let found = buckets.iter().position(fits).and_then(|index| buckets.remove(index));
        let mut bucket = found.unwrap_or_else(|| Bucket { lease: Arc::default(), end, records: 0 });
        bucket.records += 1;
        buckets.push_front(bucket.clone());
        buckets.truncate(MAX_BUCKETS);
        bucket
    }
}
