//! Tests that call a custom store without a manager in between.

use std::future::pending;
use std::sync::Arc;

use lock_runtime::Token;
use lock_runtime::store::{Acquired, Claim, Store};
use tokio::time::Instant;

use crate::fixture::random_prefix;
use crate::steps::{SOON, builder, ms};

/// The arguments of `suite!` select the tests. With a wrong one, something that the store offers would go untested.
#[expect(clippy::fn_params_excessive_bools, reason = "only the macro calls it")]
pub async fn offers_what_is_declared<S: Store>(
    create: impl AsyncFn() -> S,
    queue: bool,
    records: bool,
    groups: bool,
    values: bool,
) {
    let store = create().await;
    assert_eq!(store.has_queue(), queue, "`has_queue` differs from `queue` in `suite!`");
    assert_eq!(store.has_records(), records, "`has_records` differs from `records` in `suite!`");
    assert_eq!(store.has_groups(), groups, "`has_groups` differs from `groups` in `suite!`");
    assert_eq!(store.has_values(), values, "`has_values` differs from `values` in `suite!`");
}

/// A client takes a lock and disappears. A manager cannot play that part, because it releases the locks that it loses.
pub async fn frees_the_lock_of_a_dead_client<S: Store>(create: impl AsyncFn() -> S) {
    let (key, ttl) = (format!("{}dead", random_prefix()), ms(1_000));
    let others = builder().connect_store(create().await).await.unwrap();
    let store = create().await;
    store.verify().await.unwrap();
    let claim =
        Claim::new((&*key).into(), Token::random().unwrap(), ttl, Some(Instant::now().into_std()));
    let background = async {
        store.start(Arc::new(|| {})).await;
        pending().await
    };
    let acquired = tokio::select! {
        biased;
        never = background => never,
        acquired = store.acquire(&claim) => acquired.unwrap(),
    };
    let Acquired::Granted { sent, .. } = acquired else { panic!("a free lock: {acquired:?}") };
    let sent = Instant::from_std(sent);
    drop(store);

    let next = others.lock(&key).wait(SOON).await.expect("the lock does not expire");
    // A manager allows for a clock that is 1 % fast.
    assert!(sent.elapsed() >= ttl * 99 / 100, "the lease ended early, after {:?}", sent.elapsed());
    next.release().await.unwrap();
}
