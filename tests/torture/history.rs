//! The history: one line of JSON per event, timed by the monotonic clock of the host.

use std::fmt;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// One event and its time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The time of the event, by [`now`].
    pub(crate) at: Duration,
    pub(crate) event: Event,
}

/// The number of a lock and of the counter that it protects.
pub(crate) type Key = usize;

/// What the name of each lock begins with. Its number follows.
pub(crate) const PREFIX: &str = "torture:";

/// Returns the name of a lock.
pub(crate) fn name(key: Key) -> String {
    format!("{PREFIX}{key}")
}

/// One acquire: the client, its number of restarts, and the number of the operation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Attempt(pub(crate) usize, pub(crate) u32, pub(crate) u32);

/// An event, recorded where it is known first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Event {
    /// A client is about to request a lock.
    Asked { attempt: Attempt, key: Key },
    /// The client holds the lock until the deadline, which a renewal may move, and allows `limit` holders.
    Granted { attempt: Attempt, key: Key, fence: u64, limit: u32, deadline: Duration },
    /// The client has checked its current deadline.
    Holds { attempt: Attempt, deadline: Duration },
    /// The client releases the lock, or has learned that it has lost it.
    Ended { attempt: Attempt },
    /// The operation has returned, with this outcome.
    Returned { attempt: Attempt, outcome: String },
    /// The client has received the confirmation of its write.
    Confirmed { attempt: Attempt, key: Key, value: u64 },
    /// The resource has accepted a read or, with a value, a write, or refused it for its old fence.
    Accessed { attempt: Attempt, key: Key, fence: u64, write: Option<u64>, accepted: bool },
    /// A client has reached a step in handling a message with `once`.
    Delivered { message: u64, step: Delivery },
    /// All calls of a burst have returned.
    Burst { began: Duration, failure: Option<String> },
    /// A fault begins, or a step of a drill. With `of_server`, locks may not be grantable until it is healed.
    Faulty { fault: usize, what: String, of_server: bool },
    /// The fault has ended.
    Healed { fault: usize },
    /// The authoritative server, or a majority of the servers, has named the holder of a lock in
    /// reply to a request sent at `sent`.
    Seen { sent: Duration, key: Key, holder: Option<Holder> },
    /// In a drill, a call of this client has got its lock or its reply.
    Served { client: usize, call: Call, began: Duration },
    /// In a drill, a call without a `wait` has returned `Unavailable`.
    GaveUp { began: Duration, error: String },
    /// In a drill, a call has failed in another way. `Busy` is no failure if a contended call has no `wait`.
    Failed { call: Call, began: Duration, error: String },
    /// In a drill, a call has not returned within a minute.
    Hung { call: Call },
    /// In a drill, a holder has learned that its lock is lost.
    Lost { error: String },
    /// In a drill, the store has accepted a write that the probe began at `sent`.
    Probed { sent: Duration },
    /// In a drill, a server is about to be taken away. With `fails_over`, its successor may lack the last writes.
    Removed { absence: Absence, fails_over: bool },
    /// In a drill, the leader of etcd is about to transfer its leadership. Meanwhile it drops the writes that followers
    /// forward, and their clients get no reply for seven seconds. The probe's next write succeeds, so it shows no
    /// pause.
    LeaderTransfer,
    /// In a drill, the calls that were served since `began` show the rate while that server is away.
    Measured { began: Duration, absence: Absence },
    /// In a slow drill, the waiter that joined a queue at this position has got the lock.
    Dequeued { key: Key, position: usize },
    /// In a slow drill, a step has cost this many connections to one server, and in etcd this many logins.
    Counted { managers: usize, connections: u64, logins: Option<u64> },
    /// In a drill, the only call that may use this key has ended.
    Unused { key: Key },
    /// In a comparison, the store has confirmed the record of a [`Call::PlainOnce`], so its key must not be granted
    /// again. This has the time at which the body ended.
    Done { key: Key },
    /// In a comparison, the store has these locks.
    Listed { keys: Vec<Key> },
    /// In a comparison, a worker has opened a connection.
    Connected,
    /// In a comparison, a worker has logged a warning or an error.
    Warned { text: String },
    /// The clients are told to stop, so that grants may cease.
    Stopped,
    /// The clients have stopped, and any lease that they held has expired.
    Over,
}

impl Event {
    /// Whether a call without a `wait` has failed, in any way.
    pub(crate) fn is_failure_without_wait(&self) -> bool {
        match self {
            Self::GaveUp { .. } => true,
            Self::Failed { call, .. } => !call.waits(),
            _ => false,
        }
    }
}

/// How a server is away in a drill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Absence {
    /// It was killed, so its port refuses connections.
    Dead,
    /// It was stopped with `SIGSTOP`, so its connections stay open and get no reply.
    Silent,
}

/// The limit of a shared hold.
pub(crate) const SHARED: u32 = u32::MAX;

/// A kind of call in a drill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Call {
    /// A lock that no other call wants. These calls show when a manager serves again.
    Free,
    /// A lock without a `wait`.
    NoWait,
    /// A contended lock, with a `wait`.
    Wait,
    /// The same with `hot`.
    Hot,
    SeveralKeys,
    Permits,
    Shared,
    /// A call with `once` and `replay`.
    Once,
    /// A call with `once` and `replay` that gets the result of an earlier one.
    Duplicate,
    /// A call with `once` alone.
    PlainOnce,
    /// A lock that is kept to the end.
    LongHeld,
    Leader,
    Check,
    Holder,
    /// A job that is due once.
    Job,
    /// A job that is due each second.
    PeriodicJob,
    /// The `connect` of a new manager.
    Connect,
}

impl Call {
    /// Whether calls of this kind have a `wait`, so that they have to outlast a pause.
    pub(crate) fn waits(self) -> bool {
        !matches!(self, Self::NoWait | Self::Check | Self::Holder)
    }
}

/// A step in handling a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Delivery {
    /// The body has begun, within its lease.
    Began,
    /// The body has succeeded, so a record may exist.
    Succeeded,
    /// The record was acknowledged within the lease, or in a drill was left to the manager. It has the time of the
    /// success, after which no body may begin.
    Recorded,
    /// The call has found a record.
    Skipped,
}

/// The holder of a lock, as the server knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holder {
    pub(crate) token: String,
    /// The remaining ttl of the key, or `None` without an expiry.
    pub(crate) left: Option<Duration>,
}

/// Returns the time since the host was started.
pub(crate) fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().expect("the monotonic clock is negative")
}

/// The log file of one process or of one of its parts.
#[derive(Debug)]
pub(crate) struct Log(File);

impl Log {
    /// Creates a new file in `dir`.
    pub(crate) fn create(dir: &Path, name: &str) -> Self {
        let path = dir.join(name).with_extension(EXTENSION);
        let file = File::options().create_new(true).append(true).open(path);
        Self(file.expect("failed to create a log file"))
    }

    /// Records an event of this instant.
    pub(crate) fn record(&self, event: Event) {
        self.record_at(now(), event);
    }

    /// Records an event of the instant `at` in a single write, so that it survives a kill.
    pub(crate) fn record_at(&self, at: Duration, event: Event) {
        let mut line = serde_json::to_vec(&Entry { at, event }).expect("an event is valid JSON");
        line.push(b'\n');
        (&self.0).write_all(&line).expect("failed to write to a log file");
    }
}

/// Reads the events of all files in `dir`, in order. The last line of a killed process may be torn.
pub(crate) fn read(dir: &Path) -> Vec<Entry> {
    let mut entries = Vec::new();
    for file in fs::read_dir(dir).expect("failed to read the folder of the history") {
        let path = file.expect("failed to read the folder of the history").path();
        if path.extension().is_some_and(|extension| extension == EXTENSION) {
            let text = fs::read_to_string(&path).expect("failed to read a log file");
            let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
            entries.extend(lines.map(|line| -> Entry {
                serde_json::from_str(line).unwrap_or_else(|error| panic!("{error} in {line}"))
            }));
        }
    }
    // A stable sort keeps the order of events that the resource records at the same instant.
    entries.sort_by_key(|entry| entry.at);
    entries
}

const EXTENSION: &str = "jsonl";

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(client, restarts, number) = self;
        write!(f, "{client}.{restarts}.{number}")
    }
}

impl fmt::Debug for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}
