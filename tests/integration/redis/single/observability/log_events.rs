//! The tracing events of a lock's life. Each test records them in a process of its own.

use std::time::{Duration, Instant};

use harness::{Mode, Server, eventually, tick};
use lock_runtime::{LockError, LockManager, redis_lock};
use redis::AsyncTypedCommands;
use tokio::time::sleep;
use tracing::{Instrument as _, Level};

use crate::support::{
    Capture, Event, LONG, RENEWED_TTL, SHORTLY, drop_at, ms, occupy, setup, setup_with_proxy,
    unprefixed, wait_for_waiters,
};

#[redis_lock(key = "order:<id>", ttl = RENEWED_TTL, wait = wait, manager = locks)]
async fn pay(
    locks: &LockManager,
    id: u64,
    wait: Duration,
    body: impl Future,
) -> Result<(), LockError> {
    body.await;
    Ok(())
}

/// Waits for the event `message` with `key`, and checks the fields that every event has.
async fn expect(capture: &Capture, key: &str, message: &str) -> Event {
    eventually(message, SHORTLY * 2, async || capture.has(key, message)).await;
    let event = capture.with_key(key).into_iter().find(|event| event.message() == message).unwrap();
    assert_eq!(event.fields.get("template").map(String::as_str), Some("order:<id>"), "{event:?}");
    assert!(event.fields.contains_key("waited"), "{event:?}");
    event
}

#[tokio::test]
async fn logs_acquire_renewal_and_release() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let (_server, locks, _) = setup().await;
    pay(&locks, 1, LONG, expect(&capture, "order:1", "renewed")).await.unwrap();
    for message in ["acquired", "renewed", "released"] {
        let event = expect(&capture, "order:1", message).await;
        assert!(event.level > Level::INFO, "{event:?}");
    }
    let order: Vec<_> =
        capture.with_key("order:1").iter().map(|e| e.message().to_owned()).collect();
    assert_eq!(order.first().unwrap(), "acquired");
    assert_eq!(order.last().unwrap(), "released");
    assert_eq!(order.iter().filter(|message| *message == "acquired").count(), 1);
}

#[tokio::test]
async fn logs_a_busy_lock() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let (_server, locks, mut redis) = setup().await;
    occupy(&mut redis, "order:1", LONG).await;
    pay(&locks, 1, ms(100), async {}).await.unwrap_err();
    let event = expect(&capture, "order:1", "busy").await;
    assert!(
        !event.fields.contains_key("holder"),
        "the value of another program is logged: {event:?}"
    );
    assert!(capture.with_key("order:1").iter().all(|event| event.message() == "busy"));

    let _held = locks.lock("order:2").await.unwrap();
    pay(&locks, 2, ms(100), async {}).await.unwrap_err();
    let token = locks.holder("order:2").await.unwrap().unwrap().token;
    assert_eq!(expect(&capture, "order:2", "busy").await.fields["holder"], *token);
}

#[tokio::test]
async fn logs_the_time_of_a_wait() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let (_server, locks, mut redis) = setup().await;
    occupy(&mut redis, "order:1", LONG).await;
    let began = Instant::now();
    let free = async {
        wait_for_waiters(&mut redis, "order:1", 1).await;
        sleep(ms(1_000)).await;
        redis.del("order:1").await.unwrap();
    };
    tokio::join!(pay(&locks, 1, LONG, async {}), free).0.unwrap();
    for message in ["acquired", "released"] {
        let waited = expect(&capture, "order:1", message).await.fields["waited"].clone();
        let seconds: f64 = waited.strip_suffix('s').expect(&waited).parse().expect(&waited);
        assert!((1.0..began.elapsed().as_secs_f64()).contains(&seconds), "{waited}");
    }
}

#[tokio::test]
async fn logs_a_loss() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let (_server, locks, mut redis) = setup().await;
    let outcome = pay(&locks, 1, LONG, async {
        redis.del("order:1").await.unwrap();
        sleep(LONG).await;
    })
    .await;
    assert!(outcome.unwrap_err().is_lost());
    let event = expect(&capture, "order:1", "lost").await;
    assert_eq!(event.level, Level::WARN);
    assert!(event.fields.contains_key("cause"), "{event:?}");
    let losses =
        capture.with_key("order:1").iter().filter(|event| event.message() == "lost").count();
    assert_eq!(losses, 1, "{:#?}", capture.with_key("order:1"));
}

#[tokio::test]
async fn logs_a_release_in_the_background() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let (_server, locks, _) = setup().await;
    drop_at(pay(&locks, 1, LONG, sleep(LONG)), expect(&capture, "order:1", "acquired")).await;
    expect(&capture, "order:1", "released").await;
}

#[tokio::test]
async fn logs_an_abandoned_acquire() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let (_server, proxy, locks, _) = setup_with_proxy(LONG).await;
    proxy.to_client(Mode::Hold);
    drop_at(pay(&locks, 1, LONG, async {}), proxy.until_sent("order:1")).await;
    proxy.to_client(Mode::Pass);
    expect(&capture, "order:1", "abandoned").await;
    assert!(capture.with_key("order:1").iter().all(|event| event.message() != "acquired"));
}

#[tokio::test]
async fn logs_failures() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let server = Server::builder().password("sw0rdf1sh").start().await;
    let locks = unprefixed().connect(server.url()).await.unwrap();
    let outcome = pay(&locks, 1, LONG, async {
        server.kill();
        sleep(LONG).await;
    })
    .await;
    assert!(outcome.unwrap_err().is_lost());
    pay(&locks, 2, ms(100), async {}).await.unwrap_err();

    let store = server.addr().to_string();
    for (key, message) in
        [("order:1", "renewal failed, will be retried"), ("order:2", "acquire failed")]
    {
        let event = expect(&capture, key, message).await;
        assert_eq!(event.level, Level::WARN);
        assert!(event.fields["error"].contains(&store) || event.fields["store"].contains(&store));
    }
    locks.shutdown_within(Duration::ZERO).await;
    pay(&locks, 3, ms(100), async {}).await.unwrap_err();
    expect(&capture, "order:3", "acquire failed").await;
    let all = format!("{:?}{:?}", capture.with_key("order:1"), capture.with_key("order:2"));
    assert!(!all.contains("sw0rdf1sh"), "{all}");
}

#[tokio::test]
async fn omits_the_template_without_the_attribute() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let (_server, locks, _) = setup().await;
    locks.lock("order:1").await.unwrap().release().await.unwrap();
    let events = capture.with_key("order:1");
    let messages: Vec<_> = events.iter().map(Event::message).collect();
    assert_eq!(messages, ["acquired", "released"]);
    assert!(events.iter().all(|event| !event.fields.contains_key("template")));
    assert!(events.iter().all(|event| event.fields.contains_key("waited")));
}

#[tokio::test]
async fn spans_of_the_body_belong_to_the_hold() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let (_server, locks, _) = setup().await;
    let charge = async {
        let charged = async {
            tick().await;
            tracing::info!(target: "lock_runtime::test", key = "order:1", "charged");
        };
        charged.instrument(tracing::info_span!("charge")).await;
    };
    let request = async {
        let guard = locks.lock("order:1").await.unwrap();
        guard.run(charge).await.unwrap();
        guard.release().await.unwrap();
    };
    request.instrument(tracing::info_span!("request")).await;
    let charged = capture.containing("charged").remove(0);
    assert_eq!(charged.spans, ["charge", "lock.hold", "request"]);
}
