//! Which instance may begin a run, in the order of the table.

use super::*;

#[tokio::test(start_paused = true)]
async fn keeps_a_success_whose_record_has_expired() {
    let service = Service::at(50);
    service.start(service.job().once(SECOND * 10), 1);
    sleep_until(80).await;
    service.store.assert_not_done("sync:1800000060");
    service.start(service.job().catch_up(MINUTE), 1);
    service.start_at(service.job(), 120, 1);
    sleep_until(110).await;
    assert_eq!(service.runs(), [(60, 60)]);
    service.assert_failures(&[]);
}

#[tokio::test(start_paused = true)]
async fn keeps_the_success_of_a_run_without_a_next_time() {
    let service = Service::at(50);
    let job = service.job().once(SECOND * 10);
    spawn(job.at([time(60)], async |_| Ok::<_, &str>(())));
    sleep_until(80).await;
    service.store.assert_not_done("sync:1800000060");
    service.start(service.job().catch_up(MINUTE), 1);
    sleep_until(125).await;
    assert_eq!(service.runs(), [(120, 120)]);
}

/// The run of second 60 ends in second 130, after the next run is due. The second instance has a longer `once`. It is
/// queued for the run of second 60, and gets its turn only when the record has expired.
#[tokio::test(start_paused = true)]
async fn keeps_the_success_of_a_run_that_outlasts_its_period() {
    let service = Service::at(50);
    service.start(service.job().once(SECOND * 10), 70);
    sleep_until(61).await;
    let other = tokio::spawn(service.store.manager().lock("sync").wait_forever().into_future());
    sleep_until(62).await;
    service.start(service.job(), 1);
    sleep_until(150).await;
    service.store.assert_not_done("sync:1800000060");
    other.await.unwrap().unwrap().release().await.unwrap();
    sleep_until(170).await;
    assert_eq!(service.runs(), [(60, 60)]);
}

/// The period is two hours, and the run ends at minute 122. Its note has to last for another period. With only the
/// minimum of one hour, it would expire before the late instance starts at minute 220.
#[tokio::test(start_paused = true)]
async fn keeps_the_success_of_a_run_that_outlasts_a_long_period() {
    let service = Service::at(50);
    spawn(service.job().once(SECOND * 10).at([time(60), time(121 * 60)], async |_| {
        sleep(MINUTE * 121).await;
        Ok::<_, &str>(())
    }));
    sleep_until(220 * 60).await;
    service.store.assert_not_done("sync:1800000060");
    let late = service.job().catch_up(MINUTE * 300).at([time(60)], async |run| {
        service.begin(&run);
        Ok::<_, &str>(())
    });
    late.await.unwrap();
    assert_eq!(service.runs(), []);
}

#[tokio::test(start_paused = true)]
async fn begins_no_run_after_a_later_one() {
    let service = Service::at(50);
    let other = service.store.manager().lock("sync").await.unwrap();
    service.start(service.job(), 1);
    sleep_until(125).await;
    // As if the holder had begun the next run.
    let later = note::Note::begin(None, None, time(120), None)
        .end(note::Outcome::Succeeded, now())
        .unwrap();
    later.write(&service.store.manager(), &"sync".into(), MINUTE).await.unwrap();
    other.release().await.unwrap();
    sleep_until(170).await;
    assert_eq!(service.runs(), []);
    service.assert_failures(&[(120, "skipped"), (60, "skipped")]);
}

/// At SIGTERM, a program may cancel its work before it begins the shutdown. The run takes 20 minutes, so the five
/// minutes have to count from the failure. The next process has only tomorrow in its schedule, and finds the run in the
/// note.
#[tokio::test(start_paused = true)]
async fn repeats_a_run_that_has_failed_just_before_a_shutdown() {
    let service = Service::at(50);
    let locks = service.store.manager();
    spawn(service.job_of(&locks).at([time(60), time(86_460)], async |_| {
        sleep(MINUTE * 20).await;
        Err("cancelled")
    }));
    sleep_until(1_261).await;
    locks.shutdown_within(SECOND * 9).await;
    sleep_until(1_300).await;
    service.start_at(service.job(), 86_460, 1);
    sleep_until(1_310).await;
    assert_eq!(service.runs(), [(60, 1_300)]);
}

#[tokio::test(start_paused = true)]
async fn repeats_a_failed_run_only_soon_or_within_catch_up() {
    for (start, catch_up, is_repeated) in
        [(355, 0, true), (365, 0, false), (7_200, 0, false), (7_200, 180, true)]
    {
        let service = Service::at(50);
        spawn(service.job().at([time(60), time(86_460)], async |_| Err("no database")));
        sleep_until(start).await;
        service.start_at(service.job().catch_up(MINUTE * catch_up), 86_460, 1);
        sleep_until(start + 3_600).await;
        assert_eq!(service.runs().len(), usize::from(is_repeated), "{start}, {catch_up}");
    }
}

/// The work runs from second 60 to 90. The clock is wrong for two seconds around its failure, or is corrected for good
/// well before it.
#[tokio::test(start_paused = true)]
async fn repeats_a_run_that_fails_after_a_jump_of_the_clock() {
    for (jumps_at, returns) in [(89, true), (70, false)] {
        let service = Service::at(50);
        spawn(service.job().at([time(60), time(86_460)], async |_| {
            sleep(SECOND * 30).await;
            Err("no database")
        }));
        sleep_until(jumps_at).await;
        set_clock(jumps_at + 3_600);
        sleep(SECOND * 2).await;
        if returns {
            set_clock(jumps_at + 2);
        }
        sleep(MINUTE).await;
        service.start_at(service.job(), 86_460, 1);
        sleep(MINUTE).await;
        assert_eq!(service.runs().len(), 1, "a jump at {jumps_at}");
    }
}

/// Eight instances that are all queued make eight tries. If they start five seconds apart, the run gets only five.
#[tokio::test(start_paused = true)]
async fn begins_no_sixth_try_unless_it_is_queued() {
    for (interval, tries) in [(0, 8), (5, 5)] {
        let service = Service::at(59);
        for _ in 0..8 {
            service.start_failing(service.job());
            sleep(SECOND * interval).await;
        }
        sleep_until(115).await;
        assert_eq!(service.runs().len(), tries, "{interval}");
    }
}

/// All instances close their database pools at SIGTERM, so the run fails on one after another. The first has begun the
/// run. The others were up at its time, or have started during that try.
#[tokio::test(start_paused = true)]
async fn repeats_a_run_that_has_failed_on_all_queued_instances() {
    for others_start in [55, 61] {
        let service = Service::at(50);
        service.start_failing(service.job());
        sleep_until(others_start).await;
        for _ in 0..7 {
            service.start_failing(service.job());
        }
        sleep_until(90).await;
        assert_eq!(service.runs().len(), 8);

        service.start(service.job(), 1);
        sleep_until(100).await;

        assert_eq!(service.runs()[8..], [(60, 90)], "{others_start}");
    }
}

#[tokio::test(start_paused = true)]
async fn repeats_a_run_that_has_failed_between_two_looks() {
    let service = Service::at(61);
    // This instance looks at the store in seconds 68 and 76, and only the note tells it of the run.
    service.start_at(service.job(), 120, 1);
    sleep_until(70).await;
    service.start_failing(service.job().catch_up(MINUTE));
    sleep_until(110).await;
    assert_eq!(service.runs(), [(60, 70), (60, 76)]);
}

/// The second instance starts too late for the first failure, and reads the note in seconds 400, 401, 403, 407 and 415.
/// The third one makes up for the run, and its whole try lies between two of those reads.
#[tokio::test(start_paused = true)]
async fn repeats_a_run_that_fails_again_between_two_looks() {
    let service = Service::at(50);
    let fail = |job: Job| spawn(job.at([time(60), time(3_660)], async |_| Err("no database")));
    fail(service.job());
    sleep_until(400).await;
    service.start_at(service.job(), 3_660, 1);
    sleep_until(410).await;
    fail(service.job().catch_up(MINUTE * 10));
    sleep_until(500).await;
    assert_eq!(service.runs(), [(60, 415)]);
}

#[tokio::test(start_paused = true)]
async fn repeats_the_run_of_a_dropped_job_at_once() {
    let service = Service::at(50);
    let first = service.start(service.job(), 50);
    sleep_until(61).await;
    service.start(service.job(), 1);
    sleep_until(70).await;
    first.abort();
    sleep_until(80).await;
    assert_eq!(service.runs(), [(60, 60), (60, 70)]);
}

#[tokio::test(start_paused = true)]
async fn keeps_its_position_while_it_waits_for_a_record() {
    let service = Service::at(50);
    let first = service.start(service.job(), 500);
    sleep_until(61).await;
    service.start(service.job(), 1);
    sleep_until(125).await;
    service.start(service.job().catch_up(MINUTE), 1);
    sleep_until(130).await;
    service.crash(&first).await;
    sleep_until(150).await;
    assert_eq!(service.runs(), [(60, 60), (60, 133), (120, 134)]);
}

#[tokio::test(start_paused = true)]
async fn stands_by_for_its_last_time_through_an_outage() {
    let service = Service::at(50);
    let instances = [(); 2].map(|()| {
        let service = service.clone();
        spawn(service.job().ttl(MINUTE * 2).at([time(60)], async move |run| {
            service.begin(&run);
            sleep(SECOND * 30).await;
            Err("no database")
        }))
    });
    sleep_until(61).await;
    service.store.disconnect();
    sleep_until(80).await;
    service.store.reconnect();
    for instance in instances {
        instance.await.unwrap().unwrap();
    }
    assert_eq!(service.runs(), [(60, 60), (60, 93)]);
    // The report of the outage does not hide that of the work.
    service.assert_failures(&[(60, "disconnected"), (60, "no database"), (60, "no database")]);
}

#[tokio::test(start_paused = true)]
async fn repeats_a_run_that_has_failed_during_a_shutdown() {
    let service = Service::at(50);
    let locks = service.store.manager();
    spawn(service.job_of(&locks).at([time(60), time(86_460)], async |_| {
        sleep(SECOND * 2).await;
        Err("cancelled")
    }));
    sleep_until(61).await;
    locks.shutdown_within(SECOND * 20).await;
    sleep_until(7_200).await;
    service.start_at(service.job(), 86_460, 1);
    sleep_until(7_210).await;
    assert_eq!(service.runs(), [(60, 7_200)]);
}

#[tokio::test(start_paused = true)]
async fn notes_a_failure_through_a_short_outage() {
    let service = Service::at(50);
    service.start_failing(service.job());
    sleep_until(61).await;
    service.store.disconnect();
    sleep_until(63).await;
    service.store.reconnect();
    sleep_until(70).await;
    // Without the outcome, this instance would first wait for a late record.
    service.start(service.job(), 1);
    sleep_until(110).await;
    assert_eq!(service.runs(), [(60, 60), (60, 70)]);
}

/// The store is down from second 55 on. An instance that starts in second 62 was not there on time.
#[tokio::test(start_paused = true)]
async fn begins_a_run_within_five_minutes_of_an_outage() {
    for times in [&[60, 86_460][..], &[60]] {
        for (start, back, is_run) in
            [(50, 65, true), (50, 350, true), (50, 365, false), (62, 65, false)]
        {
            let service = Service::at(start);
            let (job, seen) = (service.job(), service.clone());
            let times = times.iter().copied().map(time).collect::<Vec<_>>();
            spawn(job.at(times, async move |run| {
                seen.begin(&run);
                Ok::<_, &str>(())
            }));
            if start < 55 {
                sleep_until(55).await;
            }
            service.store.disconnect();
            sleep_until(back).await;
            service.store.reconnect();
            sleep_until(1_000).await;
            assert_eq!(service.runs().len(), usize::from(is_run), "{start} {back}");
        }
    }
}
