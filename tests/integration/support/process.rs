//! Holders in processes of their own.

use std::process::Command;

use harness::Child;

/// Starts the program `holder`; `holder.rs` documents its options.
pub(crate) fn spawn_holder(url: &str, key: &str, options: &[String]) -> Child {
    Child::spawn(Command::new(env!("CARGO_BIN_EXE_holder")).args([url, key]).args(options))
}
