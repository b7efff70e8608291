//! What the tests share.

mod choices;

use std::time::Duration;

pub(crate) use choices::with_choices;
use harness::{Child, Server};

pub(crate) const LIMIT: Duration = Duration::from_secs(30);

/// Starts `lockctl` with the store in this server.
pub(crate) fn lockctl(redis: &Server, args: &[&str]) -> Child {
    lockctl_at(&redis.url(), args)
}

/// Starts `lockctl` with the store at this URL.
pub(crate) fn lockctl_at(url: &str, args: &[&str]) -> Child {
    // The tests may run under `nohup`, whose effect lasts.
    let mut command = with_choices("env");
    command.args(["--default-signal", env!("CARGO_BIN_EXE_lockctl")]);
    Child::spawn(command.env("LOCK_URL", url).args(args))
}

/// Runs `lockctl` to its end, and returns its exit code and its output.
pub(crate) async fn output(redis: &Server, args: &[&str]) -> (Option<i32>, Vec<String>) {
    let process = lockctl(redis, args);
    (process.exited(LIMIT).await.code(), process.lines())
}
