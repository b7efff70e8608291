//! [`Script`]: a Lua script, which Redis runs atomically.

use std::sync::OnceLock;
use std::time::Duration;

use redis::Cmd;

use super::state::ConnectionState;

/// A script. Each call passes all keys that it uses, because clusters and proxies route it by them.
#[derive(Debug)]
pub(crate) struct Script {
    code: &'static str,
    hash: OnceLock<String>,
}

/// The keys and the arguments of one call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) keys: &'a [&'a str],
    pub(crate) args: &'a [&'a [u8]],
}

impl Script {
    pub(crate) const fn new(code: &'static str) -> Self {
        Self { code, hash: OnceLock::new() }
    }

    /// Returns the first two words of a call. The first call on a connection carries the script in full: the server may
    /// have restarted, and a renewal may have no time for a `NOSCRIPT` and a second round trip.
    pub(super) fn head(&self, state: &ConnectionState) -> [&str; 2] {
        if state.is_first_call(self.code) { ["EVAL", self.code] } else { ["EVALSHA", self.hash()] }
    }

    /// Returns a call with the whole script, which also adds it to the server's cache.
    pub(super) fn in_full(&self, call: Call<'_>) -> Cmd {
        command(["EVAL", self.code], call)
    }

    pub(super) fn by_hash(&self, call: Call<'_>) -> Cmd {
        command(["EVALSHA", self.hash()], call)
    }

    fn hash(&self) -> &str {
        self.hash.get_or_init(|| redis::Script::new(self.code).get_hash().to_owned())
    }
}

pub(super) fn command(head: [&str; 2], Call { keys, args }: Call<'_>) -> Cmd {
    let mut command =
        Cmd::with_capacity(3 + keys.len() + args.len(), 256 + 64 * keys.len().saturating_sub(1));
    command.arg(&head).arg(keys.len()).arg(keys).arg(args);
    command
}

/// A duration as an argument of Redis, which counts in milliseconds: rounded up, and never zero,
/// because an expiry of zero deletes the key.
pub(crate) fn millis(duration: Duration) -> String {
    whole_millis(duration).to_string()
}

/// Like [`millis`], but as a number, which a command can take without an allocation.
pub(crate) fn whole_millis(duration: Duration) -> u64 {
    let part = duration.subsec_nanos().div_ceil(1_000_000);
    duration.as_secs().saturating_mul(1_000).saturating_add(part.into()).max(1)
}
