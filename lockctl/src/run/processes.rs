//! [`Processes`]: the command, and all that it has started.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use procfs::process::{Process, all_processes};
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpgid, getpid, kill_process, kill_process_group,
    set_child_subreaper, wait,
};
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::time::timeout;

use crate::log::report;

/// How long to wait for processes that got SIGKILL, until those that they have started get it, too: at first, and at
/// most.
const KILL_INTERVALS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// How long to wait for processes that got SIGKILL when the lock is lost. Those of another user do not end.
const KILL_LIMIT: Duration = Duration::from_secs(1);

/// The command, and all that it has started. Processes whose parent has ended become children of this one, so
/// that none of them is missed.
#[derive(Debug)]
pub(crate) struct Processes {
    command: Pid,
    /// Whether the command has a process group of its own. In the foreground of a terminal, it does not: only
    /// that group may read from the terminal, and receives Ctrl-C and Ctrl-Z.
    has_group: bool,
    /// Whether a signal was passed on after which the command has to end.
    has_to_end: bool,
    /// Whether the group of the command has received SIGTERM.
    has_terminated_group: bool,
    /// When SIGHUP was last passed on, which may end the command, or make it read its settings again.
    hung_up: Option<Instant>,
    /// The children of a process that became this one by `exec`, such as a shell.
    inherited: Vec<Pid>,
    /// Received when a child has ended.
    ended: unix::Signal,
}

impl Processes {
    pub(crate) fn start(command: &mut Command) -> io::Result<Self> {
        set_child_subreaper(Some(getpid()))?;
        let ended = signal(SignalKind::child())?;
        let inherited = descendants(&[]);
        let has_group = !is_in_foreground();
        if has_group {
            command.process_group(0);
        }
        let command = Pid::from_child(&command.spawn()?);
        let (has_to_end, has_terminated_group, hung_up) = Default::default();
        Ok(Self { command, has_group, has_to_end, has_terminated_group, hung_up, inherited, ended })
    }

    /// Waits for the end of the command, but not of what it has started.
    pub(crate) async fn command_ended(&mut self) -> io::Result<WaitStatus> {
        loop {
            match wait(WaitOptions::NOHANG)? {
                Some((pid, status)) if pid == self.command => return Ok(status),
                Some(_) => {}
                None => drop(self.ended.recv().await),
            }
        }
    }

    /// Whether something that the command has started still runs.
    pub(crate) fn are_left(&self) -> bool {
        !descendants(&self.inherited).is_empty()
    }

    /// Passes a signal on to the command, unless that has received it from the terminal.
    pub(crate) fn pass_on(&mut self, signal: Signal) {
        match signal {
            Signal::TERM | Signal::QUIT | Signal::INT => self.has_to_end = true,
            Signal::HUP => self.hung_up = Some(Instant::now()),
            _ => return report_refusal(unless_ended(kill_process(self.command, signal))),
        }
        if self.has_group {
            self.has_terminated_group |= signal == Signal::TERM;
            report_refusal(unless_ended(kill_process_group(self.command, signal)));
        } else if !matches!(signal, Signal::INT | Signal::QUIT) {
            report_refusal(unless_ended(kill_process(self.command, signal)));
        }
    }

    /// Stops what the command has left running, if a signal has ended it.
    pub(crate) async fn stop_rest(&mut self, status: WaitStatus, ended: Instant, grace: Duration) {
        let was_hung_up =
            self.hung_up.is_some_and(|at| ended.saturating_duration_since(at) < grace);
        if self.has_to_end || was_hung_up || status.terminating_signal().is_some() {
            self.stop_all(grace).await;
        }
    }

    /// Stops the command and all that it has started. Does not wait for ever if that is impossible.
    pub(crate) async fn stop(&mut self, grace: Duration) {
        let _ = timeout(grace + KILL_LIMIT, self.stop_all(grace)).await;
    }

    /// Stops all processes, with SIGTERM, and with SIGKILL after `grace`, and waits until they have ended.
    async fn stop_all(&mut self, grace: Duration) {
        // A second SIGTERM could interrupt the clean-up that the first one has started.
        let has_received =
            |pid| self.has_terminated_group && getpgid(Some(pid)) == Ok(self.command);
        let mut others = descendants(&self.inherited);
        others.retain(|pid| !has_received(*pid));
        report_refusal(send(Signal::TERM, others));
        if timeout(grace, self.none_left()).await.is_ok() {
            return;
        }
        report_refusal(send(Signal::KILL, descendants(&self.inherited)));
        let (mut interval, longest) = KILL_INTERVALS;
        while timeout(interval, self.none_left()).await.is_err() {
            let _ = send(Signal::KILL, descendants(&self.inherited)); // they may have started others before they ended
            interval = (interval * 2).min(longest);
        }
    }

    async fn none_left(&mut self) {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some(_)) => {}
                Ok(None) if self.inherited.is_empty() || self.are_left() => {
                    let _ = self.ended.recv().await;
                }
                _ => return,
            }
        }
    }
}

/// Whether this process belongs to the group that may use the terminal.
fn is_in_foreground() -> bool {
    // Not by `getpgrp`, whose result is no valid id if the group began outside a PID namespace.
    Process::myself().and_then(|process| process.stat()).is_ok_and(|stat| stat.tpgid == stat.pgrp)
}

/// Returns the children of this process but for `others`, and what they have started.
fn descendants(others: &[Pid]) -> Vec<Pid> {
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

fn send(signal: Signal, processes: Vec<Pid>) -> io::Result<()> {
    let sent = processes.into_iter().map(|pid| unless_ended(kill_process(pid, signal)));
    sent.fold(Ok(()), io::Result::and)
}

/// A process that has ended needs no signal.
fn unless_ended(sent: Result<(), Errno>) -> io::Result<()> {
    match sent {
        Err(error) if error != Errno::SRCH => Err(error.into()),
        _ => Ok(()),
    }
}

fn report_refusal(sent: io::Result<()>) {
    if let Err(error) = sent {
        report(&format!("the command cannot be stopped: {error}"));
    }
}
