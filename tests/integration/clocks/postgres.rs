//! A database whose clock jumps: leases end by that clock alone.

use harness::{Clock, Postgres};

use super::{HOUR, loses_a_lease_early};
use crate::support::{RENEWED_TTL, connect, draw_fence, ms};

#[tokio::test]
async fn loses_a_lease_early_when_the_clock_of_the_database_jumps_ahead() {
    let clock = Clock::new();
    let server = Postgres::start_with_clock(&clock).await;
    loses_a_lease_early(&clock, &server.url()).await;
}

#[tokio::test]
async fn keeps_a_lock_when_the_clock_of_the_database_goes_back() {
    let clock = Clock::new();
    let server = Postgres::start_with_clock(&clock).await;
    let locks = connect(server.url()).await;
    let other = connect(server.url()).await;
    let guard = locks.lock("k").fenced().ttl(RENEWED_TTL).await.unwrap();
    let fence = guard.fence().unwrap();
    clock.set(-HOUR);
    let waiting = other.lock("k").fenced().wait(RENEWED_TTL + ms(1_000)).await;
    assert!(waiting.unwrap_err().is_busy());
    guard.release().await.unwrap();
    assert!(draw_fence(other.lock("k")).await > fence);
}
