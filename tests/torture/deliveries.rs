//! Deliveries: each second, all clients receive the same message, and handle it with `once`.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use lock_runtime::LockGuard;
use tokio::time::sleep;

use crate::client::Client;
use crate::history::{Delivery, Event, Log, now};
use crate::{TTL, millis};

/// How long a record lasts: longer than any fault delays a delivery.
const PERIOD: Duration = Duration::from_secs(300);

/// Handles messages until the clients are stopped.
pub(crate) async fn run(client: Arc<Client>, mut random: Rng) {
    while !client.is_stopped() {
        let message = now().as_secs() + 1;
        sleep(Duration::from_secs(message).saturating_sub(now())).await;
        let request = client.locks.lock(format!("message:{message}")).ttl(*TTL).once(PERIOD);
        match request.wait(*TTL * random.u32(..3)).await {
            Ok(guard) => handle(&client.log, message, guard, &mut random).await,
            Err(error) if error.is_done() => {
                client.log.record(Event::Delivered { message, step: Delivery::Skipped });
            }
            Err(_) => {}
        }
    }
}

/// Runs a body that fails half of the time.
async fn handle(log: &Log, message: u64, guard: LockGuard, random: &mut Rng) {
    let record = |at, step| log.record_at(at, Event::Delivered { message, step });
    let began = now();
    if guard.remaining().is_zero() {
        return;
    }
    record(began, Delivery::Began);
    if guard.run(sleep(millis(random.u64(..100)))).await.is_err() || random.bool() {
        return;
    }
    let succeeded = now();
    let deadline = succeeded + guard.remaining();
    record(succeeded, Delivery::Succeeded);
    guard.mark_done();
    if guard.release().await.is_ok() && now() < deadline {
        record(succeeded, Delivery::Recorded);
    }
}
