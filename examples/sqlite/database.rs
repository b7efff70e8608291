//! [`Database`]: runs transactions on an SQLite file, one after the other, on a thread of its own.
//!
//! SQLite blocks while it waits for the disk or for another process, so it must not run on an executor.
//! `spawn_blocking` would solve that, but not keep the order. When a call is dropped, the manager releases its token.
//! If the acquire ran after that release, the lock would stay taken for its whole ttl. The thread rules that out: it
//! runs one request at a time, and skips those whose callers have gone.
//!
//! A caller never waits for room in a queue. Tokio hands a free slot of a channel, or a permit of a semaphore, to the
//! first waiter even if that is no longer polled. A few calls that hang would then hold up all others.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{io, thread};

use lock_runtime::store::StoreError;
use rusqlite::{Connection, ErrorCode, TransactionBehavior};
use tokio::runtime;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// How long a transaction waits for that of another process.
const BUSY_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a caller waits for the reply. It is longer than `BUSY_TIMEOUT`, so that a locked file is usually reported
/// as such, and not as an unknown outcome.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The same for an acquire, which may be queued behind a whole burst.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(30);

/// How many requests each queue holds. Without a limit, they would fill the memory while the disk hangs.
const QUEUE_SIZE: usize = 10_000;

/// `synchronous = FULL` puts each commit on the disk before it is acknowledged. Otherwise, a power failure could
/// undo a record, or let a fence be issued twice.
const SETUP: &str = "
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = FULL;
    BEGIN IMMEDIATE;
    CREATE TABLE IF NOT EXISTS lease (key TEXT PRIMARY KEY, token TEXT NOT NULL, expires_at INTEGER NOT NULL);
    CREATE INDEX IF NOT EXISTS lease_expiry ON lease (expires_at);
    CREATE TABLE IF NOT EXISTS record (key TEXT PRIMARY KEY, expires_at INTEGER NOT NULL);
    CREATE INDEX IF NOT EXISTS record_expiry ON record (expires_at);
    CREATE TABLE IF NOT EXISTS fence AS SELECT 0 AS last;
    COMMIT;";

/// The handle of the thread, which ends when this is dropped.
#[derive(Debug)]
pub(super) struct Database {
    /// Served only while `others` is empty. Otherwise, a burst of new calls would make the holders lose their leases.
    acquires: mpsc::Sender<Request>,
    others: mpsc::Sender<Request>,
}

type Request = Box<dyn FnOnce(&mut Worker) + Send>;

impl Database {
    pub(super) fn start(path: PathBuf) -> io::Result<Self> {
        let (acquires, mut queued_acquires) = mpsc::channel::<Request>(QUEUE_SIZE);
        let (others, mut queued_others) = mpsc::channel::<Request>(QUEUE_SIZE);
        let mut next = async move || {
            tokio::select! {
                biased;
                request = queued_others.recv() => request,
                request = queued_acquires.recv() => request,
            }
        };
        thread::Builder::new().name("sqlite-store".to_owned()).spawn(move || {
            // The runtime only lets the thread wait for two queues at once. Without it, all requests fail.
            let Ok(runtime) = runtime::Builder::new_current_thread().build() else { return };
            let mut worker = Worker { path, connection: None };
            while let Some(request) = runtime.block_on(next()) {
                request(&mut worker);
            }
        })?;
        Ok(Self { acquires, others })
    }

    /// Runs `work` as one atomic step among all processes, after the expired rows have been deleted.
    pub(super) async fn transact<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection, Time) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        submit(&self.others, TIMEOUT, work).await
    }

    /// Like [`transact`](Self::transact), but lets all other kinds of requests go first.
    pub(super) async fn transact_acquire<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection, Time) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        submit(&self.acquires, ACQUIRE_TIMEOUT, work).await
    }
}

async fn submit<T: Send + 'static>(
    queue: &mpsc::Sender<Request>,
    limit: Duration,
    work: impl FnOnce(&Connection, Time) -> rusqlite::Result<T> + Send + 'static,
) -> Result<T, StoreError> {
    let (reply, replied) = oneshot::channel();
    let request: Request = Box::new(move |worker| {
        // The release of an acquire whose caller has gone may have run already. The manager repeats what matters.
        if !reply.is_closed() {
            let _ = reply.send(worker.transact(work));
        }
    });
    // Until the request is in the queue, it certainly has not run. From then on, it may have.
    if queue.try_send(request).is_err() {
        return Err(StoreError::NotExecuted("the database accepts no requests".into()));
    }
    let Ok(Ok(result)) = timeout(limit, replied).await else {
        return Err(StoreError::Unknown("no reply in time".into()));
    };
    result
}

/// What the thread owns.
struct Worker {
    path: PathBuf,
    /// Opened by the first request, or by a later one if that fails.
    connection: Option<Connection>,
}

impl Worker {
    fn transact<T>(
        &mut self,
        work: impl FnOnce(&Connection, Time) -> rusqlite::Result<T>,
    ) -> Result<T, StoreError> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            empty => empty.insert(open(&self.path).map_err(before_commit)?),
        };
        // `IMMEDIATE` takes the file's write lock first, so no other process gets between a read and a write.
        let transaction = connection
            .transaction_with_behavior(TransactionBehavior::Immediate)
            .map_err(before_commit)?;
        // The clock is read after the wait for that lock. An older time would make a new lease shorter.
        let now = Time::now();
        delete_expired(&transaction, now).map_err(before_commit)?;
        let value = work(&transaction, now).map_err(before_commit)?;
        // A commit that fails may have reached the disk all the same.
        transaction.commit().map_err(|error| StoreError::Unknown(error.into()))?;
        Ok(value)
    }
}

fn open(path: &Path) -> rusqlite::Result<Connection> {
    let connection = Connection::open(path)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    let deadline = Instant::now() + BUSY_TIMEOUT;
    // When two processes switch a new file to WAL together, SQLite fails one of them at once, despite the timeout.
    loop {
        match connection.execute_batch(SETUP) {
            Err(error) if is_busy(&error) && Instant::now() < deadline => {
                thread::sleep(Duration::from_millis(10));
            }
            result => return result.map(|()| connection),
        }
    }
}

fn delete_expired(db: &Connection, now: Time) -> rusqlite::Result<()> {
    db.execute("DELETE FROM lease WHERE expires_at <= ?1", [now.0])?;
    db.execute("DELETE FROM record WHERE expires_at <= ?1", [now.0])?;
    Ok(())
}

/// Classifies an error of a transaction that is rolled back, and so has certainly changed nothing.
fn before_commit(error: rusqlite::Error) -> StoreError {
    if is_busy(&error) {
        StoreError::NotExecuted(error.into())
    } else {
        // Such as a wrong path or a read-only file. A retry within the next seconds would fail as well.
        StoreError::Refused(error.into())
    }
}

fn is_busy(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy)
}

/// The time of a transaction, in microseconds since 1970.
///
/// It comes from the wall clock, because an `Instant` cannot be stored or shared between processes. All of them run on
/// one machine, so they agree on it. If the clock is set forward, leases end early by as much.
#[derive(Clone, Copy)]
pub(super) struct Time(i64);

impl Time {
    fn now() -> Self {
        Self(micros(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()))
    }

    /// Returns the `expires_at` of a row that lives for `ttl`.
    pub(super) fn plus(self, ttl: Duration) -> i64 {
        self.0.saturating_add(micros(ttl))
    }

    /// Returns how long a row with this `expires_at` still lives.
    pub(super) fn until(self, expires_at: i64) -> Duration {
        Duration::from_micros(expires_at.saturating_sub(self.0).try_into().unwrap_or(0))
    }
}

/// Rounds up, because a lease must never be shorter than its ttl.
fn micros(duration: Duration) -> i64 {
    duration.as_nanos().div_ceil(1_000).try_into().unwrap_or(i64::MAX)
}
