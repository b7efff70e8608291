//! [`Processes`]: the command, and every process that it has started.
//!
//! A command is often a script whose children do the work, so stopping the command alone is not
//! enough. Its process group is not enough either, because a child can leave the group. This
//! process therefore becomes a *subreaper*: the kernel makes it the parent of each descendant whose
//! own parent exits. All of them then stay below it in `/proc`, where [`descendants`] finds them.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Error, anyhow};
use procfs::process::{Process, Stat, all_processes};
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, WaitStatus, getpid, kill_process,
    kill_process_group, set_child_subreaper, wait, waitid,
};
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::time::timeout;

use super::killer::Killer;
use crate::log::report;

/// The first and the longest interval at which SIGKILL is repeated. It doubles, so that a process
/// that cannot be killed does not cause a scan of `/proc` twenty times a second.
const KILL_INTERVALS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// How long to wait after SIGKILL when the lock is lost. A process of another user cannot be
/// killed, and would keep the tool from reporting the loss.
const KILL_LIMIT: Duration = Duration::from_secs(1);

/// The running command, and the signals that it has been sent.
#[derive(Debug)]
pub(crate) struct Processes {
    command: Pid,
    /// Whether the command was reaped. Another process may have its id by now.
    is_reaped: bool,
    /// Whether the command has a process group of its own, through which one signal reaches its
    /// children too. With a terminal it stays in our group, which is the job that the shell knows.
    /// That holds in the background too, because `fg` may follow. In another group, the command could
    /// not read from the terminal, and would work on while Ctrl-Z keeps us from renewing its lock.
    has_group: bool,
    /// Whether the command was asked to stop, by SIGTERM, SIGINT or SIGQUIT.
    has_to_end: bool,
    /// The process group whose members have received SIGTERM, if they all have.
    terminated_group: Option<i32>,
    /// When SIGHUP was last passed on. Some programs exit at that signal and others reload their
    /// settings, so it counts as a request to stop only if the command ends within the grace.
    hung_up: Option<Instant>,
    /// Descendants from before the command started, as when a shell with background jobs runs
    /// `exec lockctl …`, and the killer. They are not part of the command, and are neither signalled nor awaited.
    inherited: Vec<Pid>,
    /// Received when a child has ended.
    ended: unix::Signal,
    /// `None` after a normal end of the command.
    killer: Option<Killer>,
}

/// Makes this process a subreaper. Fails if it could not find all processes of a command, because
/// those would work on after the loss of the lock.
pub(crate) fn adopt_orphans() -> Result<(), Error> {
    Process::myself().context("`/proc` cannot be read, and `run` needs it to stop the command")?;
    // The first process of a container adopts all orphans anyway.
    if !getpid().is_init() {
        set_child_subreaper(Some(getpid()))
            .map_err(|error| refused("PR_SET_CHILD_SUBREAPER", error))?;
    }
    Ok(())
}

/// Returns the error for an option of `prctl` that the system refuses, as some sandboxes do.
pub(crate) fn refused(option: &str, cause: Errno) -> Error {
    anyhow!(
        "the system refuses `{option}`: {cause}; without it, the command could outlive its lock, \
         unless `lockctl` is the first process of its container"
    )
}

impl Processes {
    /// Starts the command. [`adopt_orphans`] has to come first.
    pub(crate) fn start(command: &mut Command) -> io::Result<Self> {
        let ended = signal(SignalKind::child())?;
        let mut inherited = descendants(&[]);
        let mut killer = Killer::start(command)?;
        inherited.push(killer.pid());
        let has_group = !has_terminal();
        if has_group {
            command.process_group(0);
        }
        let command = Pid::from_child(&command.spawn()?);
        if has_group {
            report_failed_signal(killer.add_group(command));
        }
        Ok(Self {
            command,
            is_reaped: false,
            has_group,
            has_to_end: false,
            terminated_group: None,
            hung_up: None,
            inherited,
            ended,
            killer: Some(killer),
        })
    }

    /// Waits for the end of the command, but not of what it has started.
    pub(crate) async fn command_ended(&mut self) -> io::Result<WaitStatus> {
        loop {
            match self.reap()? {
                Some((pid, status)) if pid == self.command => {
                    // What is left after a normal end may be a daemon, which has to stay alive. Without the killer as a
                    // child, `descendants` also needs no scan.
                    if !self.has_to_end && self.hung_up.is_none() && status.exited() {
                        self.killer = None;
                    }
                    return Ok(status);
                }
                // An adopted process has exited. Waiting for it has removed its zombie.
                Some(_) => {}
                None => drop(self.ended.recv().await),
            }
        }
    }

    /// Removes the zombie of a child that has ended, if there is one. That frees its id, so no signal may go there again.
    fn reap(&mut self) -> io::Result<Option<(Pid, WaitStatus)>> {
        let Some((pid, status)) = wait(WaitOptions::NOHANG)? else { return Ok(None) };
        self.is_reaped |= pid == self.command;
        if let Some(killer) = &mut self.killer {
            killer.is_reaped |= pid == killer.pid();
        }
        self.inherited.retain(|other| *other != pid);
        Ok(Some((pid, status)))
    }

    /// Returns whether the command, or a process that it has started, is still there.
    pub(crate) fn any_running(&self) -> bool {
        !descendants(&self.inherited).is_empty()
    }

    /// Passes a signal on to the command.
    pub(crate) fn pass_on(&mut self, signal: Signal) {
        match signal {
            Signal::TERM | Signal::QUIT | Signal::INT => self.has_to_end = true,
            Signal::HUP => self.hung_up = Some(Instant::now()),
            _ => {}
        }
        // If the signal asks for a stop, `stop_leftovers` finds what the command has left behind.
        if self.is_reaped {
            return;
        }
        // These go to the command alone. They would kill children that do not handle them.
        if matches!(signal, Signal::USR1 | Signal::USR2) {
            return report_failed_signal(ignore_exited(kill_process(self.command, signal)));
        }
        if self.has_group {
            self.note_signal_to_group(signal, self.command.as_raw_pid());
            return report_failed_signal(ignore_exited(kill_process_group(self.command, signal)));
        }
        // Without an entry, the command has ended.
        let Some(command) = stat(self.command) else { return };
        if command.pgrp != command.tpgid {
            // In the background, the signal has to reach the same processes as without a terminal: a
            // script acts on it only when its child has ended. They are signalled one by one, because
            // the group also has this process, and perhaps others.
            let mut members = descendants(&self.inherited);
            members.retain(|pid| group_of(*pid) == Some(command.pgrp));
            self.note_signal_to_group(signal, command.pgrp);
            report_failed_signal(send(signal, members));
        } else if !matches!(signal, Signal::INT | Signal::QUIT) {
            // Not those two, because the terminal sends Ctrl-C and Ctrl-\ to the whole foreground
            // group. Many programs take a second one as the order to quit without cleaning up.
            report_failed_signal(ignore_exited(kill_process(self.command, signal)));
        }
    }

    fn note_signal_to_group(&mut self, signal: Signal, group: i32) {
        if signal == Signal::TERM {
            self.terminated_group = Some(group);
        }
    }

    /// Stops the processes that the command has left behind, if a signal has ended it. After a
    /// normal end they are left alone, because the command may have started a daemon on purpose.
    ///
    /// This waits without a limit: the lock is still held, and must be kept while any of them
    /// works.
    pub(crate) async fn stop_leftovers(
        &mut self,
        status: WaitStatus,
        ended: Instant,
        grace: Duration,
    ) {
        let was_hung_up =
            self.hung_up.is_some_and(|at| ended.saturating_duration_since(at) < grace);
        if self.has_to_end || was_hung_up || status.terminating_signal().is_some() {
            self.stop_all(grace).await;
        }
    }

    /// Stops the command and all that it has started, because the lock cannot be kept. Gives up
    /// [`KILL_LIMIT`] after the grace.
    pub(crate) async fn stop(&mut self, grace: Duration) {
        let _ = timeout(grace + KILL_LIMIT, self.stop_all(grace)).await;
    }

    /// Stops all processes, with SIGTERM, and with SIGKILL after `grace`, and waits until they have ended.
    async fn stop_all(&mut self, grace: Duration) {
        // A second SIGTERM could interrupt the clean-up that the first one has started.
        let has_received =
            |pid| self.terminated_group.is_some_and(|group| group_of(pid) == Some(group));
        let mut others = descendants(&self.inherited);
        others.retain(|pid| !has_received(*pid));
        report_failed_signal(send(Signal::TERM, others));
        if timeout(grace, self.all_exited()).await.is_ok() {
            return;
        }
        report_failed_signal(send(Signal::KILL, descendants(&self.inherited)));
        let (mut interval, longest) = KILL_INTERVALS;
        while timeout(interval, self.all_exited()).await.is_err() {
            // A process may have started another between the scan of `/proc` and its own death.
            let _ = send(Signal::KILL, descendants(&self.inherited));
            interval = (interval * 2).min(longest);
        }
    }

    /// Waits until all processes of the command have exited, and removes their zombies.
    async fn all_exited(&mut self) {
        loop {
            match self.reap() {
                Ok(Some(_)) => {}
                // Some child is still running. Only `/proc` can tell whether it belongs to the command.
                Ok(None) if self.any_running() => {
                    let _ = self.ended.recv().await;
                }
                _ => return,
            }
        }
    }
}

/// Whether this process has a controlling terminal.
fn has_terminal() -> bool {
    Process::myself().and_then(|process| process.stat()).is_ok_and(|stat| stat.tty_nr != 0)
}

fn group_of(pid: Pid) -> Option<i32> {
    // Not by `getpgid`, whose result is no valid id if the group began outside a PID namespace.
    Some(stat(pid)?.pgrp)
}

fn stat(pid: Pid) -> Option<Stat> {
    Process::new(pid.as_raw_pid()).and_then(|process| process.stat()).ok()
}

/// Returns all descendants of this process, except `others` and their descendants.
fn descendants(others: &[Pid]) -> Vec<Pid> {
    // A process without children has no descendants. That is usual before and after the command,
    // and the scan would hold the lock for longer the more processes the machine has. `NOWAIT`
    // leaves the status of a child that has ended for `command_ended`.
    let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    if matches!(waitid(WaitId::All, peek), Err(Errno::CHILD)) {
        return Vec::new();
    }
    let processes = all_processes().into_iter().flatten().flatten();
    let parents: Vec<_> = processes
        .filter_map(|process| process.stat().ok())
        .filter_map(|stat| Some((Pid::from_raw(stat.pid)?, Pid::from_raw(stat.ppid)?)))
        .filter(|(child, _)| !others.contains(child))
        .collect();
    let mut found = vec![getpid()];
    let mut next = 0;
    while let Some(&parent) = found.get(next) {
        found.extend(parents.iter().filter(|(_, of)| *of == parent).map(|(child, _)| child));
        next += 1;
    }
    found.split_off(1)
}

/// Signals every process, even after a failure, and returns the first error.
fn send(signal: Signal, processes: Vec<Pid>) -> io::Result<()> {
    let sent = processes.into_iter().map(|pid| ignore_exited(kill_process(pid, signal)));
    sent.fold(Ok(()), io::Result::and)
}

/// Treats "no such process" as a success: a process can exit at any time before it is signalled.
fn ignore_exited(sent: Result<(), Errno>) -> io::Result<()> {
    match sent {
        Err(error) if error != Errno::SRCH => Err(error.into()),
        _ => Ok(()),
    }
}

fn report_failed_signal(sent: io::Result<()>) {
    if let Err(error) = sent {
        report(&format!("the command cannot be stopped: {error}"));
    }
}
