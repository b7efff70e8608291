//! The runtime of the clients, and how they share the cores with the servers.

use std::io;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use tokio::runtime::{Builder, Runtime};

use crate::machine::{self, CLIENT_CORE};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Setup {
    /// Tokio's default runtime; the kernel places all threads
    Unpinned,
    /// Tokio's default runtime on one core, where it has one worker; all servers on another core
    Pinned,
    /// As `pinned`, with the `current_thread` runtime
    CurrentThread,
}

impl Setup {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Unpinned => "unpinned",
            Self::Pinned => "pinned",
            Self::CurrentThread => "current-thread",
        }
    }

    /// Returns what the title of a section has to add.
    pub(crate) fn title_suffix(self) -> &'static str {
        match self {
            Self::Unpinned => "",
            Self::Pinned => ", a core each",
            Self::CurrentThread => ", a core each, single-threaded runtime",
        }
    }

    pub(crate) fn is_pinned(self) -> bool {
        self != Self::Unpinned
    }

    /// Applies the setup to this process, which is a client, and returns its runtime.
    pub(crate) fn enter(self) -> io::Result<Runtime> {
        if self.is_pinned() {
            machine::pin_self(CLIENT_CORE)?;
        }
        match self {
            Self::Unpinned | Self::Pinned => Runtime::new(),
            Self::CurrentThread => Builder::new_current_thread().enable_all().build(),
        }
    }
}
