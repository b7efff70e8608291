//! [`Killer`]: a second process, which kills what the command has started if this process is killed.
//!
//! The kernel then kills only the command itself, and a step of its script would work on beside the next holder. Such steps
//! are no longer below this process, so the killer finds them by a variable in their environment, the *mark*.

use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use contract::internal::TokenExt as _;
use lock_runtime::Token;
use procfs::process::{Process, all_processes};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

/// The time between two searches for marked processes.
const INTERVAL: Duration = Duration::from_millis(50);

/// The running killer. It acts when its standard input closes, which happens when this process dies.
#[derive(Debug)]
pub(super) struct Killer {
    child: Child,
    /// Whether it has died and was reaped with the orphans. Another process may have its id by now.
    pub(super) is_reaped: bool,
}

impl Killer {
    /// Starts the killer, and marks the command. Each run has its own mark, so the command of a nested run also
    /// carries the marks of the outer runs.
    pub(super) fn start(command: &mut Command) -> io::Result<Self> {
        let run = Token::random().map_err(io::Error::other)?.seed();
        command.env(mark(run), "1");
        let mut killer = Command::new("/proc/self/exe");
        // In its own group, because `timeout -s KILL` and `kill -9 %1` reach all of ours.
        killer.args(["kill-orphans", &run.to_string()]).process_group(0);
        let child =
            killer.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Self { child, is_reaped: false })
    }

    pub(super) fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Lets the killer kill the command's process group too, which reaches a step that has cleared its environment.
    pub(super) fn add_group(&mut self, group: Pid) -> io::Result<()> {
        self.child
            .stdin
            .as_mut()
            .map_or(Ok(()), |pipe| pipe.write_all(&group.as_raw_pid().to_ne_bytes()))
    }
}

/// Ends the killer before its input ends, so that it kills nothing.
impl Drop for Killer {
    fn drop(&mut self) {
        if !self.is_reaped {
            // These fail only if it has gone already.
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}

fn mark(run: u64) -> OsString {
    format!("LOCKCTL_RUN_{run}").into()
}

/// The hidden `lockctl kill-orphans`. Returns the exit code.
pub(crate) fn kill_orphans(run: u64) -> u8 {
    let mark = mark(run);
    let mut input = Vec::new();
    let _ = io::stdin().read_to_end(&mut input);
    if let Some(group) = input.try_into().ok().map(i32::from_ne_bytes).and_then(Pid::from_raw) {
        let _ = kill_process_group(group, Signal::KILL);
    }
    let is_marked = |process: &Process| process.environ().is_ok_and(|it| it.contains_key(&mark));
    let kill = |process: Process| kill_process(Pid::from_raw(process.pid)?, Signal::KILL).ok();
    let marked = || all_processes().into_iter().flatten().flatten().filter(is_marked);
    // Repeated, because a process may start another between the search and its own death.
    while marked().filter_map(kill).count() > 0 {
        sleep(INTERVAL);
    }
    0
}
