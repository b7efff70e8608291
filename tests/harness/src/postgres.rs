//! A PostgreSQL server for one test.

use std::env;
use std::fs;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{Signal, geteuid};
use tempfile::TempDir;

use crate::eventually::SERVER_LIMIT;
use crate::program::find;
use crate::{Child, Clock, Disk, port, program};

/// A standby says "read-only connections".
const READY: &str = "database system is ready to accept";
const INITDB: &[&str] =
    &["--no-sync", "--auth=trust", "--encoding=UTF8", "--locale=C", "--username=postgres"];

/// A running PostgreSQL server with its own folder, stopped and deleted on drop.
#[derive(Debug)]
pub struct Postgres {
    child: Child,
    addr: SocketAddr,
    dir: TempDir,
    settings: Vec<String>,
    clock: Option<Clock>,
    disk: Option<Disk>,
}

impl Postgres {
    /// The setting with which the server waits for the disk, as it does in production.
    pub const FSYNC: &str = "fsync=on";

    /// Creates an empty database and starts its server.
    ///
    /// # Panics
    ///
    /// If PostgreSQL is not installed or does not start.
    pub async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// Starts a server with further settings, such as `max_connections=20`.
    ///
    /// # Panics
    ///
    /// As [`start`](Self::start).
    pub async fn start_with(settings: &[&str]) -> Self {
        let settings = settings.iter().map(|setting| (*setting).to_owned()).collect();
        Self::start_in(new_database().await, settings, None, None).await
    }

    /// Starts a server on this disk, with [`FSYNC`](Self::FSYNC) and further settings. Its standbys have neither the disk
    /// nor `FSYNC`.
    ///
    /// # Panics
    ///
    /// As [`start`](Self::start).
    pub async fn start_on(disk: &Disk, settings: &[&str]) -> Self {
        let settings = settings.iter().map(|setting| (*setting).to_owned()).collect();
        Self::start_in(new_database().await, settings, None, Some(disk.clone())).await
    }

    /// Starts a server that reads this clock.
    ///
    /// # Panics
    ///
    /// As [`start`](Self::start).
    pub async fn start_with_clock(clock: &Clock) -> Self {
        Self::start_in(new_database().await, Vec::new(), Some(clock.clone()), None).await
    }

    /// Starts a standby, which follows this server until it is [promoted](Self::promote).
    ///
    /// # Panics
    ///
    /// As [`start`](Self::start).
    pub async fn start_standby(&self) -> Self {
        // By default, the backup would spread its checkpoint over many seconds, and then wait for the disk.
        let options =
            ["-d", &self.url(), "--write-recovery-conf", "--checkpoint=fast", "--no-sync"];
        Self::start_in(create("pg_basebackup", &options).await, self.settings.clone(), None, None)
            .await
    }

    /// Makes a standby a server of its own.
    ///
    /// # Panics
    ///
    /// If it does not accept writes within two minutes.
    pub async fn promote(&self) {
        let mut promote = command("pg_ctl", self.dir.path());
        let child = Child::spawn(promote.args(["promote", "-w", "-D"]).arg(self.data()));
        let promoted = child.exited(SERVER_LIMIT).await.success();
        assert!(promoted, "cannot promote the standby:\n{}", child.lines().join("\n"));
    }

    async fn start_in(
        dir: TempDir,
        settings: Vec<String>,
        clock: Option<Clock>,
        disk: Option<Disk>,
    ) -> Self {
        let addr = port::free();
        let child = run(dir.path(), addr, &settings, clock.as_ref(), disk.as_ref()).await;
        Self { child, addr, dir, settings, clock, disk }
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Ends the server as a crash does.
    pub fn kill(&self) {
        // The id of a server that has ended may by now belong to a process of another test.
        if self.child.is_running() {
            // A paused server would not act on the signal to quit.
            self.child.resume();
            self.signal_backends("-CONT");
            self.child.quit();
        }
    }

    /// Ends the server with a fast shutdown, as `pg_ctl stop` does, and waits for its end.
    ///
    /// # Panics
    ///
    /// If it is not running, or does not end within two minutes.
    pub async fn shut_down(&self) {
        self.child.send(Signal::INT);
        self.child.exited(SERVER_LIMIT).await;
    }

    /// Starts a server that was [shut down](Self::shut_down) again, as a standby of its successor.
    ///
    /// # Panics
    ///
    /// If it does not start within two minutes.
    pub async fn restart_as_standby_of(&mut self, primary: &Self) {
        fs::write(self.data().join("standby.signal"), []).expect("the folder is writable");
        let follow = format!("primary_conninfo = '{}'\n", primary.url());
        fs::write(self.data().join("postgresql.auto.conf"), follow).expect("the file is writable");
        self.restart().await;
    }

    /// Ends the server as a crash does, if it is running, and starts it again.
    ///
    /// # Panics
    ///
    /// If it does not start within two minutes.
    pub async fn restart(&mut self) {
        self.kill();
        self.child = run(
            self.dir.path(),
            self.addr,
            &self.settings,
            self.clock.as_ref(),
            self.disk.as_ref(),
        )
        .await;
    }

    /// Returns the address that it listens on.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Returns the process, whose output is the log of the server.
    #[must_use]
    pub fn process(&self) -> &Child {
        &self.child
    }

    /// Returns the URL of its only database, for the superuser.
    #[must_use]
    pub fn url(&self) -> String {
        format!("postgres://postgres@{}/postgres", self.addr)
    }

    /// Returns the folder of the server.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Stops the processes with `SIGSTOP`: the server does not reply until [`resume`](Self::resume).
    ///
    /// # Panics
    ///
    /// If the server has ended.
    pub fn pause(&self) {
        self.child.pause();
        assert!(self.signal_backends("-STOP"), "`pkill` has stopped no backend");
    }

    /// Continues the processes.
    ///
    /// # Panics
    ///
    /// If the server has ended.
    pub fn resume(&self) {
        self.child.resume();
        assert!(self.signal_backends("-CONT"), "`pkill` has continued no backend");
    }

    /// Sends a signal to the children of the server, and returns whether it has reached any.
    fn signal_backends(&self, signal: &str) -> bool {
        let pkill =
            program("pkill", "procps").args([signal, "-P", &self.child.id().to_string()]).status();
        pkill.expect("`pkill` is installed").success()
    }
}

/// Starts the server of a folder, and waits until it accepts connections.
async fn run(
    dir: &Path,
    addr: SocketAddr,
    settings: &[String],
    clock: Option<&Clock>,
    disk: Option<&Disk>,
) -> Child {
    let mut postgres = match clock {
        Some(clock) => with_clock(clock, dir),
        None => command("postgres", dir),
    };
    postgres.arg("-D").arg(dir.join("data")).arg("-k").arg(dir);
    postgres.args(["-h", "127.0.0.1", "-p", &addr.port().to_string(), "-F"]);
    for setting in settings {
        postgres.args(["-c", setting]);
    }
    // Shared memory in the folder, so that it is deleted with it.
    postgres.args(["-c", "dynamic_shared_memory_type=mmap"]);
    // A test can compile a locale into the folder, and need not install it.
    postgres.env("LOCPATH", dir);
    // Without a locale, macOS starts a thread to look one up, and PostgreSQL then refuses to run.
    if cfg!(target_os = "macos") {
        postgres.env("LC_ALL", "C");
    }
    if let Some(disk) = disk {
        postgres = disk.command(postgres.args(["-c", Postgres::FSYNC]));
    }
    let child = Child::spawn(&postgres);
    child.line_matching(READY, SERVER_LIMIT).await;
    child
}

/// Returns the command of the server with a clock, which starts to apply after the change of user.
fn with_clock(clock: &Clock, dir: &Path) -> Command {
    give_to_postgres(clock.dir());
    let mut postgres = program("postgres", "postgresql");
    clock.apply_to(&mut postgres);
    let mut env = command("env", dir);
    for (name, value) in postgres.get_envs() {
        let (name, value) = (name.display(), value.unwrap_or_default().display());
        env.arg(format!("{name}={value}"));
    }
    env.arg(postgres.get_program());
    env
}

/// Shuts down cleanly, because a killed server leaves shared memory behind.
impl Drop for Postgres {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns a folder with an empty database in `data`.
///
/// `initdb` takes ten times as long as a copy, and the tests need more than a hundred databases. So the first one is
/// kept beside the test programs, as a template for this build of `initdb`.
async fn new_database() -> TempDir {
    let initdb = find("initdb", "postgresql");
    let initdb = (fs::metadata(&initdb).and_then(|it| it.modified()).ok(), initdb);
    let build = BuildHasherDefault::<DefaultHasher>::default().hash_one((
        initdb,
        INITDB,
        geteuid().as_raw(),
    ));
    let program = env::current_exe().expect("the program has a path");
    let template = program.with_file_name(format!("postgres-template-{build:x}"));
    if template.exists() {
        let dir = new_folder();
        copy_data(&template, dir.path());
        return dir;
    }
    let dir = create("initdb", INITDB).await;
    let copy = TempDir::with_prefix_in("postgres-", template.with_file_name(""))
        .expect("a folder can be created");
    copy_data(dir.path(), copy.path());
    // Renamed, so that no test finds half a template. This fails if another test was faster.
    let _ = fs::rename(copy.path(), template);
    dir
}

/// Returns a folder in which `program` has created a data directory.
async fn create(program: &str, options: &[&str]) -> TempDir {
    let dir = new_folder();
    let mut create = command(program, dir.path());
    let child = Child::spawn(create.args(options).arg("-D").arg(dir.path().join("data")));
    let created = child.exited(SERVER_LIMIT).await.success();
    assert!(created, "cannot create a database:\n{}", child.lines().join("\n"));
    dir
}

fn new_folder() -> TempDir {
    let dir = TempDir::with_prefix("postgres-").expect("a folder can be created");
    give_to_postgres(dir.path());
    dir
}

/// Copies the data directory from one folder to another, with its owner and its permissions.
fn copy_data(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-Rp").arg(from.join("data")).arg(to).status();
    assert!(copied.is_ok_and(|status| status.success()), "cannot copy a database");
}

/// Gives a folder to the user `postgres` if the programs run as that user.
pub(crate) fn give_to_postgres(dir: &Path) {
    if geteuid().is_root() {
        let given = Command::new("chown").arg("-R").arg("postgres").arg(dir).status();
        assert!(given.is_ok_and(|status| status.success()), "there is no user `postgres`");
    }
}

/// Returns a command for a PostgreSQL program in `dir`; as PostgreSQL refuses root, root runs it as
/// the user `postgres`.
pub(crate) fn command(name: &str, dir: &Path) -> Command {
    let program = find(name, if name == "pgbouncer" { name } else { "postgresql" });
    let mut command = if geteuid().is_root() {
        let mut setpriv = Command::new("setpriv");
        setpriv.args(["--reuid=postgres", "--regid=postgres", "--clear-groups", "--"]);
        // The change of user has reset the parent-death signal.
        setpriv.args(["setpriv", "--pdeathsig=QUIT", "--"]).arg(program);
        setpriv
    } else {
        Command::new(program)
    };
    command.current_dir(dir);
    command
}
