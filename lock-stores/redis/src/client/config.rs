//! [`Config`]: the configuration that all connections of a manager share.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use contract::internal::{Choices, Credentials, Throttle, lock};
use tokio::sync::{Notify, watch};
use transport::{Limits, SingleFlight};

use super::pause::Pause;
use super::replication::Replication;

/// The configuration that all connections of a manager share.
pub(crate) struct Config {
    pub(crate) limits: Limits,
    pub(crate) replication: Replication,
    /// The risks that the application accepts.
    pub(crate) choices: Choices,
    pub(crate) approvals: Approvals,
    /// Whether the URL is that of a cluster, so that requests follow redirections.
    pub(crate) is_cluster: bool,
    /// With TLS and a cluster or sentinels: the [names](super::certificate_names) that are also accepted for a server
    /// that is announced by its IP address.
    pub(crate) names_in_url: Vec<String>,
    /// `None` if the TLS settings are those of the application's client, which only the `redis` crate can read.
    #[cfg(feature = "tls")]
    pub(crate) tls: Option<super::tls::Tls>,
    /// Whether the application has replaced the system's CAs.
    pub(crate) has_own_roots: bool,
    /// The login of each new connection, in place of that of the URL.
    pub(crate) credentials: Option<Credentials>,
    /// The name of the connections in `CLIENT LIST`.
    pub(crate) client_name: String,
    /// Whether the server accepted that name in the last handshake. A proxy or a missing permission prevents it.
    pub(crate) is_named: Arc<AtomicBool>,
    /// Receives the push messages of all connections.
    pub(crate) on_push: Arc<PushHandler>,
    /// The newest failover epoch that the sentinels have reported; constant without sentinels. A connection from any
    /// other epoch leads to a server that is no longer the master.
    pub(crate) newest_epoch: watch::Receiver<Epoch>,
    /// The pause for a planned failover, which only sentinels begin.
    pub(crate) pause: Arc<Pause>,
    /// Notified when a connection becomes suspect.
    pub(crate) suspected: Notify,
    /// Limits the warning that push messages do not arrive.
    pub(crate) no_push_warning: Throttle,
    /// Limits the warning that `once` will be refused.
    pub(crate) no_persistence_warning: Throttle,
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config").field("timeout", &self.limits.timeout).finish_non_exhaustive()
    }
}

/// The [`Approval`] of each server that the manager has connected to, by its address.
#[derive(Debug, Default)]
pub(crate) struct Approvals(Mutex<HashMap<String, Arc<Approval>>>);

impl Approvals {
    pub(super) fn of(&self, address: &str) -> Arc<Approval> {
        Arc::clone(lock(&self.0).entry(address.to_owned()).or_default())
    }

    /// Records that the server at the address `new` takes over keys from the one at `old`.
    pub(crate) fn note_successor(&self, old: &str, new: &str) {
        let (old, new) = (self.of(old), self.of(new));
        new.inherited.add(&old.passed);
        new.inherited.add(&old.inherited);
    }

    /// Records that the server at `new` replaces all others, because there is one master at a time.
    pub(super) fn note_master(&self, new: &str) {
        let others: Vec<_> = lock(&self.0).keys().filter(|old| *old != new).cloned().collect();
        for old in others {
            self.note_successor(&old, new);
        }
    }
}

/// Which of the [checks](super::checks) a server has passed.
///
/// It outlives the connections. Otherwise, a setting that was changed weeks ago would stop all locks of a running
/// service at its next reconnect.
#[derive(Debug, Default)]
pub(super) struct Approval {
    pub(super) passed: Passed,
    /// What the servers had passed that this one has replaced.
    pub(super) inherited: Passed,
    /// Lets the calls that arrive meanwhile share one run of the checks.
    pub(super) checking: SingleFlight<()>,
}

#[derive(Debug, Default)]
pub(super) struct Passed {
    /// The server may grant locks.
    pub(super) for_locks: AtomicBool,
    /// The server may keep the records of `once`.
    pub(super) for_once: AtomicBool,
}

impl Passed {
    fn add(&self, other: &Self) {
        self.for_locks.fetch_or(other.for_locks.load(Ordering::Relaxed), Ordering::Relaxed);
        self.for_once.fetch_or(other.for_once.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

/// The time in which one server is the master that the sentinels name. Without sentinels, it is always the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Epoch {
    /// How many failovers the sentinels had counted when the server became the master.
    pub(crate) failovers: u64,
    /// How often this manager has given up its connections to a master. `failovers` alone cannot tell two masters
    /// apart, because sentinels that were set up anew count from zero again.
    pub(crate) generation: u64,
}

/// Receives the push messages of all connections: channel and payload.
pub(crate) type PushHandler = dyn Fn(&[u8], &[u8]) + Send + Sync;
