//! The keys of a lock in Redis: how values become a key, and what happens when the key or one of
//! its helper keys (the queue, the fence counter) holds data that the lock did not write.

mod foreign_contents;
mod name_collisions;
mod values;
