//! What an operator sees: log events, warnings, the list of locks and their holders, and the output
//! of the `redis-cli` commands that the guide shows.

mod inspection;
mod log_events;
mod redis_cli;
mod waiters;
mod warnings;
