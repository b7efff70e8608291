//! [`Records`]: the records of `once`, as keys that expire with a lease.
//!
//! Each lease costs the servers memory, one write to create it and one to end it. So records that end at about the same
//! time share a lease, in a *bucket*. A new bucket ends a little later than its first record needs, which lets the next
//! records fit in too. A record may therefore be kept slightly longer than requested, but never shorter.
//!
//! The value of `replay` is a second key on the same lease. A process without `replay` leaves that key alone, so it may
//! hold the result of an earlier run. It counts only if the record contains [`HAS_VALUE`]; other records are empty.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use contract::internal::{Clock, StoreErrorExt as _, lock};
use contract::{BoxFuture, Key, Record, StoreError};
use transport::sessions::{RecordStore, SessionBackend as _};
use transport::{Lane, Purpose, SingleFlight};

use super::error::is_lease_gone;
use super::lease::Etcd;
use super::messages::{DeleteRequest, PutRequest, RangeRequest};
use super::txn::{Request, TxnRequest};

/// The content of a record that was written together with a value.
const HAS_VALUE: &[u8] = b"value";
/// The unit in which etcd counts leases.
const SECOND: Duration = Duration::from_secs(1);
/// A new bucket lasts longer by `keep / SLACK`, or by a second if that is more.
const SLACK: u32 = 100;
/// How many buckets are remembered for further records. Forgetting one is harmless: its lease runs on in the server.
const MAX_BUCKETS: usize = 64;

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
    fn read<'a>(
        &'a self,
        key: &'a Key,
        with_value: bool,
    ) -> BoxFuture<'a, Result<Option<Record>, StoreError>> {
        Box::pin(async move {
            let client = self.etcd.client().await?;
            let (record, value) = self.keys(key);
            let (record, value) = if with_value {
                let both = [record, value].map(|key| Request::Range(RangeRequest::one(&key)));
                // The size of the value is not known before the reply.
                let reply = client.execute(Lane::LargeRead, TxnRequest::together(both)).await?;
                let mut found = reply.into_ranges().map(|keys| keys.into_iter().next());
                (found.next().flatten(), found.next().flatten())
            } else {
                (client.first(Lane::ReadRecord, RangeRequest::one(&record)).await?, None)
            };
            let Some(record) = record else {
                self.await_newest_lease().await;
                return Ok(None);
            };
            let value = value.filter(|_| record.value == HAS_VALUE).map(|key| key.value.into());
            // etcd rounds the time down, and reports zero in the last second of a record that still exists.
            let keep = client.time_left(Lane::ReadRecord, record.lease).await?.max(SECOND);
            Ok(Some(Record::new(keep, value)))
        })
    }

    fn write<'a>(&'a self, key: &'a Key, record: Record) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            if record.keep.is_zero() {
                return self.delete(key).await;
            }
            match self.put(key, &record).await {
                // The lease was revoked, or a backup was restored. The other leases may be gone too, so all are
                // forgotten, and the second attempt gets a new one.
                Err(error) if is_lease_gone(&error) => lock(&self.buckets).clear(),
                written => return written,
            }
            self.put(key, &record).await
        })
    }
}

impl Records {
    pub(super) fn new(etcd: Arc<Etcd>) -> Self {
        Self { etcd, buckets: Mutex::default() }
    }

    /// Returns the keys of a record and of its value.
    fn keys(&self, key: &Key) -> (String, String) {
        (self.etcd.record_key(key.as_str()), self.etcd.value_key(key.as_str()))
    }

    /// Deletes a record, and its value in the same step. With the value gone first, a duplicate could find a record
    /// that it cannot replay. With the record gone first, the value might already be that of the next run.
    async fn delete(&self, key: &Key) -> Result<(), StoreError> {
        let client = self.etcd.upkeep_client().await?;
        let (record, value) = self.keys(key);
        let both = [&record, &value]
            .map(|key| Request::Delete(DeleteRequest { key: key.as_str().into() }));
        match client.execute(Lane::Release, TxnRequest::together(both)).await {
            // The user has no permission for values, or the database is full. The value then expires with its lease.
            Err(error) if error.is_refused() => client.delete(&record).await.map(drop),
            deleted => deleted.map(drop),
        }
    }

    async fn put(&self, key: &Key, record: &Record) -> Result<(), StoreError> {
        let lease = self.lease_of(self.reserve(record.keep)).await?;
        let client = self.etcd.upkeep_client().await?;
        let (record_key, value_key) = self.keys(key);
        let put = |key: String, value: &[u8]| PutRequest::new(&key, value, lease);
        let Some(value) = &record.value else {
            return client.put(Lane::WriteRecord, put(record_key, &[])).await;
        };
        let both = [put(record_key, HAS_VALUE), put(value_key, value.as_bytes())].map(Request::Put);
        client.execute(Lane::of_write(value), TxnRequest::together(both)).await.map(drop)
    }

    /// Returns the lease of a bucket, and requests it if there is none yet.
    async fn lease_of(&self, Bucket { lease, end, .. }: Bucket) -> Result<i64, StoreError> {
        let grant = || {
            let etcd = Arc::clone(&self.etcd);
            async move { Ok(etcd.grant(Lane::Release, end - Clock::Machine.now()).await?.id) }
        };
        match lease.value() {
            Some(lease) => Ok(lease),
            None => lease.run(self.etcd.latency().growing(Purpose::SetUp), grant).await,
        }
    }

    /// Waits until the newest bucket has its lease. The sender does not see the records that wait for a lease, so it
    /// would let any number of bodies begin and finish meanwhile.
    async fn await_newest_lease(&self) {
        let newest = lock(&self.buckets).front().cloned();
        if let Some(bucket) = newest {
            // The writes that need this lease report a failure. The read has its result without it.
            let _ = self.lease_of(bucket).await;
        }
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
