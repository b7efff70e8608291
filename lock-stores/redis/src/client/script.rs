//! [`Script`]: a Lua script, which Redis runs atomically.
//!
//! Only their order connects replies to requests, so one reply too many would give a call the grant of another. A
//! script can do better: in its [named](Script::named) form, it repeats its first key and its first argument in its
//! reply.

use std::borrow::Cow;
use std::sync::OnceLock;
use std::time::Duration;

use contract::StoreError;
use contract::internal::StoreErrorExt as _;
use redis::{Cmd, Value};

use super::state::ConnectionState;

/// A script. Each call passes all keys that it uses, because clusters and proxies route it by them.
#[derive(Debug)]
pub(crate) struct Script {
    code: Cow<'static, str>,
    hash: OnceLock<String>,
    named: OnceLock<Box<Self>>,
}

/// The keys and the arguments of one call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) keys: &'a [&'a str],
    pub(crate) args: &'a [&'a [u8]],
}

impl Script {
    pub(crate) const fn new(code: &'static str) -> Self {
        Self { code: Cow::Borrowed(code), hash: OnceLock::new(), named: OnceLock::new() }
    }

    /// Returns the form of this script whose reply has to be read with [`Call::own_reply`].
    pub(super) fn named(&self) -> &Self {
        self.named.get_or_init(|| {
            // No line is added in front, so that the line numbers in errors stay right.
            let end = include_str!("lua/name_reply.lua");
            let code = format!("local function run() {}\nend\n{end}", self.code).into();
            Box::new(Self { code, hash: OnceLock::new(), named: OnceLock::new() })
        })
    }

    /// Returns the first two words of a call. The first call on a connection carries the script in full: the server may
    /// have restarted, and a renewal may have no time for a `NOSCRIPT` and a second round trip.
    pub(super) fn head(&self, state: &ConnectionState) -> [&str; 2] {
        if state.is_first_call(&self.code) {
            ["EVAL", &self.code]
        } else {
            ["EVALSHA", self.hash()]
        }
    }

    /// Returns a call with the whole script, which also adds it to the server's cache.
    pub(super) fn in_full(&self, call: Call<'_>) -> Cmd {
        command(["EVAL", &self.code], call)
    }

    pub(super) fn by_hash(&self, call: Call<'_>) -> Cmd {
        command(["EVALSHA", self.hash()], call)
    }

    fn hash(&self) -> &str {
        self.hash.get_or_init(|| redis::Script::new(&self.code).get_hash().to_owned())
    }
}

impl Call<'_> {
    /// Returns the reply of a [named](Script::named) script without the name, if it is the reply to this call.
    pub(super) fn own_reply(self, reply: Value) -> Result<Value, StoreError> {
        let key = self.keys.first().map_or(&b""[..], |key| key.as_bytes());
        let argument = self.args.first().copied().unwrap_or_default();
        match reply.into_sequence().map(<[Value; 3]>::try_from) {
            Ok(Ok([Value::BulkString(of_key), Value::BulkString(of_argument), reply]))
                if of_key == key && of_argument == argument =>
            {
                Ok(reply)
            }
            // The reply is not quoted, because it may contain the application's data.
            _ => Err(StoreError::unknown(
                "unexpected reply from the server: it does not name the request",
            )),
        }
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
