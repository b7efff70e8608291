//! Keys that are not valid or not practical as paths.

use futures_util::future::try_join_all;

use super::server::{Server, on_both};

on_both!(takes_any_character, takes_and_lists_many_of_the_longest_keys);

async fn takes_any_character(server: &Server) {
    let locks = server.connect().await;
    for key in ["🍺", "\u{20bb7}", "\u{fffd}", "\u{f8ff}", "\0", "..", "a/../b", "%F0", "中文"]
    {
        let guard = locks.lock(key).await.unwrap();
        let listed = locks.list("").await.unwrap();
        assert_eq!(listed.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>(), [key]);
        guard.release().await.unwrap();
    }
}

async fn takes_and_lists_many_of_the_longest_keys(server: &Server) {
    let locks = server.connect_patiently().await;
    let take = |number| locks.lock(format!("{number:/<4096}")).into_future();
    let guards = try_join_all((0..350).map(take)).await.unwrap(); // over 4 MiB
    assert_eq!(locks.list("").await.unwrap().len(), guards.len());
}
