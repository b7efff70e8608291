//! [`Events`]: what happens in a scene, on its way to the page.

use tokio::sync::mpsc::Sender;
use tokio::time::Instant;

/// Sends lines with three columns: the seconds since the scene began, the instance, and what has happened.
#[derive(Debug, Clone)]
pub(super) struct Events {
    lines: Sender<String>,
    began: Instant,
}

impl Events {
    pub(super) fn new(lines: Sender<String>) -> Self {
        Self { lines, began: Instant::now() }
    }

    pub(super) fn send(&self, instance: &str, text: &str) {
        let seconds = self.began.elapsed().as_secs_f64();
        // The channel has room for a whole scene, so this fails only if the page was closed.
        let _ = self.lines.try_send(format!("{seconds:.1}\t{instance}\t{text}\n"));
    }
}
