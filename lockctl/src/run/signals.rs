//! [`Signals`]: the signals that are meant for the command.
//!
//! A service manager or a user signals `lockctl`, but means the command. By default these signals
//! would end the tool at once. The kernel would then kill the command without a chance to clean up,
//! and the lock would stay taken for its ttl. So the tool catches them, and passes them on.

use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::Duration;

use procfs::process::Process;
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::time::timeout;

const PASSED_ON: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// The signals that this process catches, and whether one of them has asked it to stop.
#[derive(Debug)]
pub(crate) struct Signals {
    received: Vec<(Signal, unix::Signal)>,
    is_interrupted: bool,
}

impl Signals {
    /// Catches signals from now on, except those that were ignored when this process started, as
    /// SIGHUP is under `nohup`. The command inherits an ignored signal but not a handler, so
    /// catching one here would undo `nohup` for the command.
    pub(crate) fn new() -> io::Result<Self> {
        let ignored = ignored();
        let mut received = Vec::new();
        for number in PASSED_ON {
            if ignored >> (number.as_raw() - 1) & 1 == 0 {
                received.push((number, signal(SignalKind::from_raw(number.as_raw()))?));
            }
        }
        Ok(Self { received, is_interrupted: false })
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) -> Signal {
        poll_fn(|cx| {
            for (number, signals) in &mut self.received {
                if signals.poll_recv(cx).is_ready() {
                    self.is_interrupted |= ![Signal::USR1, Signal::USR2].contains(number);
                    return Poll::Ready(*number);
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Whether SIGHUP, SIGINT, SIGQUIT or SIGTERM has arrived.
    pub(crate) async fn was_interrupted(&mut self) -> bool {
        // A signal to all processes may have ended the command before it was read here, so read the
        // pending ones first.
        while timeout(Duration::ZERO, self.next()).await.is_ok() {}
        self.is_interrupted
    }
}

/// Returns the set of ignored signals: signal n is bit n - 1.
fn ignored() -> u64 {
    let status = Process::myself().and_then(|process| process.status());
    status.map(|status| status.sigign).unwrap_or_default()
}
