//! Which servers may vote. Two majorities exclude each other only if each server has one vote, and remembers it. Three
//! things can break that:
//!
//! - **Two names lead to one server**, which would vote twice. [`Voters`] compares the `run_id`, which is random for
//!   each server process.
//! - **A server has restarted and forgotten its votes**, so it could help a second client to a majority. It stays out
//!   until all those leases are over, which is one ttl. A server that writes every change to disk before it replies has
//!   forgotten nothing, and need not wait. [`Identity::check_age`] decides this.
//! - **An address leads to another server than before.** That one may have been up for days, and still know none of the
//!   votes. [`Identity::compare`] notices it, and the ttl then counts from that moment.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use contract::StoreError;
use contract::internal::{StoreErrorExt as _, lock};
use redis::Value;

use crate::client::checks;
use crate::client::connection::Connection;
use crate::client::error::unexpected;
use crate::keys::DURABLE_SINCE;

/// A margin for the uptime, which servers report in whole seconds, and so up to a second too high.
const ROUNDING: Duration = Duration::from_secs(1);

/// The servers that take part in one vote.
#[derive(Debug, Default)]
pub(super) struct Voters(Mutex<Vec<Voter>>);

#[derive(Debug)]
struct Voter {
    name: Arc<str>,
    run_id: Arc<str>,
}

impl Voters {
    /// Admits a server, unless it already takes part under another name.
    pub(super) fn admit(&self, name: &Arc<str>, identity: &Identity) -> Result<(), StoreError> {
        let run_id = &identity.run_id;
        let mut voters = lock(&self.0);
        if let Some(twin) = voters.iter().find(|voter| voter.run_id == *run_id) {
            let text = format!("is the same server as {}, which has one vote", twin.name);
            return Err(StoreError::refused(text));
        }
        voters.push(Voter { name: Arc::clone(name), run_id: Arc::clone(run_id) });
        Ok(())
    }
}

/// A server process, as it describes itself.
#[derive(Debug, Clone)]
pub(super) struct Identity {
    /// Identifies the server process.
    run_id: Arc<str>,
    uptime: Duration,
    /// For how long the server has persisted every write, also before its last start.
    durable_for: Duration,
    /// When both were read.
    read: Instant,
    /// When this process was found in place of another server. `None` for the first server at an address, and for a
    /// restart.
    replaced: Option<Instant>,
}

/// The server process that replied last at an address.
#[derive(Debug)]
pub(super) struct LastServer {
    run_id: Arc<str>,
    replied: Instant,
    replaced: Option<Instant>,
}

impl LastServer {
    /// Records another use of the server. Ignores another server, which may still be used on an old
    /// connection.
    pub(super) fn note_identity(&mut self, identity: &Identity) {
        if self.run_id == identity.run_id {
            self.replied = Instant::now();
        }
    }
}

impl Identity {
    /// Asks a server who it is, how long it has been up, and how long it has been durable.
    pub(super) async fn query(connection: &Connection) -> Result<Self, StoreError> {
        let mut requests = redis::pipe();
        requests.cmd("INFO").arg("server").cmd("CONFIG").arg("GET").arg("*append*");
        requests.cmd("GET").arg(DURABLE_SINCE);
        let replies = connection.send(&requests).await?;
        let Ok([info, config, since]) = <[_; 3]>::try_from(replies) else {
            return Err(unexpected(&Value::Nil));
        };
        let info = info?;
        let since = since.ok().and_then(|since| redis::from_redis_value(since).ok()?);
        // Without permission for `CONFIG`, the server counts as not durable.
        let is_durable = config.as_ref().is_ok_and(is_durable);
        // The settings show only that the server is durable now. It may have been restarted with them a moment ago,
        // after running without. So the first client that sees them stores the time in the server itself. If that key
        // survives a restart, the votes since then have too. A client that sees other settings deletes it.
        match (since, checks::info_field(&info, "server_time_usec")) {
            (None, Some(now)) if is_durable => {
                connection.call(redis::cmd("SET").arg(DURABLE_SINCE).arg(now).arg("NX")).await?;
            }
            (Some(_), _) if config.is_ok() && !is_durable => {
                connection.call(redis::cmd("DEL").arg(DURABLE_SINCE)).await?;
            }
            _ => {}
        }
        let unfit = "Redlock needs `run_id` and `uptime_in_seconds` in the reply to `INFO`, to notice a restart";
        Self::read(&info, since.filter(|_| is_durable)).ok_or_else(|| StoreError::refused(unfit))
    }

    fn read(info: &Value, durable_since: Option<u64>) -> Option<Self> {
        let field = |name| checks::info_field(info, name);
        let number = |name| field(name)?.parse::<u64>().ok();
        let uptime = Duration::from_secs(number("uptime_in_seconds")?);
        let durable_for = durable_since
            .and_then(|since| number("server_time_usec")?.checked_sub(since))
            .map_or(Duration::ZERO, Duration::from_micros);
        let run_id = field("run_id")?.into();
        let read = Instant::now();
        Some(Self { run_id, uptime, durable_for, read, replaced: None })
    }

    fn age(&self) -> Duration {
        self.uptime + self.read.elapsed()
    }

    /// Compares the server with the last one that replied at its address, and becomes the last one.
    ///
    /// After a restart, the uptime is at most the time since the old process's last reply. A longer uptime means that
    /// the address leads to another server, or that the server's clock was put forward. In both cases, the uptime says
    /// nothing about the votes that the server has missed.
    pub(super) fn compare(&mut self, last: &mut Option<LastServer>) {
        let now = Instant::now();
        self.replaced = last.as_ref().and_then(|last| {
            if last.run_id == self.run_id {
                return last.replaced;
            }
            let silence = now.saturating_duration_since(last.replied);
            (self.age() > silence + ROUNDING).then_some(now)
        });
        let run_id = Arc::clone(&self.run_id);
        *last = Some(LastServer { run_id, replied: now, replaced: self.replaced });
    }

    /// Fails if the server must not vote yet on a lock with this ttl, because a lease that it has forgotten may still
    /// be running.
    pub(super) fn check_age(&self, ttl: Duration) -> Result<(), StoreError> {
        let age = match self.replaced {
            Some(replaced) => replaced.elapsed(),
            None => self.uptime.max(self.durable_for) + self.read.elapsed(),
        };
        let missing = (ttl + ROUNDING).saturating_sub(age);
        if missing.is_zero() {
            return Ok(());
        }
        let age = age.as_secs();
        let text = if self.replaced.is_some() {
            format!(
                "replaced another server {age}s ago and may not know which locks that server granted; \
                 it can vote in {missing:.0?}"
            )
        } else {
            format!("started {age}s ago and may have lost locks; it can vote in {missing:.0?}")
        };
        Err(StoreError::not_executed(text))
    }
}

/// Returns whether a server with these settings replies only once its writes are on disk. The last setting matters
/// because `yes` suspends `fsync` during a rewrite of the log.
fn is_durable(config: &Value) -> bool {
    let config: HashMap<String, String> = redis::from_redis_value_ref(config).unwrap_or_default();
    let is = |name: &str, value: &str| config.get(name).is_some_and(|set| set == value);
    is("appendonly", "yes") && is("appendfsync", "always") && is("no-appendfsync-on-rewrite", "no")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn text(text: &str) -> Value {
        Value::BulkString(text.into())
    }

    #[test]
    fn young_server_does_not_vote() {
        let info = text("# Server\r\nrun_id:ab12\r\nuptime_in_seconds:30\r\n");
        let young = Identity::read(&info, None).unwrap();
        assert_eq!(&*young.run_id, "ab12");
        assert!(young.check_age(SECOND * 28).is_ok());
        let error = young.check_age(SECOND * 60).unwrap_err();
        assert!(!error.may_have_run());
        assert!(
            error.to_string().contains("30s ago") && error.to_string().contains("in 31s"),
            "{error}"
        );
        let mut older = young.clone();
        older.read = older.read.checked_sub(SECOND * 31).unwrap_or(older.read);
        assert!(older.check_age(SECOND * 60).is_ok());
        for other in ["", "run_id:ab12", "uptime_in_seconds:30", "run_id:ab\r\nuptime_in_seconds:x"]
        {
            assert!(Identity::read(&text(other), None).is_none(), "{other}");
        }
    }

    #[test]
    fn young_server_votes_if_it_was_durable_before() {
        let info = "run_id:ab12\r\nuptime_in_seconds:3\r\nserver_time_usec:90000000\r\n";
        let server = Identity::read(&text(info), Some(10_000_000)).unwrap();
        assert!(server.check_age(SECOND * 79).is_ok());
        assert!(server.check_age(SECOND * 80).is_err());
        assert!(Identity::read(&text(info), None).unwrap().check_age(SECOND * 10).is_err());
    }

    #[test]
    fn server_older_than_the_silence_is_not_a_restart() {
        let at = |run_id: &str, uptime: u64, ago: Duration| {
            let info = format!(
                "run_id:{run_id}\r\nuptime_in_seconds:{uptime}\r\nserver_time_usec:90000000\r\n"
            );
            let last = Instant::now().checked_sub(ago).unwrap();
            let mut found = Identity::read(&text(&info), Some(0)).unwrap();
            let (run_id, replied) = ("ab12".into(), last);
            let mut last = Some(LastServer { run_id, replied, replaced: None });
            found.compare(&mut last);
            assert_eq!(last.unwrap().run_id, found.run_id);
            found
        };
        assert!(at("ab12", 90, SECOND * 10).check_age(SECOND * 60).is_ok(), "the same");
        assert!(at("cd34", 9, SECOND * 10).check_age(SECOND * 60).is_ok(), "restarted");
        let other = at("cd34", 90, SECOND * 10);
        let error = other.check_age(SECOND * 60).unwrap_err().to_string();
        assert!(error.contains("replaced another server 0s ago"), "{error}");
        let (run_id, replied) = ("cd34".into(), Instant::now());
        let mut last = Some(LastServer { run_id, replied, replaced: other.replaced });
        let mut again = Identity { replaced: None, ..other };
        again.compare(&mut last);
        assert!(again.check_age(SECOND * 60).is_err(), "on another connection");
    }

    #[test]
    fn server_is_durable_with_writes_on_disk_before_the_reply() {
        let config = |only: &str, sync: &str, pause: &str| {
            let pairs =
                [("appendonly", only), ("appendfsync", sync), ("no-appendfsync-on-rewrite", pause)];
            Value::Map(pairs.map(|(name, value)| (text(name), text(value))).to_vec())
        };
        assert!(is_durable(&config("yes", "always", "no")));
        assert!(!is_durable(&config("no", "always", "no")));
        assert!(!is_durable(&config("yes", "everysec", "no")));
        assert!(!is_durable(&config("yes", "always", "yes")));
        assert!(!is_durable(&Value::Nil));
    }
}
