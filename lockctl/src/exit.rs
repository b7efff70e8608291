//! Exit codes, and the errors that lead to them.
//!
//! `run` passes the exit code of its command on, so the codes of the tool have to differ from the
//! usual 1 and 2. They are taken from `sysexits.h`.

use std::fmt;
use std::io::{self, ErrorKind};

use anyhow::Error;
use lock_runtime::LockError;

use crate::log::report_error;

/// Another holder has the lock: `EX_TEMPFAIL`.
pub(crate) const BUSY: u8 = 75;
/// The lock was lost: `EX_SOFTWARE`.
pub(crate) const LOST: u8 = 70;
/// The store cannot be used: `EX_UNAVAILABLE`.
pub(crate) const UNAVAILABLE: u8 = 69;
/// Invalid arguments: `EX_USAGE`.
pub(crate) const USAGE: u8 = 64;
/// Ctrl-C has ended a check: 128 + SIGINT, as a shell reports it.
pub(crate) const INTERRUPTED: u8 = 128 + 2;
/// The reader of the output has gone, as in `lockctl list | head -1`. Rust ignores SIGPIPE, so the
/// tool imitates a program that the signal has ended: no message, and 128 + 13.
const SIGPIPE: u8 = 128 + 13;

/// Reports an error, and returns its exit code.
pub(crate) fn fail(error: &Error) -> u8 {
    if error.downcast_ref().is_some_and(|error: &io::Error| error.kind() == ErrorKind::BrokenPipe) {
        return SIGPIPE;
    }
    report_error(error.as_ref());
    match error.downcast_ref::<LockError>() {
        Some(LockError::Busy { .. }) => BUSY,
        Some(LockError::Unavailable { .. } | LockError::UnfitServer { .. }) => UNAVAILABLE,
        Some(LockError::Lost { .. }) => LOST,
        Some(_) => USAGE,
        None if error.is::<Usage>() => USAGE,
        None => 1,
    }
}

/// An error in the arguments that clap cannot find, such as a missing URL. It exits with [`USAGE`].
#[derive(Debug)]
pub(crate) struct Usage(String);

impl Usage {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Usage {}
