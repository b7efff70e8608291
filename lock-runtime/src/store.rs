//! The contract between a [`LockManager`](crate::LockManager) and whatever keeps its locks.
//!
//! An application needs this module only to keep its locks in a system that is not built in. It implements [`Store`],
//! and passes the store to [`Builder::connect_store`](crate::Builder::connect_store). The `lock-store-tests` crate has
//! the tests that a store has to pass, and its README lists the mistakes that are easy to make. `examples/sqlite` in
//! the repository is a complete store.
//!
//! The manager creates tokens, schedules renewals, stops a holder whose lease is over, retries, and cleans up after
//! dropped calls. What is left for the store is a table from keys to tokens, whose rows expire:
//!
//! | method | receives | does, in one atomic step |
//! | --- | --- | --- |
//! | [`acquire`](Store::acquire) | a [`Claim`] | writes the token and its expiry, if the key is free |
//! | [`renew`](Store::renew) | [`Renewal`]s | moves the expiry, if the key still holds the token |
//! | [`release`](Store::release) | a [`Release`] | frees the key, if it still holds the token |
//!
//! Start with these three. [`name`](Store::name), [`holder`](Store::holder) and [`keys`](Store::keys) serve logs and
//! operators. All other methods have defaults.
//!
//! # Rules
//!
//! - **A lease never ends early.** The holder counts its ttl from before it sent the request, on its own clock. If the
//!   store frees the key sooner, two bodies run at once. Round a ttl up, and judge expiry by one clock for all clients.
//!   A server that can lose an acknowledged write, as in a failover, can grant a lock twice.
//! - **A lease ends without its holder**, which may have crashed.
//! - **Only the token decides.** A holder may wake from a pause long after its lease, and must then neither renew nor
//!   release the lock of its successor.
//! - **An unknown outcome is an error that says so.** The variant of a [`StoreError`] tells the manager whether it has
//!   to release a lock that the request may have taken.
//! - **The store applies its own timeout to each request.** The manager usually puts none around it, because only the
//!   store can tell a waiter in a queue from a dead connection. There are two exceptions, both counted in the manager's
//!   [timeout](crate::Builder::timeout). An acquire that is retried during a `wait` is dropped three timeouts after the
//!   end of that wait, and the requests of a [`check`](crate::LockManager::check) are dropped three timeouts after
//!   its start.
//! - **No method blocks its thread.** One thread renews all leases of a manager, and stops their holders.
//!
//! # Testing a store
//!
//! A unit test can build the requests itself. Their fields are public:
//!
//! ```
//! use std::time::{Duration, Instant};
//! use lock_runtime::Token;
//! use lock_runtime::store::{Acquired, Claim, Owned, Release, Standing, Store, StoreError};
//!
//! async fn takes_and_releases(store: &dyn Store) -> Result<(), StoreError> {
//!     let ttl = Duration::from_secs(30);
//!     let mut claim = Claim::new("order:7".into(), Token::random()?, ttl, Some(Instant::now()));
//!     claim.fenced = true;
//!     assert!(matches!(store.acquire(&claim).await?, Acquired::Granted { fence: Some(_), .. }));
//!
//!     let release = Release::new(claim.key, claim.token, Standing::Uncontended);
//!     assert_eq!(store.release(&release).await?, Owned::Yes);
//!     Ok(())
//! }
//! ```

// `memory` is the smallest complete store, and the one to read first. The stores with servers are in `lock-stores`.
pub(crate) mod memory;
pub(crate) mod reconnect;

pub use contract::{
    Acquired, Alarm, Batching, BoxFuture, Claim, Holder, Limit, Owned, Record, RecordValue,
    Release, Renewal, Renewed, Report, Standing, Store, StoreError,
};
