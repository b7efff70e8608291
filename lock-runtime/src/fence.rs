//! [`Fence`]: the number by which a data store recognises and refuses late writers.
//!
//! A lock with an expiry cannot hold every process back. A process may be suspended between its
//! last check of the lease and its next write; when it wakes up, another process holds the lock,
//! and the write happens all the same. Only the data store that receives the write can prevent
//! that. For this purpose, a grant can have a number that is larger than those of all earlier
//! grants of this lock, and the holder sends it along. The attribute requests it with `lease = …`,
//! and [`LockRequest::fenced`](crate::LockRequest::fenced) without the attribute:
//!
//! ```
//! use lock_runtime::{LockError, redis_lock};
//!
//! #[redis_lock(key = "order:<id>", ttl = "30s", lease = lease)]
//! async fn pay(id: i64) -> Result<bool, LockError> {
//!     let changed = update_order("paid", lease.fence().into(), id).await;
//!     Ok(changed == 1)
//! }
//! # async fn update_order(_: &str, _fence: i64, _: i64) -> u64 { 1 }
//! ```
//!
//! Six rules make this safe:
//!
//! - **A write is accepted if its fence is at least as large as the largest one accepted so far.**
//!   An equal fence comes from the same holder, because no other grant has that number.
//! - **The comparison and the write are one atomic step.** A separate check before the write leaves
//!   open the gap that it should close.
//! - **The fence is stored before the data is read**, if what is written depends on what was read.
//!   Otherwise, a late write is accepted between the read and the write.
//! - **Fences are compared as numbers.** Fences from Redis stay below 2⁵³, so they fit in a
//!   `bigint` and in the numbers of Lua and JavaScript.
//! - **A fence of 0 is refused.** It comes from a grant for which no fence was requested.
//! - **A refused writer stops.** It has lost the lock, and a retry cannot help.
//!
//! # One row
//!
//! The fence is a column next to the data. All SQL on this page is for PostgreSQL and for SQLite.
//!
//! ```sql
#![doc = include_str!("fence/column.sql")]
//! ```
//!
//! Each write compares and replaces it. If no row is changed, the writer is late (or the row does
//! not exist). To read the row before writing it:
//!
//! ```sql
#![doc = include_str!("fence/update.sql")]
#![doc = include_str!("fence/read.sql")]
//! ```
//!
//! # Many rows and tables
//!
//! A separate table has one row for each lock that protects data:
//!
//! ```sql
#![doc = include_str!("fence/gates.sql")]
//! ```
//!
//! The following is the first statement of each transaction under the lock. If it returns no row,
//! the writer is late and has to roll back. It also keeps the row locked until the transaction
//! ends, so the transactions of an old and a new holder run one after the other.
//!
//! ```sql
#![doc = include_str!("fence/pass.sql")]
//! ```
//!
//! # A hash in Redis
//!
//! With the fence as its only argument, the script just stores the fence; call it that way before
//! reading.
//!
//! ```lua
#![doc = include_str!("fence/check.lua")]
//! ```
//!
//! # Where fences do not help
//!
//! A request to an external service, an e-mail, a payment, a file without conditional writes: if
//! the receiver does not compare the number, the number protects nothing. If the receiver supports
//! idempotency keys, send one that is derived from the operation, such as `order:42:charge`, so
//! that a repetition has no effect. Otherwise, first record, under the fence, that the operation is
//! going to happen.
//!
//! # How the numbers grow
//!
//! In Redis, the last fence is kept in a key of the lock's slot, `lock-runtime:fence:{…}`, together with
//! other locks. That counter may lose numbers together with other data, so each fence is also at least
//! the server's time in microseconds: a clock is ahead of any count of grants. With sentinels and in a
//! cluster, each failover adds a minute to that time. Gaps mean nothing, and numbers of different locks
//! are not comparable.
//!
//! Fences can repeat or go back only if the counter loses numbers while it is ahead of that time. Old
//! holders are then accepted and new ones refused, until the clock has caught up. The counter is ahead:
//!
//! - after the clock was set back. Configure the servers to slew their clocks, not to step them.
//! - after a failover to a server whose clock is behind by more than a minute. With a `redis://` URL whose
//!   name or proxy moves to the new master, failovers are not counted, and the clocks have to differ by less
//!   than the failover takes.
//! - with Redlock, if the clock of one server is ahead of the others. A server that restarts without its data
//!   does not vote for a ttl, so the clocks have to differ by less than the ttl minus a second.
//! - while `Builder::fence_floor` is ahead of the clock. A counted failover is safe, but after any other loss
//!   of data, the fences begin at the floor again. Raise it before locks are taken.
//! - if the server has the single counter `lock-runtime:fence`, which may be days ahead. It serves as the floor,
//!   but only if the user may read it, and it is lost with the data.
//!   Set `Builder::fence_floor` as well.
//!
//! Servers that are set up anew, without the old data, begin to count their failovers at zero. After
//! five failovers of the old ones, new fences are too small for up to five minutes, and the data
//! refuses their holders. `Builder::fence_floor` ends that: set it to the greatest fence in your data.

pub use contract::Fence;
