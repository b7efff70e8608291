//! [`Replies`]: the replies of all servers to one request, without a wait for those that are known to be silent.
//!
//! A silent server still gets each request. It may be back, and its reply then ends its silence. But once a majority has
//! replied, the caller goes on without it, as it would without a dead server. Until then, the caller does wait: it could
//! only fail otherwise, and after a pause of the whole network, all servers count as silent.

use std::sync::Arc;

use contract::StoreError;
use contract::internal::StoreErrorExt as _;

use super::node::{Node, Nodes};
use crate::client::fan_out::FanOut;

/// The outcome of a request, with the number of its server.
type Reply<T> = (usize, Result<T, StoreError>);

/// The requests to all servers.
pub(super) struct Replies<'a, T> {
    nodes: &'a Nodes,
    running: FanOut<Reply<T>>,
    /// The servers whose outcome has not been returned yet.
    missing: Vec<usize>,
    /// How many servers have replied without an error.
    replied: usize,
    /// Whether the missing servers were all found silent, so that they are no longer awaited.
    is_over: bool,
}

impl<'a, T: Send + 'static> Replies<'a, T> {
    /// Prepares a request to each server. The first poll sends them.
    pub(super) fn to<F>(nodes: &'a Nodes, mut request: impl FnMut(usize, Arc<Node>) -> F) -> Self
    where
        F: Future<Output = Result<T, StoreError>> + Send + 'static,
    {
        let running = nodes.fan_out(|index, node| {
            let reply = request(index, Arc::clone(&node));
            async move { node.note_outcome(reply.await) }
        });
        Self { nodes, running, missing: (0..nodes.len()).collect(), replied: 0, is_over: false }
    }

    /// Returns the next outcome, or `None` after the last. A server that is not awaited counts as a timeout.
    pub(super) async fn next(&mut self) -> Option<Reply<T>> {
        if !self.is_over {
            let has_majority = self.replied >= self.nodes.quorum();
            tokio::select! {
                biased;
                reply = self.running.next() => {
                    return reply.inspect(|(index, reply)| {
                        self.missing.retain(|missing| missing != index);
                        self.replied += usize::from(reply.is_ok());
                    });
                }
                () = self.nodes.silent(&self.missing), if has_majority => self.is_over = true,
            }
        }
        self.missing.pop().map(|index| (index, Err(StoreError::no_reply())))
    }

    /// Lets the remaining requests finish in the background.
    pub(super) fn detach(self) {
        self.running.detach();
    }
}
