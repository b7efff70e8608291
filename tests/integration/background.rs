//! The background tasks of a manager: what they log when they fail, and how they end.

mod closing;
mod failures;
mod panics;
mod probes;
mod recovery;
