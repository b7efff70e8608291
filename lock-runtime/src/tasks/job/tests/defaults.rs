//! Jobs without `repeat_failed_runs`, and two jobs with one key.

use super::*;

#[tokio::test(start_paused = true)]
async fn reports_a_failed_run_once_and_does_not_repeat_it() {
    let service = Service::at(10);
    for _ in 0..3 {
        service.start_failing(service.default_job());
    }
    sleep_until(70).await;
    service.start_failing(service.default_job().catch_up(MINUTE));
    sleep_until(130).await;
    assert_eq!(service.runs(), [(60, 60), (120, 120)]);
    service.assert_failures(&[(60, "no database"), (120, "no database")]);
}

#[tokio::test(start_paused = true)]
async fn does_not_repeat_a_run_that_has_reached_max_hold() {
    let service = Service::at(10);
    for _ in 0..2 {
        service.start(service.default_job().max_hold(SECOND * 10), 20);
    }
    sleep_until(110).await;
    assert_eq!(service.runs(), [(60, 60)]);
    service.assert_failures(&[(60, "max_hold")]);
}

#[tokio::test(start_paused = true)]
async fn repeats_an_interrupted_run() {
    let service = Service::at(10);
    let first = service.start(service.default_job(), 20);
    sleep_until(65).await;
    service.crash(&first).await;
    service.start(service.default_job(), 1);
    sleep_until(110).await;
    assert_eq!(service.runs().len(), 2);
    service.store.assert_done("sync:1800000060");
}

#[tokio::test(start_paused = true)]
async fn makes_up_for_a_failed_run_by_hand_beside_the_job() {
    let service = Service::at(10);
    let locks = service.store.manager();
    service.start_failing(service.default_job_of(&locks));
    sleep_until(70).await;
    let by_hand = service.default_job_of(&locks).catch_up(MINUTE);
    by_hand.at([time(60)], async |_| Ok::<_, String>(())).await.unwrap();
    service.store.assert_done("sync:1800000060");
}

#[tokio::test(start_paused = true)]
async fn refuses_a_second_job_with_the_same_key_but_not_a_replacement() {
    let service = Service::at(10);
    let locks = service.store.manager();
    let first = service.start(service.default_job_of(&locks), 1);
    sleep_until(20).await;
    let second = timeout(MINUTE, service.start(service.default_job_of(&locks), 1)).await;
    let error = second.unwrap().unwrap().unwrap_err();
    assert!(matches!(error, LockError::InvalidOption { .. }), "{error}");

    // The replacement is polled before the runtime drops the first job.
    first.abort();
    let replacement = service.default_job_of(&locks).at([time(60)], async |_| Ok::<_, String>(()));
    replacement.await.unwrap();
    service.store.assert_done("sync:1800000060");
}
