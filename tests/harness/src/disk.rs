//! A disk that a test can slow down.

use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;

use crate::c_program;
use crate::spawn::wrap;

const SOURCE: &str = include_str!("disk.c");
const SETTING: &str = "delay";

/// The disk of some servers, whose flushes take as long as the test says. Its clones are the same disk.
///
/// A server on a slow disk still accepts connections, and only its writes are late. (Redis has one thread, so everything
/// waits while it flushes.) The flushes never reach the machine's disk, which would add a delay of its own when it is
/// busy. It needs Linux 5.19 and a C compiler.
#[derive(Debug, Clone)]
pub struct Disk(Arc<TempDir>);

impl Disk {
    /// Returns a disk without a delay.
    ///
    /// # Panics
    ///
    /// If no folder can be created.
    #[must_use]
    #[expect(clippy::new_without_default, reason = "it may panic")]
    pub fn new() -> Self {
        Self(Arc::new(TempDir::with_prefix("disk-").expect("a folder can be created")))
    }

    /// Sets how long each flush takes, including those under way. [`Duration::ZERO`] ends the delay.
    ///
    /// # Panics
    ///
    /// If the file cannot be written.
    pub fn delay_flushes(&self, delay: Duration) {
        // Atomically, because an empty file would end the flushes that are under way.
        let new = self.0.path().join("new");
        fs::write(&new, delay.as_millis().to_string()).expect("the folder is writable");
        fs::rename(new, self.0.path().join(SETTING)).expect("a file can be renamed");
    }

    /// Returns a command that runs `command` on this disk.
    pub(crate) fn command(&self, command: &Command) -> Command {
        let setting = self.0.path().join(SETTING);
        wrap(&c_program(SOURCE), &[&setting.to_string_lossy()], command)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::slice;

    use tokio::time::timeout;

    use super::*;
    use crate::eventually::SERVER_LIMIT;
    use crate::{Child, Etcd, Postgres, Server, ZooKeeper, program};

    async fn assert_waits_for(disk: &Disk, write: impl Future<Output = bool>) {
        disk.delay_flushes(Duration::from_secs(3_600));
        let mut write = pin!(write);
        let early = timeout(Duration::from_secs(1), &mut write).await;
        assert!(early.is_err(), "the write has not waited for the disk");
        disk.delay_flushes(Duration::ZERO);
        assert!(write.await, "the write has failed");
    }

    #[tokio::test]
    async fn delays_a_write_to_redis() {
        let disk = Disk::new();
        let server = Server::builder().disk(&disk).start().await;
        assert_waits_for(&disk, async { server.try_query::<()>("SET k 1").await.is_ok() }).await;
    }

    #[tokio::test]
    async fn delays_a_write_to_postgres() {
        let disk = Disk::new();
        let server = Postgres::start_on(&disk, &[]).await;
        let mut psql = program("psql", "postgresql");
        psql.args([&server.url(), "-c", "CREATE TABLE t ()"]);
        let write = async { Child::spawn(&psql).exited(SERVER_LIMIT).await.success() };
        assert_waits_for(&disk, write).await;
    }

    #[tokio::test]
    async fn delays_a_write_to_etcd() {
        let disk = Disk::new();
        let etcd = Etcd::start_on(&vec![disk.clone(); 3], &[Etcd::DEFAULT_BCRYPT_COST]).await;
        assert_waits_for(&disk, Etcd::accepts_a_write(etcd.addr(0))).await;
    }

    #[tokio::test]
    async fn delays_a_write_to_zookeeper() {
        let disk = Disk::new();
        let server = ZooKeeper::start_on(slice::from_ref(&disk), "").await;
        assert_waits_for(&disk, ZooKeeper::accepts_a_session(server.addr(0))).await;
    }
}
