//! [`ShardProbe`]: finds out whether a single server keeps all keys behind a connection.
//!
//! A call with `once` saves a round trip if the script that grants its lock also looks for its record. That is correct
//! only if both keys are on the same server. A proxy may keep them apart, and run the script on the server of the lock.
//! The script would then miss the record, and the work would run twice.
//!
//! Some proxies claim to be a standalone server, so their word is not enough. The probe here writes a key, and looks
//! for it from scripts that a proxy would send to different servers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use contract::Token;
use redis::Value;

use crate::client::connection::{Connection, PerConnection};

/// How many scripts look for the key. With two shards, all would find it by chance once in four billion probes.
const SCRIPTS: usize = 32;

/// The result of the probe on each connection; `false` until it has succeeded.
#[derive(Debug, Default)]
pub(super) struct ShardProbe(PerConnection<AtomicBool>);

impl ShardProbe {
    /// Whether it is proven that a script on this connection sees all keys. The first call starts the probe in the
    /// background, with a key that `token` makes unique.
    pub(super) fn proves_one_server(&self, connection: &Connection, token: Token) -> bool {
        if !connection.is_unsharded() {
            return false;
        }
        let mut is_first = false;
        let is_proven = self.0.of(connection, || {
            is_first = true;
            AtomicBool::new(false)
        });
        if is_first {
            let connection = connection.clone();
            let is_proven = Arc::clone(&is_proven);
            tokio::spawn(async move {
                if probe(&connection, token).await {
                    is_proven.store(true, Ordering::Relaxed);
                } else {
                    tracing::debug!("`once` reads its record in a request of its own");
                }
            });
        }
        is_proven.load(Ordering::Relaxed)
    }
}

async fn probe(connection: &Connection, token: Token) -> bool {
    // Every user of locks has the permission for this prefix.
    let key = format!("lock-runtime:fence:probe:{token}");
    let mut commands = redis::pipe();
    // The expiry removes the key if the connection breaks before the `DEL`.
    commands.cmd("SET").arg(&key).arg("").arg("PX").arg(10_000);
    for look in 0..SCRIPTS {
        // The first key is not used. It only makes a proxy choose a server.
        let keys = [&format!("{key}:{look}"), &key];
        commands.cmd("EVAL").arg("return redis.call('EXISTS', KEYS[2])").arg(2).arg(&keys);
    }
    commands.cmd("DEL").arg(&key);
    let Ok(replies) = connection.send(&commands).await else { return false };
    let found =
        replies.iter().skip(1).take(SCRIPTS).filter(|reply| matches!(reply, Ok(Value::Int(1))));
    found.count() == SCRIPTS
}
