//! [`Connection`]: the requests to a database, and their repetition while another transaction is in the way.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tokio_postgres::Row;

use super::batch::{Batcher, Reply, Request};
use super::call::{Call, Manner};
use super::error::Failure;
use super::schema::{CURRENT, Database, Dialect};
use super::session::Session;
use super::statement::{Statement, only_row, read, unexpected};
use crate::backend::remote::sender::{Lane, Sender, Sent, Transport as _};
use crate::clock::now;
use crate::store::StoreError;

/// By how much the delay grows from one repetition to the next.
const BACKOFF: Duration = Duration::from_millis(5);
/// Into how many parts a batch is split that has failed as a whole.
const SPLIT: usize = 16;

/// A connection that has passed its handshake.
#[derive(Debug, Clone)]
pub(super) struct Connection {
    session: Arc<Session>,
    sender: Arc<Sender<Batcher>>,
    pub(super) dialect: &'static Dialect,
    pub(super) timeout: Duration,
    retry_at: Option<Instant>,
}

impl Connection {
    pub(super) fn new(session: Session, database: &Database, timeout: Duration) -> Self {
        let Database { dialect, retry_at, .. } = *database;
        let session = Arc::new(session);
        let sender = Sender::new(Batcher { session: Arc::clone(&session), dialect }, timeout);
        Self { session, sender: Arc::new(sender), dialect, timeout, retry_at }
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.session.is_healthy() && !self.sender.is_stalled()
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.session, &other.session)
    }

    /// Returns whether the schema has groups and records. Its owner may have upgraded it since the handshake.
    pub(super) async fn has_current_schema(&self) -> Result<bool, StoreError> {
        if self.dialect.version == CURRENT {
            return Ok(true);
        }
        let rows = self.query(Lane::Other, Statement::new("SELECT lock_runtime.version()")).await?;
        let is_upgraded = read::<i32>(only_row(&rows)?, "version")? >= CURRENT;
        if is_upgraded {
            self.session.retire();
        }
        Ok(is_upgraded)
    }

    pub(super) async fn require_current_schema(&self) -> Result<(), StoreError> {
        if self.has_current_schema().await? {
            return Ok(());
        }
        if self.retry_at.is_some_and(|at| at <= now()) {
            self.session.retire(); // the next handshake migrates
        }
        let what = format!(
            "`once`, `permits` and `shared` need version {CURRENT} of the schema `lock_runtime`; connect once as \
             its owner, or run the SQL of `postgres::SCHEMA` as that owner"
        );
        Err(StoreError::refused(what))
    }

    /// Executes a statement in a transaction of its own.
    pub(super) async fn query(&self, lane: Lane<'_>, statement: Statement) -> Reply {
        self.sender.send(lane, Request::Other(statement)).await.map_err(StoreError::from)?.reply
    }

    /// Sends a call, and returns its row. While the outcome is `locked`, it is repeated for up to a
    /// timeout. A batch that one request has made fail is split until that request is alone.
    pub(super) async fn call(
        &self,
        lane: Lane<'_>,
        may_share: bool,
        call: Call,
    ) -> Result<Sent<Row>, Failure> {
        let mut max_batch = if may_share { Batcher::BATCH } else { 1 };
        let (mut tries, mut first_reply) = (1_u32, None);
        loop {
            // A wait in the server is fair, but delays the batch, so it becomes ever rarer.
            let manner =
                Manner { may_wait: tries.is_power_of_two(), max_batch, is_repeated: tries > 1 };
            let Sent { at, reply } = self
                .sender
                .send(lane, Request::Call(call.clone(), manner))
                .await
                .map_err(StoreError::from)?;
            let has_time = first_reply.is_none_or(|first| now() - first < self.timeout);
            match reply {
                Ok(mut rows) => {
                    let row = rows.pop().ok_or_else(|| unexpected("no row"))?;
                    if read::<&str>(&row, "outcome")? != "locked" || !has_time {
                        return Ok(Sent { at, reply: row });
                    }
                }
                Err(Failure::Conflict | Failure::InvalidKey(_)) if max_batch > 1 => {
                    max_batch = max_batch.div_ceil(SPLIT);
                    continue;
                }
                Err(Failure::Conflict) if has_time => {}
                Err(failure) => return Err(failure),
            }
            first_reply.get_or_insert_with(now);
            if tries > 1 {
                sleep(BACKOFF * (tries - 1)).await;
            }
            tries += 1;
        }
    }
}
