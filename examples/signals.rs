//! The signals that end an example. The `shop` package includes this file too.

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
