//! The choices that Redis demands of `lockctl`.

use std::process::Command;

/// Returns a command whose environment has an empty prefix, no replicas to wait for, and accepts a server without
/// persistence.
pub(crate) fn with_choices(program: &str) -> Command {
    let mut command = Command::new(program);
    command.envs([("LOCKCTL_PREFIX", ""), ("LOCKCTL_REPLICAS", "0")]);
    command.env("LOCKCTL_ALLOW_NO_PERSISTENCE", "1");
    command
}
