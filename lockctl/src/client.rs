//! [`Client`]: what `--long` adds about a holder or a waiter, which is its age and whether it is connected.
//!
//! An operator may release a lock because of these two, so neither is ever guessed. What cannot be known is `unknown`
//! in text, and `null` in JSON.

use std::time::{Duration, SystemTime};

use lock_runtime::{LockManager, Token};
use serde_json::{Value, json};

use crate::log::report;
use crate::output::{UNKNOWN, short_duration};

/// How far in the future a request may seem to be, and still have the age zero. Even synchronized clocks differ a
/// little.
const MAX_SKEW: Duration = Duration::from_secs(1);

/// A holder or a waiter.
pub(crate) struct Client {
    /// How long ago it asked for its lock.
    pub(crate) age: Option<Duration>,
    is_connected: Option<bool>,
}

impl Client {
    /// Returns the clients with these tokens, in the same order.
    pub(crate) async fn look_up(locks: &LockManager, tokens: &[&str]) -> Vec<Self> {
        let connected = locks.are_connected(tokens).await;
        let now = SystemTime::now();
        let client =
            |(token, is_connected): (&&str, _)| Self { age: age(token, now), is_connected };
        tokens.iter().zip(connected).map(client).collect()
    }

    pub(crate) fn age_text(&self) -> String {
        self.age.map_or(UNKNOWN.to_owned(), short_duration)
    }

    pub(crate) fn connected_text(&self) -> &'static str {
        self.is_connected.map_or(UNKNOWN, |is_connected| if is_connected { "yes" } else { "no" })
    }

    /// Adds the fields of this client to a JSON object. Scripts depend on their names.
    pub(crate) fn add_to(&self, fields: &mut Value) {
        fields["age_ms"] = json!(self.age.map(|age| age.as_millis()));
        fields["connected"] = json!(self.is_connected);
    }
}

/// Compares the time in a token, which is from the clock of another machine, with the clock of this one.
fn age(token: &str, now: SystemTime) -> Option<Duration> {
    match now.duration_since(Token::time_of(token)?) {
        Ok(age) => Some(age),
        Err(ahead) if ahead.duration() <= MAX_SKEW => Some(Duration::ZERO),
        Err(_) => {
            report(&"an age is unknown, because a client's clock is ahead of this machine's");
            None
        }
    }
}
