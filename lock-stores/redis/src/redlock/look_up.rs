//! Look-ups of locks and their holders. No single server knows the truth, so each asks all of them, and returns as soon
//! as the replies decide the question.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use contract::{Holder, Key, StoreError};
use transport::current_runtime;

use super::node::{Node, Nodes};
use super::replies::Replies;
use crate::inspect::Content;

/// Returns the locks whose keys begin with `prefix`. Any majority knows each lock that is held.
pub(super) async fn keys(nodes: &Nodes, prefix: &str) -> Result<Vec<Key>, StoreError> {
    let keys = query(nodes, |node| node.keys(prefix.to_owned()), |_| true).await?;
    let keys: BTreeSet<_> = keys.into_iter().flatten().collect();
    Ok(keys.into_iter().collect())
}

/// Returns the holder on a majority of the servers. Servers without a reply count for the token with the most votes,
/// because it may have theirs too, and no other token can win without them.
pub(super) async fn holder(nodes: &Nodes, key: &Key) -> Result<Option<Holder>, StoreError> {
    let look = |node: Arc<Node>| {
        let key = key.clone();
        async move { node.holder(&key).await }
    };
    let quorum = nodes.quorum();
    // Free means that the leading token has no majority, even with all the servers that have not replied.
    let is_free = |replies: &[_]| leading(replies).len() + nodes.len() - replies.len() < quorum;
    let is_decided = |replies: &[_]| leading(replies).len() >= quorum || is_free(replies);
    let replies = query(nodes, look, is_decided).await?;
    // The lock lasts for as long as a majority of its keys does. So take the keys that last longest, as many as make a
    // majority, and report the first of them to expire.
    let mut votes = leading(&replies);
    votes.sort_by_key(|(_, left)| Reverse(left.unwrap_or(Duration::MAX)));
    votes.truncate(quorum);
    let vote = votes.pop().filter(|_| !is_free(&replies));
    Ok(vote.map(|(token, expires_in)| Holder::new(&**token, *expires_in)))
}

/// Returns the votes of the token that has the most.
fn leading(replies: &[Option<Content>]) -> Vec<&Content> {
    let votes = || replies.iter().flatten();
    let by_token = votes().map(|(token, _)| votes().filter(|(other, _)| other == token).collect());
    by_token.max_by_key(Vec::len).unwrap_or_default()
}

/// Sends a request to all servers, and returns the replies of at least a majority, as soon as they suffice.
async fn query<T, F>(
    nodes: &Nodes,
    request: impl Fn(Arc<Node>) -> F,
    suffice: impl Fn(&[T]) -> bool,
) -> Result<Vec<T>, StoreError>
where
    T: Send + 'static,
    F: Future<Output = Result<T, StoreError>> + Send + 'static,
{
    current_runtime()?;
    let mut running = Replies::to(nodes, |_, node| request(node));
    let mut replies = Vec::new();
    let mut causes = Vec::new();
    while (replies.len() < nodes.quorum() || !suffice(&replies))
        && let Some((index, reply)) = running.next().await
    {
        match reply {
            Ok(reply) => replies.push(reply),
            Err(error) => causes.push((index, error)),
        }
    }
    if replies.len() < nodes.quorum() {
        let done = format!("{} of {} servers replied", replies.len(), nodes.len());
        return Err(nodes.too_few(done, &causes));
    }
    Ok(replies)
}
