//! Sends commands that write, and `WAIT` behind them if replicas have to acknowledge.
//!
//! `WAIT` blocks its connection until the replicas have all earlier writes of that connection. With one for each write,
//! a hundred concurrent grants would wait for a hundred round trips to the replicas, one after another. So there are
//! two ways:
//!
//! - If no `WAIT` is pending, a write takes its own along, and is acknowledged in the same round trip.
//! - Otherwise, the write goes alone. Its caller then calls [`Connection::acknowledged`], and shares the next `WAIT`
//!   with all others that arrive in the meantime.

use contract::StoreError;
use contract::internal::{StoreErrorExt as _, lock};
use redis::{Cmd, Value};
use tokio::sync::oneshot;
use transport::{Lane, Sent};

use super::connection::Connection;
use super::error::{Reply, unexpected};
use super::replication::{Acknowledgement, Replication, Written};

impl Connection {
    /// Sends a command that may write. If it did, the caller passes the result to [`acknowledged`](Self::acknowledged).
    pub(crate) async fn write(
        &self,
        lane: Lane<'_>,
        command: Cmd,
    ) -> Result<Written<Value>, StoreError> {
        if !self.is_replicated() {
            return Ok(self.request(lane, command).await?.into());
        }
        let Written { at, mut reply, acknowledgement } =
            Box::pin(self.write_all(lane, vec![command])).await?;
        Ok(Written { at, reply: last(&mut reply)?, acknowledgement })
    }

    /// Sends commands together, with a `WAIT` behind them unless one is pending.
    pub(super) async fn write_all(
        &self,
        lane: Lane<'_>,
        mut commands: Vec<Cmd>,
    ) -> Result<Written<Vec<Reply>>, StoreError> {
        let replication @ Replication { replicas: wanted, .. } = self.replication();
        let reserved = self.reserve_wait();
        let has_wait = reserved.is_some();
        commands.extend(has_wait.then(|| replication.command()));
        let Sent { at, mut reply } = self.request_all(lane, commands, reserved).await?;
        let acknowledgement =
            has_wait.then(|| Acknowledgement { wanted, reply: Some(last(&mut reply)) });
        Ok(Written { at, reply, acknowledgement })
    }

    /// Waits until replicas have acknowledged every write that had its reply on this connection before
    /// this call, unless the write in question has its `own` acknowledgement.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: a task of its own sends `WAIT`, and ends when no call is left.
    pub(crate) async fn acknowledged(&self, own: Option<Acknowledgement>) -> Acknowledgement {
        if let Some(own) = own {
            return own;
        }
        let replication @ Replication { replicas: wanted, .. } = self.replication();
        if replication.is_asynchronous() {
            return Acknowledgement { wanted, reply: None };
        }
        let (sender, acknowledgement) = oneshot::channel();
        {
            let mut unacknowledged = lock(&self.state().unacknowledged);
            unacknowledged.waiting.push(sender);
            if !std::mem::replace(&mut unacknowledged.is_waiting, true) {
                tokio::spawn(self.clone().acknowledge());
            }
        }
        let lost = |_| Acknowledgement { wanted, reply: Some(Err(StoreError::no_reply())) };
        acknowledgement.await.unwrap_or_else(lost)
    }

    /// Sends `WAIT` for all calls that are waiting, until there are none.
    async fn acknowledge(self) {
        let replication @ Replication { replicas: wanted, .. } = self.replication();
        loop {
            let waiting = {
                let mut unacknowledged = lock(&self.state().unacknowledged);
                if unacknowledged.waiting.is_empty() {
                    unacknowledged.is_waiting = false;
                    return;
                }
                // Taken before `WAIT` is sent. A call that arrives later may have a write that it does not cover.
                std::mem::take(&mut unacknowledged.waiting)
            };
            // In the lane of renewals, because renewals share this `WAIT`, and must not queue behind acquires.
            let reply =
                self.request(Lane::Renewal, replication.command()).await.map(|sent| sent.reply);
            for sender in waiting {
                // An error means that the caller has gone.
                let _ = sender.send(Acknowledgement { wanted, reply: Some(reply.clone()) });
            }
        }
    }
}

fn last(replies: &mut Vec<Reply>) -> Reply {
    replies.pop().unwrap_or_else(|| Err(unexpected(&Value::Nil)))
}
