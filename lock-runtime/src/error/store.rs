//! [`StoreError`]: why a store did not carry out a request.

use std::error::Error;
use std::fmt;

use crate::clock::timed_out;
use crate::text::printable;

/// How many characters of a message are shown.
const MAX_MESSAGE: usize = 2000;

/// Why a store did not carry out a request.
#[derive(Debug)]
#[non_exhaustive]
pub enum StoreError {
    /// The request was not executed, and a retry cannot help: wrong password, missing permission.
    Refused(Box<dyn Error + Send + Sync>),
    /// The request was not executed, and a retry may help: server down, loading, read-only.
    NotExecuted(Box<dyn Error + Send + Sync>),
    /// The connection broke before the reply, or was stale: the request may have been executed. The manager
    /// repeats it once.
    Disconnected(Box<dyn Error + Send + Sync>),
    /// The reply did not arrive in time, or makes no sense: the request may have been executed.
    Unknown(Box<dyn Error + Send + Sync>),
}

impl StoreError {
    /// The error of a request whose reply did not arrive in time.
    pub(crate) fn no_reply() -> Self {
        Self::Unknown(timed_out("no reply").into())
    }

    /// Whether the request may have been executed, or may still be.
    #[must_use]
    pub fn may_have_run(&self) -> bool {
        matches!(self, Self::Disconnected(_) | Self::Unknown(_))
    }

    fn inner(&self) -> &(dyn Error + 'static) {
        let (Self::Refused(inner)
        | Self::NotExecuted(inner)
        | Self::Disconnected(inner)
        | Self::Unknown(inner)) = self;
        &**inner
    }
}

/// Writes the cause on one line, because a server may quote a key in it.
impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        printable(&self.inner().to_string(), MAX_MESSAGE).fmt(f)
    }
}

impl Error for StoreError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.inner().source()
    }
}
