//! The ways to handle an event once: with the attribute, with the guard, and by hand.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::future::BoxFuture;
use lock_runtime::{LockError, LockManager, postgres, redis_lock};
use redis::aio::MultiplexedConnection;
use redis::{Script, Value};
use tokio::sync::Mutex;
use tokio_postgres::{Client, NoTls, Statement};

use crate::contenders::{BY_HAND, Contender, OURS, connect_raw, token};

/// Handles events. Every contender pays for one boxed future.
pub(super) trait Handler: Send + Sync {
    /// Handles an event for one of the tasks, and returns whether the work has run.
    fn handle<'a>(&'a self, task: usize, id: &'a str) -> BoxFuture<'a, Result<bool>>;
}

/// Returns the contenders of a store, with their names.
pub(super) async fn connect(
    url: &str,
    tasks: usize,
) -> Result<Vec<(&'static str, Arc<dyn Handler>)>> {
    let locks = LockManager::builder().key_prefix("lock:").connect(url).await?;
    locks.install();
    if url.starts_with("postgres") {
        let mut connections = Vec::new();
        for _ in 0..tasks {
            connections.push(Mutex::new(Connection::open(url).await?));
        }
        let connections = Arc::<[_]>::from(connections);
        return Ok(vec![
            (OURS, Arc::new(MarkDone(Arc::clone(&connections)))),
            (BY_HAND, Arc::new(OnConflict(connections))),
        ]);
    }
    let (begin, end) = (Script::new(BEGIN), Script::new(END));
    Ok(vec![
        (OURS, Arc::new(Once)),
        ("redis_lock with replay", Arc::new(Replay)),
        (Contender::Guard.name(), Arc::new(Guard(locks))),
        (BY_HAND, Arc::new(Scripts { connection: connect_raw(url).await?, begin, end })),
    ])
}

fn receipt(id: &str) -> String {
    format!("the receipt for {id}")
}

struct Once;

impl Handler for Once {
    fn handle<'a>(&'a self, _: usize, id: &'a str) -> BoxFuture<'a, Result<bool>> {
        #[redis_lock(key = "event:<id>", ttl = "30s", wait = "5s", once = "1h", done = Ok(None), on_cancel = "stop")]
        async fn once(id: &str) -> Result<Option<String>, LockError> {
            Ok(Some(receipt(id)))
        }
        Box::pin(async { Ok(once(id).await?.is_some()) })
    }
}

struct Replay;

impl Handler for Replay {
    fn handle<'a>(&'a self, _: usize, id: &'a str) -> BoxFuture<'a, Result<bool>> {
        #[redis_lock(
            key = "charge:<id>",
            ttl = "30s",
            wait = "5s",
            once = "1h",
            replay,
            on_cancel = "stop"
        )]
        async fn replay(id: &str, has_worked: &AtomicBool) -> Result<String, LockError> {
            has_worked.store(true, Ordering::Relaxed);
            Ok(receipt(id))
        }
        Box::pin(async {
            let has_worked = AtomicBool::new(false);
            replay(id, &has_worked).await?;
            Ok(has_worked.into_inner())
        })
    }
}

struct Guard(LockManager);

impl Handler for Guard {
    fn handle<'a>(&'a self, _: usize, id: &'a str) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let request =
                self.0.lock(lock_runtime::key!("guarded:<id>")).wait(Duration::from_secs(5));
            let guard = match request.once(Duration::from_hours(1)).await {
                Err(error) if error.is_done() => return Ok(false),
                granted => granted?,
            };
            guard.run(async { receipt(id) }).await?;
            guard.mark_done();
            guard.release().await?;
            Ok(true)
        })
    }
}

/// Returns the record, or 1 if it has taken the lock, or 0 if that is busy.
const BEGIN: &str = "return redis.call('GET', KEYS[2]) \
    or (redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', 30000) and 1 or 0)";
const END: &str = "redis.call('SET', KEYS[2], ARGV[2], 'PX', 3600000) \
    if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('DEL', KEYS[1]) end";

struct Scripts {
    connection: MultiplexedConnection,
    begin: Script,
    end: Script,
}

impl Handler for Scripts {
    fn handle<'a>(&'a self, _: usize, id: &'a str) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let (mut connection, token) = (self.connection.clone(), token()?);
            let keys = [format!("by-hand:{id}"), format!("by-hand:done:{id}")];
            match self.begin.key(&keys).arg(&token).invoke_async(&mut connection).await? {
                Value::BulkString(_) => return Ok(false),
                Value::Int(1) => {}
                _ => bail!("the lock is busy"),
            }
            let () = self
                .end
                .key(&keys)
                .arg(&token)
                .arg(receipt(id))
                .invoke_async(&mut connection)
                .await?;
            Ok(true)
        })
    }
}

/// The connection of one task to the application's database.
struct Connection {
    client: Client,
    book: Statement,
    remember: Statement,
}

impl Connection {
    async fn open(url: &str) -> Result<Self> {
        let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
        tokio::spawn(connection);
        let tables = "CREATE TABLE IF NOT EXISTS booking (receipt text); \
                      CREATE TABLE IF NOT EXISTS handled (id text PRIMARY KEY)";
        client.batch_execute(tables).await?;
        let book = client.prepare("INSERT INTO booking VALUES ($1)").await?;
        let remember =
            client.prepare("INSERT INTO handled VALUES ($1) ON CONFLICT DO NOTHING").await?;
        Ok(Self { client, book, remember })
    }
}

struct MarkDone(Arc<[Mutex<Connection>]>);

impl Handler for MarkDone {
    fn handle<'a>(&'a self, task: usize, id: &'a str) -> BoxFuture<'a, Result<bool>> {
        #[redis_lock(
            key = "booking:<id>", ttl = "30s", wait = "5s", lease = lease,
            once = "1h", done = Ok(false), on_cancel = "stop",
        )]
        async fn book(connection: &mut Connection, id: &str) -> Result<bool> {
            let transaction = connection.client.transaction().await?;
            postgres::mark_done(&transaction, &lease).await?;
            transaction.execute(&connection.book, &[&receipt(id)]).await?;
            transaction.commit().await?;
            Ok(true)
        }
        Box::pin(async move { book(&mut *self.0[task].lock().await, id).await })
    }
}

struct OnConflict(Arc<[Mutex<Connection>]>);

impl Handler for OnConflict {
    fn handle<'a>(&'a self, task: usize, id: &'a str) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let Connection { client, book, remember } = &mut *self.0[task].lock().await;
            let transaction = client.transaction().await?;
            let is_first = transaction.execute(&*remember, &[&id]).await? == 1;
            if is_first {
                transaction.execute(&*book, &[&receipt(id)]).await?;
            }
            transaction.commit().await?;
            Ok(is_first)
        })
    }
}
