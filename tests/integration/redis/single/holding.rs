//! From the grant to the release: a lease is renewed while the body runs, the holder learns of a
//! loss in time, and nothing is sent after the release. `min_hold` and `max_hold` limit how briefly
//! and how long a lock is held.

mod ended_lease;
mod loss;
mod max_hold;
mod min_hold;
mod paused_process;
mod release;
mod renewal;
