//! The lock on etcd and ZooKeeper, which expire whole sessions instead of single keys.
//!
//! Each lock is a directory in the server. A claim creates an *entry* there, which is a key in etcd and a node in
//! ZooKeeper. The server numbers the entries, so they form a queue. The oldest entry holds the lock, alone or as part
//! of a group, and the others watch entries ahead of them. To release a lock is to delete its entry.
//!
//! An entry has no ttl of its own. It belongs to a *session* (etcd calls it a lease), and the server deletes it when
//! the client stops refreshing that session. Locks with the same ttl share a session, so renewing a thousand of them
//! takes one refresh. Two rules follow from this:
//!
//! - **A lease never outlasts its session.** A grant is dated back if the session was last refreshed too long ago.
//! - **The client deletes every entry that it may have created.** The session stays alive for the other locks, so a
//!   forgotten entry would block its lock for as long as the process runs.
//!
//! | part | job |
//! | --- | --- |
//! | `store` | `impl Store` for both servers, and what each of them has to supply; start here |
//! | `session` | how long a session is certain to last |
//! | `pool` | which session an entry gets, and when a new one begins |
//! | `keep_alive` | refreshes sessions in the background, and ends those that are idle |
//! | `registry` | tracks this manager's entries until they are deleted, and renews their leases |
//! | `creation` | whether the request that creates an entry has reached the server |
//! | `queue`, `blockers` | how a waiter waits, and which entries it watches |
//! | `group` | which entries hold a `permits` or `shared` lock together |
//! | `inspect` | lists and revokes the entries of any process |
//! | `names` | how keys and limits are written in stored names |
//!
//! `docs/maintainers/etcd-and-zookeeper-protocol.md` describes what is stored, and the requests that are sent.

mod blockers;
mod creation;
pub mod group;
mod inspect;
mod keep_alive;
pub mod names;
mod pool;
pub mod queue;
mod registry;
mod session;
mod store;

pub use self::blockers::Blockers;
pub use self::creation::{Creation, SentCreation};
pub use self::inspect::{Inspector, ListedEntry};
pub use self::pool::CAPACITY;
pub use self::registry::{Entry, Sessions};
pub use self::session::{Session, SessionBackend, session_ended};
pub use self::store::{LockBackend, RecordStore, SessionStore};
