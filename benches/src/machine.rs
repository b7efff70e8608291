//! The machine: its clocks, its cores and its description.

use std::fs;
use std::io::{Error, Result};
use std::iter::{Sum, successors};
use std::process;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::available_parallelism;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, setpriority_process};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use rustix::time::{ClockId, Timespec, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::stats::float;

/// The core of the server.
pub(crate) const SERVER_CORE: usize = 0;

/// The core of all clients.
pub(crate) const CLIENT_CORE: usize = 1;

/// Returns the time of the clock that all processes share.
pub(crate) fn now() -> Duration {
    duration(clock_gettime(ClockId::Monotonic))
}

/// Returns the processor time of this process, over all its threads.
pub(crate) fn cpu_time() -> Duration {
    duration(clock_gettime(ClockId::ProcessCPUTime))
}

/// A [`Duration`] that the body of a call stores for its caller.
#[derive(Debug, Default)]
pub(crate) struct AtomicDuration(AtomicU64);

impl AtomicDuration {
    pub(crate) fn store(&self, duration: Duration) {
        let nanos = duration.as_nanos().try_into().unwrap_or(u64::MAX);
        self.0.store(nanos, Ordering::Relaxed);
    }

    pub(crate) fn load(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }
}

/// Returns the number of available cores.
pub(crate) fn cores() -> usize {
    available_parallelism().map_or(1, usize::from)
}

/// Pins this thread, and the threads that it will start, to one core. On a machine with a single
/// core, this does nothing.
pub(crate) fn pin_self(core: usize) -> Result<()> {
    Ok(sched_setaffinity(None, &cpu_set(Some(core))?)?)
}

/// Pins all threads of a process to one core, or lets them use all cores.
pub(crate) fn place_process(pid: u32, core: Option<usize>) -> Result<()> {
    let set = cpu_set(core)?;
    // The process or one of its threads may have ended.
    for thread in threads(pid).unwrap_or_default() {
        match sched_setaffinity(Some(thread), &set) {
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Returns the processes that this one has started, directly or not.
pub(crate) fn descendants() -> Result<Vec<u32>> {
    let names =
        fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let parent = |pid: &u32| status(*pid, "PPid:");
    let is_ours = |pid: &u32| successors(parent(pid), parent).any(|above| above == process::id());
    Ok(names.filter_map(|name| name.parse().ok()).filter(is_ours).collect())
}

/// Returns the most memory that this process has had.
pub(crate) fn peak_megabytes() -> Result<f64> {
    let kibibytes = status(process::id(), "VmHWM:").ok_or_else(|| Error::other("no `VmHWM`"))?;
    Ok(f64::from(kibibytes) * 1024.0 / 1e6)
}

fn status(pid: u32, field: &str) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.split_once(field)?.1.split_whitespace().next()?.parse().ok()
}

/// Lowers the priority of a process.
pub(crate) fn lower_priority(pid: u32) -> Result<()> {
    for thread in threads(pid)? {
        setpriority_process(Some(thread), 10)?;
    }
    Ok(())
}

fn threads(pid: u32) -> Result<Vec<Pid>> {
    let thread = |entry: Result<fs::DirEntry>| {
        let id = entry?.file_name().to_str().and_then(|id| id.parse().ok());
        id.and_then(Pid::from_raw).ok_or_else(|| Error::other("invalid thread id"))
    };
    fs::read_dir(format!("/proc/{pid}/task"))?.map(thread).collect()
}

fn cpu_set(core: Option<usize>) -> Result<CpuSet> {
    let Some(core) = core.filter(|_| cores() > 1) else { return Ok(sched_getaffinity(None)?) };
    let mut set = CpuSet::new();
    set.set(core);
    Ok(set)
}

/// Time of all cores, in ticks of the kernel.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Ticks {
    /// The time in which this virtual machine had work, but its host ran something else.
    stolen: u64,
    total: u64,
}

impl Ticks {
    /// Returns the ticks since the machine has started.
    pub(crate) fn now() -> Self {
        // The line begins: cpu user nice system idle iowait irq softirq steal
        let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
        let fields = stat.split_whitespace().skip(1).take(8);
        let ticks: Vec<u64> = fields.filter_map(|field| field.parse().ok()).collect();
        Self { stolen: ticks.get(7).copied().unwrap_or(0), total: ticks.iter().sum() }
    }

    pub(crate) fn elapsed(self) -> Self {
        let now = Self::now();
        Self {
            stolen: now.stolen.saturating_sub(self.stolen),
            total: now.total.saturating_sub(self.total),
        }
    }

    pub(crate) fn steal_percent(self) -> f64 {
        100.0 * float(self.stolen) / float(self.total.max(1))
    }
}

impl Sum for Ticks {
    fn sum<I: Iterator<Item = Self>>(ticks: I) -> Self {
        let add = |a: Self, b: Self| Self { stolen: a.stolen + b.stolen, total: a.total + b.total };
        ticks.fold(Self::default(), add)
    }
}

/// Describes processor and kernel in one line.
pub(crate) fn description() -> String {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let processors = read("/proc/cpuinfo");
    let model = processors.lines().find_map(|line| line.strip_prefix("model name"));
    let model = model.map_or("unknown processor", |rest| rest.trim_start_matches([' ', '\t', ':']));
    let kernel = read("/proc/sys/kernel/osrelease");
    format!("{model}, {} cores, Linux {}", cores(), kernel.trim())
}

fn duration(time: Timespec) -> Duration {
    Duration::try_from(time).expect("the clock is negative")
}
