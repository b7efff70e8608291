//! Jobs without `repeat_failed_runs`, and two jobs with one key.

use std::sync::mpsc;
use std::thread;

use tokio::runtime;
use tokio::task::{spawn_blocking, unconstrained};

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
    let by_hand = service.job_of(&locks).catch_up(MINUTE);
    by_hand.at([time(60)], async |_| Ok::<_, String>(())).await.unwrap();
    service.store.assert_done("sync:1800000060");
}

#[tokio::test(start_paused = true)]
async fn tries_one_fixed_time_once_however_many_instances_start() {
    let service = Service::at(70);
    for _ in 0..7 {
        let work = async |run| {
            service.begin(&run);
            Err("no database")
        };
        service.default_job().catch_up(MINUTE).at([time(60)], work).await.unwrap();
    }
    assert_eq!(service.runs(), [(60, 70)]);
    service.assert_failures(&[&[(60, "no database")][..], &[(60, "skipped"); 6]].concat());
}

/// The work keeps its thread until the runtime refuses a task, as work does that is being polled when `main` returns.
#[test]
fn repeats_a_run_that_fails_because_its_runtime_ends() {
    for needs_blocking_pool in [false, true] {
        let runtime =
            || runtime::Builder::new_multi_thread().worker_threads(2).enable_time().build();
        let (old, due) = (runtime().unwrap(), SystemTime::now());
        let store = TestStore::new();
        let locks = old.block_on(async { store.manager() });
        let (begin, has_begun) = mpsc::channel();
        old.spawn(locks.job("sync").catch_up(MINUTE * 60).at([due], async move |_| {
            begin.send(()).unwrap();
            loop {
                let task =
                    if needs_blocking_pool { spawn_blocking(|| ()) } else { spawn(async {}) };
                // Not awaited, because the runtime would drop the job there.
                if let Some(Err(cancelled)) = unconstrained(task).now_or_never() {
                    return Err(cancelled);
                }
                thread::sleep(SECOND / 1_000);
            }
        }));
        has_begun.recv().unwrap();
        drop(old);

        let mut is_repeated = false;
        runtime().unwrap().block_on(async {
            let job = store.peer().manager().job("sync").catch_up(MINUTE * 60);
            let work = async |_| {
                is_repeated = true;
                Ok::<_, String>(())
            };
            job.at([due], work).await.unwrap();
        });
        assert!(is_repeated, "{needs_blocking_pool}");
    }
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
