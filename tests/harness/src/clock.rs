//! A wall clock that a test can set.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

use tempfile::TempDir;

use crate::program;

const SETTING: &str = "ahead";

/// The wall clock of some processes, which jumps when the test sets it.
///
/// Monotonic clocks are unaffected, as when the clock of a machine is set.
#[derive(Debug, Clone)]
pub struct Clock(Arc<TempDir>);

impl Clock {
    /// Returns a clock that shows the real time.
    ///
    /// # Panics
    ///
    /// If `faketime` is not installed.
    #[must_use]
    #[expect(clippy::new_without_default, reason = "it may panic")]
    pub fn new() -> Self {
        LazyLock::force(&LIBRARY);
        let dir = TempDir::with_prefix("clock-").expect("a folder can be created");
        let clock = Self(Arc::new(dir));
        clock.set(0);
        clock
    }

    /// The folder that processes with this clock have to read.
    pub(crate) fn dir(&self) -> &Path {
        self.0.path()
    }

    /// Makes `command` read this clock.
    pub fn apply_to(&self, command: &mut Command) {
        command
            .env("LD_PRELOAD", &*LIBRARY)
            .env("FAKETIME_TIMESTAMP_FILE", self.0.path().join(SETTING))
            .env("FAKETIME_NO_CACHE", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    }

    /// Like [`apply_to`](Self::apply_to), and loads the C library ahead of any other allocator.
    pub(crate) fn apply_with_system_allocator(&self, command: &mut Command) {
        self.apply_to(command);
        command.env("LD_PRELOAD", format!("{} libc.so.6", LIBRARY.display()));
    }

    /// Sets the clock this many seconds ahead of the real time, or behind it if negative.
    ///
    /// # Panics
    ///
    /// If the file cannot be written.
    pub fn set(&self, ahead: i64) {
        static SETTINGS: AtomicU64 = AtomicU64::new(1);
        // Atomically: the processes read the file each time they read the clock.
        let new = self.0.path().join("new");
        fs::write(&new, format!("{ahead:+}")).expect("the folder can be written to");
        // `faketime` ignores a file with the same time of modification, which has a coarse clock.
        let unique = Duration::from_secs(SETTINGS.fetch_add(1, Ordering::Relaxed));
        let file = File::options().write(true).open(&new).expect("the file was written");
        file.set_modified(SystemTime::UNIX_EPOCH + unique).expect("its times can be set");
        fs::rename(new, self.0.path().join(SETTING)).expect("a file can be renamed");
    }
}

/// The library that `faketime` preloads to change the time that a process sees.
static LIBRARY: LazyLock<OsString> = LazyLock::new(|| {
    let mut faketime = program("faketime", "faketime");
    faketime.args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]);
    let run = |_| faketime.output().expect("`faketime` can be run");
    // `faketime` names a semaphore after its process id, and fails if a killed process has left one of that name.
    // Each try gets a new process id.
    let output = (0..10).map(run).find(|output| output.status.success());
    let mut path = output.expect("`faketime` keeps failing; delete /dev/shm/*faketime*").stdout;
    path.truncate(path.trim_ascii_end().len());
    OsString::from_vec(path)
});

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Child, eventually};

    const LIMIT: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn changes_the_time_of_a_running_process() {
        let clock = Clock::new();
        let mut shell = Command::new("bash");
        let print = r#"while printf "%(%s)T\n" -1; do sleep 0.01; done"#;
        shell.args(["-c", print]);
        clock.apply_to(&mut shell);
        let child = Child::spawn(&shell);
        for ahead in [0, 3_600, -7_200] {
            clock.set(ahead);
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
            let expected = i64::try_from(now.as_secs()).unwrap() + ahead;
            let is_near =
                |line: &String| line.parse().is_ok_and(|shown: i64| shown.abs_diff(expected) < 60);
            eventually("it shows the time", LIMIT, async || {
                child.lines().last().is_some_and(is_near)
            })
            .await;
        }
    }
}
