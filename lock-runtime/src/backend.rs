//! The built-in stores that keep locks in a server, and the code that only they share.
//!
//! Each of them implements [`Store`](crate::store::Store), and the core imports none of them. Unlike a custom
//! store, they may use the private fields of a [`Claim`](crate::store::Claim), and the hidden methods of the trait. The
//! only way in is [`url`], which the [`Builder`](crate::Builder) calls with the URL of the application.
//!
//! | part | job |
//! | --- | --- |
//! | [`url`], [`options`] | choose the store by the scheme of a URL, and carry the builder's settings to it |
//! | `remote` | what every server needs: addresses, logins, a connection for each runtime, batches, timeouts |
//! | `waiter` | when a waiter polls, and which message proves a grant; for Redis and PostgreSQL |
//! | `sessions` | the lock on servers that expire sessions instead of keys; for etcd and ZooKeeper |
//! | `redis`, `postgres`, `etcd`, `zookeeper` | one kind of server each |
//!
//! A backend imports the shared parts, and never another backend. The shared parts import no backend, except for
//! `url`, which names all of them. `tests/guide/imports.rs` checks these rules.

#[cfg(feature = "etcd")]
#[path = "../../lock-stores/etcd/src/lib.rs"]
mod etcd;
pub(crate) mod options;
#[cfg(feature = "postgres")]
#[path = "../../lock-stores/postgres/src/lib.rs"]
pub(crate) mod postgres;
#[cfg(feature = "redis")]
#[path = "../../lock-stores/redis/src/lib.rs"]
pub(crate) mod redis;
#[cfg(any(feature = "redis", feature = "postgres", feature = "etcd", feature = "zookeeper"))]
#[path = "../../lock-stores/transport/src/lib.rs"]
mod remote;
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
pub(crate) mod sessions;
pub(crate) mod url;
#[cfg(any(feature = "redis", feature = "postgres"))]
pub(crate) mod waiter;
#[cfg(feature = "zookeeper")]
#[path = "../../lock-stores/zookeeper/src/lib.rs"]
mod zookeeper;
