//! The floor: the two commands that every lock needs, sent by hand.

use std::time::Duration;

use anyhow::{Result, bail};
use redis::aio::MultiplexedConnection;
use redis::{Client, Cmd, IntoConnectionInfo, Value};
use tokio::time::sleep;

use super::lock::{Body, Call, Lock, Settings, token};

const RELEASE: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";

pub(super) struct Raw {
    connection: MultiplexedConnection,
    release: Release,
    settings: Settings,
}

/// How a key is deleted if it still has the token.
enum Release {
    /// The digest of a script.
    Script(String),
    /// The command of Valkey 9.
    Delifeq,
    /// The command of Redis 8.4.
    Delex,
}

impl Raw {
    pub(super) async fn connect(url: &str, settings: Settings) -> Result<Self> {
        Self::new(connect(url).await?, settings).await
    }

    /// Connects with `TCP_NODELAY`, which the redis crate leaves off.
    pub(super) async fn connect_nodelay(url: &str, settings: Settings) -> Result<Self> {
        let info = url.into_connection_info()?;
        let tcp = info.tcp_settings().clone().set_nodelay(true);
        let client = Client::open(info.set_tcp_settings(tcp))?;
        Self::new(client.get_multiplexed_async_connection().await?, settings).await
    }

    /// Connects to a server that compares and deletes without a script.
    pub(super) async fn connect_native(url: &str, settings: Settings) -> Result<Self> {
        let mut connection = connect(url).await?;
        let mut known = redis::cmd("COMMAND");
        known.arg("INFO").arg("DELIFEQ").arg("DELEX");
        let release = match known.query_async::<[Value; 2]>(&mut connection).await? {
            [Value::Nil, Value::Nil] => bail!("the server has neither `DELIFEQ` nor `DELEX`"),
            [Value::Nil, _] => Release::Delex,
            _ => Release::Delifeq,
        };
        Ok(Self { connection, release, settings })
    }

    async fn new(mut connection: MultiplexedConnection, settings: Settings) -> Result<Self> {
        let digest =
            redis::cmd("SCRIPT").arg("LOAD").arg(RELEASE).query_async(&mut connection).await?;
        Ok(Self { connection, release: Release::Script(digest), settings })
    }

    /// Connects to each server of a list of hosts, separated by commas.
    pub(super) async fn connect_all(hosts: &str, settings: Settings) -> Result<Vec<Self>> {
        let mut servers = Vec::new();
        for host in hosts.split(',') {
            servers.push(Self::connect(&format!("redis://{host}"), settings).await?);
        }
        Ok(servers)
    }

    /// Whether the server owns the slot of the key and does not redirect.
    pub(super) async fn owns(&self, key: &str) -> bool {
        let mut exists = redis::cmd("EXISTS");
        exists.arg(key).exec_async(&mut self.connection.clone()).await.is_ok()
    }
}

impl Lock for Raw {
    fn run<'a>(&'a self, key: &'a str, body: Body) -> Call<'a> {
        Box::pin(async move {
            let mut connection = self.connection.clone();
            let token = token()?;
            let mut set = redis::cmd("SET");
            set.arg(key)
                .arg(&token)
                .arg("NX")
                .arg("PX")
                .arg(self.settings.ttl.as_millis().to_string());
            while set.query_async::<Option<String>>(&mut connection).await?.is_none() {
                sleep(self.settings.retry.interval().map_or_else(retry_delay, Ok)?).await;
            }
            body.await;
            let released: u32 =
                self.release.command(key, &token).query_async(&mut connection).await?;
            anyhow::ensure!(released == 1, "the lock was lost");
            Ok(())
        })
    }
}

impl Release {
    fn command(&self, key: &str, token: &str) -> Cmd {
        let mut command = Cmd::new();
        match self {
            Self::Script(digest) => command.arg("EVALSHA").arg(digest).arg(1).arg(key).arg(token),
            Self::Delifeq => command.arg("DELIFEQ").arg(key).arg(token),
            Self::Delex => command.arg("DELEX").arg(key).arg("IFEQ").arg(token),
        };
        command
    }
}

/// Connects with the defaults of the redis crate.
pub(crate) async fn connect(url: &str) -> Result<MultiplexedConnection> {
    Ok(Client::open(url)?.get_multiplexed_async_connection().await?)
}

/// Returns the default delay before the next try for a held lock: 100 ms as in most crates, with jitter so
/// that waiters do not retry in step.
fn retry_delay() -> Result<Duration> {
    Ok(Duration::from_millis(50 + u64::from(getrandom::u32()?) % 100))
}
