//! `lockctl run` as a job of an interactive shell.

#[path = "support/choices.rs"]
mod choices;

use std::fs::{self, File};
use std::io::Write as _;

use choices::with_choices;
use harness::{Child, PATIENCE, Server, eventually};
use tempfile::TempDir;

const CTRL_C: &str = "\x03";
const CTRL_Z: &str = "\x1a";

/// Reports each SIGINT and SIGUSR1 with the number of SIGINTs so far, and repeats a line of input after SIGUSR2.
const COMMAND: &str = r#"
ints=0
trap 'ints=$((ints + 1)); echo "interrupted $ints"' INT
trap 'echo "counted $ints"' USR1
trap 'read -r line; echo "read $line"' USR2
echo "started $$ $PPID"
while :; do sleep 0.05; done
"#;

/// An interactive shell on a terminal of its own, and the processes of its job.
struct Terminal {
    screen: Child,
    keyboard: File,
    command: String,
    lockctl: String,
    _folder: TempDir,
}

impl Terminal {
    /// Starts a script under `lockctl run`, in the background. It has to print its id and that of its parent.
    async fn with_background_job(redis: &Server, script: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("command"), script).unwrap();
        let keys = folder.path().join("keys");
        assert!(with_choices("mkfifo").arg(&keys).status().unwrap().success());
        // Opened for reading too, or this would block until the shell has opened its end.
        let mut keyboard = File::options().read(true).write(true).open(keys).unwrap();
        let mut shell = with_choices("env");
        shell.args(["--default-signal", "TERM=dumb", "HISTFILE=", "SHELL=/bin/sh", "sh", "-c"]);
        shell.arg("exec script -qec 'exec bash --norc -i' /dev/null <keys");
        let screen = Child::spawn(shell.current_dir(folder.path()).env("LOCK_URL", redis.url()));
        let lockctl = env!("CARGO_BIN_EXE_lockctl");
        writeln!(keyboard, "{lockctl} run --timeout 10s --key k -- sh command &").unwrap();
        let started = screen.line_matching("started", PATIENCE).await;
        let mut ids = started.rsplit(' ').map(str::to_owned);
        let (lockctl, command) = (ids.next().unwrap(), ids.next().unwrap());
        Self { screen, keyboard, command, lockctl, _folder: folder }
    }

    fn press(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).unwrap();
    }

    async fn bring_to_foreground(&mut self) {
        self.press("fg\n");
        eventually("the job is in the foreground", PATIENCE, async || {
            let stat = stat(&self.lockctl);
            stat[GROUP] == stat[FOREGROUND_GROUP] && stat[STATE] != "T"
        })
        .await;
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // The kernel then kills the command too.
        let _ = with_choices("kill").args(["-KILL", &self.lockctl]).output();
    }
}

const STATE: usize = 0;
const GROUP: usize = 2;
const FOREGROUND_GROUP: usize = 5;

/// Returns the fields of a process' `stat` that follow its name.
fn stat(process: &str) -> Vec<String> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
    stat.rsplit_once(") ").unwrap().1.split(' ').map(str::to_owned).collect()
}

fn send(signal: &str, process: &str) {
    assert!(with_choices("kill").args([signal, process]).status().unwrap().success());
}

/// Otherwise, the command would work on while its lock expires.
#[tokio::test]
async fn suspends_the_command_of_a_job_from_the_background() {
    let redis = Server::start().await;
    let script = "echo started $$ $PPID; exec sleep 600";
    let mut terminal = Terminal::with_background_job(&redis, script).await;
    terminal.bring_to_foreground().await;

    terminal.press(CTRL_Z);

    eventually("both are stopped", PATIENCE, async || {
        [&terminal.lockctl, &terminal.command].iter().all(|process| stat(process)[STATE] == "T")
    })
    .await;
}

#[tokio::test]
async fn lets_a_job_from_the_background_read_the_terminal() {
    let redis = Server::start().await;
    let mut terminal = Terminal::with_background_job(&redis, COMMAND).await;
    terminal.bring_to_foreground().await;

    send("-USR2", &terminal.lockctl);
    terminal.press("an answer\n");

    terminal.screen.line_matching("read an answer", PATIENCE).await;
}

#[tokio::test]
async fn delivers_each_interrupt_once_on_a_terminal() {
    let redis = Server::start().await;
    let mut terminal = Terminal::with_background_job(&redis, COMMAND).await;

    send("-INT", &terminal.lockctl);
    terminal.screen.line_matching("interrupted 1", PATIENCE).await;

    terminal.bring_to_foreground().await;
    terminal.press(CTRL_C);
    terminal.screen.line_matching("interrupted 2", PATIENCE).await;

    // `lockctl` passes this on after any second SIGINT.
    send("-USR1", &terminal.lockctl);
    assert!(terminal.screen.line_matching("counted", PATIENCE).await.ends_with("counted 2"));
}

/// The shell runs its trap only when its child has ended.
#[tokio::test]
async fn signals_the_children_of_a_job_in_the_background() {
    let redis = Server::start().await;
    let script =
        r#"trap 'echo cleaned up; exit' TERM; sh -c "echo started $$ $PPID; exec sleep 600""#;
    let terminal = Terminal::with_background_job(&redis, script).await;

    send("-TERM", &terminal.lockctl);

    terminal.screen.line_matching("cleaned up", PATIENCE).await;
}
