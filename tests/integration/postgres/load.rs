//! PostgreSQL under load. Every commit costs a flush of the disk, so these tests check that many
//! calls and renewals share few transactions, and that calls for one key do not stall each other on
//! its row.

mod hot_key;
mod many_calls;
mod renewals;
