//! Taking a lock: what a grant writes, whose lock it is, and which requests are refused, such as
//! invalid input or a call that already holds the key.
//!
//! Waiting for a busy lock is in `waiting`. An acquire that is dropped half way is in
//! `cancellation`.

mod grants;
mod invalid_input;
mod once;
mod ownership;
mod reentry;
