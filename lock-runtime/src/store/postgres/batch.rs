//! [`Batcher`]: makes one statement of many acquires, or of many releases. The two never share a transaction, because
//! only a grant has to wait for the disk.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio_postgres::Row;
use tokio_postgres::types::Type;

use super::error::Failure;
use super::schema::Dialect;
use super::session::Session;
use super::statement::{Statement, millis, read};
use crate::key::Key;
use crate::store::remote::sender::Transport;
use crate::store::{Release, Standing};
use crate::token::Token;

/// How many requests travel together if each needs a statement of its own. All have to fit into one timeout.
const PIPELINE: usize = 16;
/// The most fenced requests in a batch. The batches of all clients that share a fence slot commit one after another.
const MAX_FENCED: usize = 32;

pub(super) enum Request {
    Acquire(Acquire, Manner),
    Release(Release, Manner),
    Other(Statement),
}

/// A request for a lock.
#[derive(Clone)]
pub(super) struct Acquire {
    pub(super) key: Key,
    pub(super) token: Token,
    pub(super) ttl: Duration,
    pub(super) is_fenced: bool,
    /// The poll interval, if it may join the queue.
    pub(super) interval: Option<Duration>,
    /// The channel of the manager.
    pub(super) inbox: Arc<str>,
}

/// How a request behaves towards the others in its batch.
#[derive(Clone, Copy)]
pub(super) struct Manner {
    /// Whether it may delay them for a moment if its row is locked.
    pub(super) may_wait: bool,
    /// The size of the largest batch that it joins.
    pub(super) max_batch: usize,
    /// Repetitions travel apart from first tries, whose grants would send them back again.
    pub(super) is_repeated: bool,
}

/// The rows that concern one request.
pub(super) type Reply = Result<Vec<Row>, Failure>;

pub(super) struct Batcher {
    pub(super) session: Arc<Session>,
    pub(super) dialect: &'static Dialect,
}

impl Transport for Batcher {
    type Request = Request;
    type Reply = Reply;

    const BATCH: usize = 256;
    /// The server executes one statement at a time, so the next batch may as well grow meanwhile.
    const IN_FLIGHT: usize = 1;

    fn joins(&self, batch: &[Request], next: &Request) -> bool {
        let is_fenced = |request: &&Request| {
            matches!(request, Request::Acquire(Acquire { is_fenced: true, .. }, _))
        };
        if is_fenced(&next) && batch.iter().filter(is_fenced).count() == MAX_FENCED {
            return false;
        }
        match (batch.first(), next) {
            (Some(Request::Acquire(_, first)), Request::Acquire(_, next))
            | (Some(Request::Release(_, first)), Request::Release(_, next)) => {
                let most = if self.dialect.has_batches { next.max_batch } else { PIPELINE };
                (first.max_batch, first.is_repeated) == (next.max_batch, next.is_repeated)
                    && batch.len() < most
            }
            (Some(Request::Other(_)), Request::Other(next)) => {
                !next.is_large && batch.len() < PIPELINE
            }
            _ => false,
        }
    }

    async fn send(&self, batch: Vec<Request>) -> Vec<Reply> {
        let (mut acquires, mut releases, mut others) = (Vec::new(), Vec::new(), Vec::new());
        for request in batch {
            match request {
                Request::Acquire(acquire, manner) => acquires.push((acquire, manner)),
                Request::Release(release, manner) => releases.push((release, manner)),
                Request::Other(statement) => others.push(statement),
            }
        }
        if self.dialect.has_batches && acquires.len() > 1 {
            let reply = self.session.execute(&self.acquire(&acquires)).await;
            return distribute(reply, acquires.iter().map(|(acquire, _)| &acquire.token));
        }
        if self.dialect.has_batches && releases.len() > 1 {
            let reply = self.session.execute(&self.release(&releases)).await;
            return distribute(reply, releases.iter().map(|(release, _)| &release.token));
        }
        others.extend(acquires.chunks(1).map(|acquire| self.acquire(acquire)));
        others.extend(releases.chunks(1).map(|release| self.release(release)));
        join_all(others.iter().map(|statement| self.session.execute(statement))).await
    }

    fn stalled(&self) {
        self.session.give_up();
    }
}

impl Batcher {
    fn acquire(&self, batch: &[(Acquire, Manner)]) -> Statement {
        let each = || batch.iter().map(|(acquire, _)| acquire);
        Statement::for_keys(self.dialect.acquire, each().map(|acquire| acquire.key.as_str()))
            .bind_all(Type::TEXT_ARRAY, each().map(|acquire| acquire.token.to_string()))
            .bind_all(Type::BOOL_ARRAY, batch.iter().map(|(_, manner)| manner.may_wait))
            .bind_all(Type::INT8_ARRAY, each().map(|acquire| millis(acquire.ttl)))
            .bind_all(Type::BOOL_ARRAY, each().map(|acquire| acquire.is_fenced))
            .bind_all(Type::INT8_ARRAY, each().map(|acquire| acquire.interval.map(millis)))
            .bind_text(each().next().map_or("", |acquire| &acquire.inbox))
    }

    fn release(&self, batch: &[(Release, Manner)]) -> Statement {
        let each = || batch.iter().map(|(release, _)| release);
        Statement::for_keys(self.dialect.release, each().map(|release| release.key.as_str()))
            .bind_all(Type::TEXT_ARRAY, each().map(|release| release.token.to_string()))
            .bind_all(Type::BOOL_ARRAY, batch.iter().map(|(_, manner)| manner.may_wait))
            .bind_all(Type::INT8_ARRAY, each().map(|release| release.keep().map(millis)))
            .bind_all(Type::BOOL_ARRAY, each().map(|release| release.standing == Standing::Revoked))
    }
}

/// Gives each request the row with its token.
pub(super) fn distribute<'a>(reply: Reply, tokens: impl Iterator<Item = &'a Token>) -> Vec<Reply> {
    match reply {
        Ok(rows) => {
            let claimant = |row| Some((read::<&str>(row, "claimant").ok()?.as_bytes(), row));
            let rows: HashMap<_, _> = rows.iter().rev().filter_map(claimant).collect();
            let own = |token: &Token| rows.get(token.as_bytes()).copied().cloned();
            tokens.map(|token| Ok(own(token).into_iter().collect())).collect()
        }
        Err(failure) => tokens.map(|_| Err(failure.clone())).collect(),
    }
}
