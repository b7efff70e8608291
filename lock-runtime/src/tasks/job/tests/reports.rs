//! How often a run reaches `on_failure`.

use super::*;

#[tokio::test(start_paused = true)]
async fn reports_a_run_once_through_several_outages() {
    let service = Service::at(50);
    let _other = service.store.peer().manager().lock("sync").await.unwrap();
    service.start(service.job().catch_up(SECOND * 45), 1);
    for second in [59, 75, 90] {
        sleep_until(second).await;
        service.store.disconnect();
        sleep(SECOND * 10).await;
        service.store.reconnect();
    }
    service.assert_failures(&[(60, "disconnected")]);
}

#[tokio::test(start_paused = true)]
async fn reports_the_run_for_which_a_dropped_job_was_queued() {
    let service = Service::at(50);
    let _other = service.store.manager().lock("sync").await.unwrap();
    let job = service.start(service.job(), 1);
    sleep_until(65).await;
    job.abort();
    job.await.unwrap_err();
    service.assert_failures(&[(60, "skipped")]);
}

#[tokio::test(start_paused = true)]
async fn reports_nothing_when_a_standby_stops() {
    let service = Service::at(50);
    let managers = [(); 2].map(|()| service.store.manager());
    for locks in &managers {
        service.start(service.job_of(locks), 20);
    }
    sleep_until(65).await;
    let standby = managers.iter().find(|locks| locks.stats().waiting == 1).unwrap();
    standby.shutdown_within(SECOND).await;
    sleep_until(90).await;
    service.assert_failures(&[]);
}
