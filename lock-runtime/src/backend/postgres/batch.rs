//! [`Batcher`]: makes one statement of the calls of each kind that arrive together. Acquires and releases never share
//! a batch, because only a grant has to wait for the disk.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures_util::future::join_all;
use tokio_postgres::Row;

use super::call::{self, Acquire, Call, Manner};
use super::error::Failure;
use super::schema::Dialect;
use super::session::Session;
use super::statement::{Statement, read};
use crate::backend::remote::sender::Transport;
use crate::key::Key;

/// How many requests travel together if each needs a statement of its own. All have to fit into one timeout.
const PIPELINE: usize = 16;
/// The most fenced requests in a batch. The batches of all clients that share a fence slot commit one after another.
const MAX_FENCED: usize = 32;
/// The most waiters for one key in a batch. Its holders cannot renew or release until the batch ends.
const MAX_WAITERS: usize = 32;

pub(super) enum Request {
    Call(Call, Manner),
    Other(Statement),
}

impl Request {
    /// The key whose queue it may join.
    fn awaited(&self) -> Option<&Key> {
        match self {
            Self::Call(Call::Acquire(Acquire { key, interval: Some(_), .. }), _) => Some(key),
            _ => None,
        }
    }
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
            matches!(request, Request::Call(Call::Acquire(Acquire { is_fenced: true, .. }), _))
        };
        if is_fenced(&next) && batch.iter().filter(is_fenced).count() == MAX_FENCED {
            return false;
        }
        if let key @ Some(_) = next.awaited()
            && batch.iter().filter(|other| other.awaited() == key).count() == MAX_WAITERS
        {
            return false;
        }
        match (batch.first(), next) {
            (Some(Request::Call(first_call, first)), Request::Call(call, next)) => {
                let most = if self.dialect.has_batches { next.max_batch } else { PIPELINE };
                (first.max_batch, first.is_repeated) == (next.max_batch, next.is_repeated)
                    && first_call.releases() == call.releases()
                    && batch.len() < most
            }
            (Some(Request::Other(_)), Request::Other(next)) => {
                !next.is_large && batch.len() < PIPELINE
            }
            _ => false,
        }
    }

    async fn send(&self, batch: Vec<Request>) -> Vec<Reply> {
        let (mut calls, mut others) = (Vec::new(), Vec::new());
        for request in batch {
            match request {
                Request::Call(call, manner) => calls.push((call, manner)),
                Request::Other(statement) => others.push(statement),
            }
        }
        if self.dialect.has_batches && calls.len() > 1 {
            return self.send_by_kind(&calls).await;
        }
        others.extend(
            calls.iter().map(|one| call::statement(one.0.sql(self.dialect), [one].into_iter())),
        );
        join_all(others.iter().map(|statement| self.session.execute(statement))).await
    }

    fn stalled(&self) {
        self.session.give_up();
    }
}

impl Batcher {
    /// Sends a statement for each kind at once. With a batch for each, calls whose kinds alternate would commit one
    /// by one.
    async fn send_by_kind(&self, calls: &[(Call, Manner)]) -> Vec<Reply> {
        let mut kinds = BTreeMap::<_, Vec<_>>::new();
        for (index, one) in calls.iter().enumerate() {
            kinds.entry(one.0.sql(self.dialect)).or_default().push((index, one));
        }
        let mut statements = Vec::new();
        for (sql, calls) in &kinds {
            let mut statement = call::statement(sql, calls.iter().map(|(_, one)| *one));
            statement.is_large |= kinds.len() > 1; // it may begin at the end of a packet
            statements.push(statement);
        }
        let executed =
            join_all(statements.iter().map(|statement| self.session.execute(statement))).await;
        let mut replies = vec![Ok(Vec::new()); calls.len()];
        for (calls, reply) in kinds.values().zip(executed) {
            let claimants = calls.iter().map(|(_, (call, _))| call.claimant());
            for ((index, _), reply) in calls.iter().zip(distribute(reply, claimants)) {
                replies[*index] = reply;
            }
        }
        replies
    }
}

/// Gives each request the row with its claimant.
pub(super) fn distribute<'a>(
    reply: Reply,
    claimants: impl Iterator<Item = &'a [u8]>,
) -> Vec<Reply> {
    match reply {
        Ok(rows) => {
            let claimant = |row| Some((read::<&str>(row, "claimant").ok()?.as_bytes(), row));
            let rows: HashMap<_, _> = rows.iter().rev().filter_map(claimant).collect();
            claimants.map(|own| Ok(rows.get(own).copied().cloned().into_iter().collect())).collect()
        }
        Err(failure) => claimants.map(|_| Err(failure.clone())).collect(),
    }
}
