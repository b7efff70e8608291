//! Keys whose stored names are long.

use futures_util::future::try_join_all;

use super::server::{Server, on_both};
use crate::support::LONG_TTL;

on_both!(takes_and_lists_many_of_the_longest_keys);

async fn takes_and_lists_many_of_the_longest_keys(server: &Server) {
    let locks = server.connect().await;
    let take = |number| locks.lock(format!("{number:/<4096}")).ttl(LONG_TTL).into_future();
    // More than fit into a default reply of gRPC, or into a session.
    let count = if matches!(server, Server::Etcd(_)) { 350 } else { 40 };
    let guards = try_join_all((0..count).map(take)).await.unwrap();
    assert_eq!(locks.list("").await.unwrap().len(), guards.len());
}
