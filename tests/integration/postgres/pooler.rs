//! What a manager does to the other clients of a pooler.

mod cancellation;
mod relay;
mod renewals;
mod sending_ahead;
