//! A manager behind PgBouncer: what it does to the other clients, and how it keeps its own locks.

mod cancellation;
mod errors;
mod relay;
mod renewals;
mod sending_ahead;

use harness::PgBouncer;

use super::client;

/// Runs a command in the pooler's console.
async fn command(pooler: &PgBouncer, command: &str) {
    client(&pooler.console_url()).await.batch_execute(command).await.unwrap();
}
