//! What the tests assume about time.
//!
//! A manager works in the background: it opens a second connection when it starts, and renews each held lock about once
//! a second. A test that ignores this fails by chance, or passes without its subject. So:
//!
//! - To show that an event has caused a renewal, give the lock [`LONG_TTL`].
//! - Before counting commands or connections, await [`wait_until_watched`].
//! - To count the commands of a lock with a usual ttl, use
//!   [`CommandLog::without_renewals`](crate::CommandLog::without_renewals).

use std::time::Duration;

use crate::{Server, eventually};

/// A limit that only guards against a hang. It is shorter than the default ttl, so that the expiry of a lock does not
/// pass for its release.
pub const PATIENCE: Duration = Duration::from_secs(20);

/// A ttl that is not renewed during a test: its first routine renewal comes after 108 seconds. Until then, only the
/// store's alarm renews the lock, after a restart or a failover.
pub const LONG_TTL: Duration = Duration::from_secs(3_600);

/// Waits until the only manager of `server` has opened the connection of its watchdog. The handshake runs a script and
/// publishes a message, which a test must not count. And only a later loss of that connection raises the alarm.
///
/// The manager must have no waiters: their connection stays subscribed, and would look like an unfinished handshake.
///
/// # Panics
///
/// If that takes longer than [`PATIENCE`].
pub async fn wait_until_watched(server: &Server) {
    let mut redis = server.connection().await;
    eventually("the watchdog has connected", PATIENCE, async || {
        let clients: String =
            redis::cmd("CLIENT").arg("LIST").query_async(&mut redis).await.expect("a list");
        let is_ready =
            |client: &&str| client.contains("lock-runtime") && !client.contains(" sub=1 ");
        clients.lines().filter(is_ready).count() >= 2
    })
    .await;
}
