//! What the examples share.

#[path = "sqlite/store.rs"]
pub mod sqlite_store;
#[path = "wallet/service.rs"]
pub mod wallet;

use std::io;

/// Returns a future that completes when the process has to end: on Ctrl-C, and on the SIGTERM that a service
/// manager sends. From now on, these signals no longer end the process by themselves.
///
/// # Errors
///
/// An error of the operating system when signals cannot be received.
pub fn terminated() -> io::Result<impl Future<Output = ()>> {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};

        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        Ok(async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        })
    }
    #[cfg(not(unix))]
    Ok(async { drop(tokio::signal::ctrl_c().await) })
}

/// The examples of the project's README and of the pages in `docs`, as doc tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
#[doc = include_str!("../docs/guide/first-lock.md")]
#[doc = include_str!("../docs/guide/frameworks.md")]
#[doc = include_str!("../docs/guide/keys-and-time.md")]
#[doc = include_str!("../docs/guide/loss.md")]
#[doc = include_str!("../docs/guide/shutdown.md")]
#[doc = include_str!("../docs/operators/metrics.md")]
#[doc = include_str!("../docs/operators/readiness.md")]
#[doc = include_str!("../docs/reference/api.md")]
#[doc = include_str!("../docs/reference/connecting.md")]
#[doc = include_str!("../docs/reference/fences.md")]
#[doc = include_str!("../docs/reference/holders.md")]
#[doc = include_str!("../docs/reference/hot.md")]
#[doc = include_str!("../docs/reference/jobs.md")]
#[doc = include_str!("../docs/reference/keys.md")]
#[doc = include_str!("../docs/reference/moving.md")]
#[doc = include_str!("../docs/reference/once.md")]
#[doc = include_str!("../docs/reference/postgresql.md")]
#[doc = include_str!("../docs/reference/redis.md")]
#[doc = include_str!("../docs/reference/replay.md")]
#[doc = include_str!("../docs/reference/time.md")]
struct Guide;
