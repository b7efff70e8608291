//! Jobs and `hot` over deployments and outages. `tests/simulation` finds such stories in memory, and these cases show
//! that the cures hold on each store.

use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use harness::eventually;
use lock_runtime::LockError;
use lock_runtime::tasks::{Failure, Job};
use tokio::spawn;
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::steps::pair;
use crate::{DAY, SHORT, SOON, Store, ms, unprefixed};

/// The limit for a step that includes the delays of a job.
const LIMIT: Duration = Duration::from_secs(60);

/// The line of a process stays ahead of a later waiter, although the calls at its front give up.
pub async fn keeps_the_position_of_a_hot_line(store: &dyn Store) {
    let ((locks, others), key) = (pair(store).await, "hot-line");
    let queue = async || others.waiters(key).await.unwrap().unwrap();
    let rival = others.lock(key).await.unwrap();
    let mut calls = Vec::new();
    for count in 1..=3 {
        calls.push(spawn(locks.lock(key).wait_forever().hot().into_future()));
        eventually("the call is in line", SOON, async || locks.stats().waiting == count).await;
        eventually("the line has a position", SOON, async || queue().await.len() == 1).await;
    }
    let [first, second, third] = calls.try_into().unwrap();
    let before = queue().await;
    first.abort();
    let has_moved = async || matches!(&queue().await[..], [token] if *token != before[0]);
    eventually("the line has a new position", SOON, has_moved).await;
    let later = spawn(others.lock(key).wait_forever().into_future());
    eventually("the later call waits", SOON, async || queue().await.len() == 2).await;

    second.abort();
    second.await.unwrap_err();
    rival.release().await.unwrap();

    let third = timeout(SOON, third).await.expect("the line comes first").unwrap().unwrap();
    third.release().await.unwrap();
    later.await.unwrap().unwrap().release().await.unwrap();
}

/// What a caller computes after its `hot` call does not hold up the next call.
pub async fn passes_a_hot_lock_on_from_a_busy_thread(store: &dyn Store) {
    let ((locks, others), key) = (pair(store).await, "hot-thread");
    let rival = others.lock(key).await.unwrap();
    let request = || locks.lock(key).wait_forever().hot();
    let (first, second) = (request(), request());
    let (begin, beginnings) = mpsc::channel();
    let first = spawn(async move {
        first.await.unwrap().release().await.unwrap();
        beginnings.recv_timeout(SOON) // blocks the thread
    });
    let is_queued = async || others.waiters(key).await.unwrap().is_none_or(|all| all.len() == 1);
    eventually("one call waits", SOON, async || locks.stats().waiting == 1 && is_queued().await)
        .await;
    let second = spawn(async move {
        let guard = second.await.unwrap();
        let _ = begin.send(());
        guard.release().await.unwrap();
    });
    eventually("both calls wait", SOON, async || locks.stats().waiting == 2).await;

    rival.release().await.unwrap();

    first.await.unwrap().expect("the second body begins");
    second.await.unwrap();
}

/// A shutdown cuts a run off. The instance that repeats it starts later, and its schedule begins with the next time.
pub async fn repeats_a_run_after_a_deployment(store: &dyn Store) {
    let ((old, new), key) = (pair(store).await, "deployed-job");
    let due = SystemTime::now();
    let (begin, mut beginnings) = unbounded_channel();
    let begin_again = begin.clone();
    spawn(old.job(key).catch_up(DAY).at([due, due + DAY], async move |run| {
        begin.send(run.due())?;
        pending::<Result<(), tokio::sync::mpsc::error::SendError<_>>>().await
    }));
    assert_eq!(timeout(LIMIT, beginnings.recv()).await.unwrap(), Some(due));
    old.shutdown_within(ms(500)).await;

    spawn(new.job(key).at([due + DAY], async move |run| begin_again.send(run.due())));

    assert_eq!(timeout(LIMIT, beginnings.recv()).await.expect("the run is repeated"), Some(due));
    new.shutdown_within(SOON).await;
}

/// Instances that start one after another try a failed run five times in all. None of them repeats a success whose
/// record is gone.
pub async fn limits_the_tries_of_a_run_over_deployments(store: &dyn Store) {
    let ((old, new), due) = (pair(store).await, SystemTime::now() - ms(1_000));
    for (key, result, expected) in
        [("failed-job", Err("no database"), 5), ("evicted-job", Ok(()), 1)]
    {
        let tries = Arc::new(AtomicU32::new(0));
        let run = |job: Job| {
            let tries = Arc::clone(&tries);
            spawn(job.repeat_failed_runs().at([due], async move |_| {
                tries.fetch_add(1, Ordering::Relaxed);
                result
            }))
        };
        run(old.job(key).catch_up(DAY)).await.unwrap().unwrap();
        let record = format!("{key}:{}", due.duration_since(UNIX_EPOCH).unwrap().as_secs());
        assert_eq!(old.forget(record).await.unwrap(), result.is_ok());

        for _ in 0..6 {
            run(new.job(key)).await.unwrap().unwrap();
        }

        assert_eq!(tries.load(Ordering::Relaxed), expected, "{key}");
    }
}

/// The standby for a run that has lost its lock stays ahead of the instance that is queued for the next run.
pub async fn keeps_runs_in_order_after_a_loss(store: &dyn Store) {
    let ((standby, next), key) = (pair(store).await, "ordered-job");
    let victim = store.connect_extended().await;
    let times = [2_000, 1_000].map(|ago| SystemTime::now() - ms(ago));
    let (begin, mut beginnings) = unbounded_channel();
    let start = |job: Job, due, hangs| {
        let begin = begin.clone();
        spawn(job.catch_up(DAY).at([due, due + DAY], async move |run| {
            begin.send(run.due()).unwrap();
            if hangs { pending().await } else { Ok::<_, LockError>(()) }
        }))
    };
    start(victim.job(key).ttl(SHORT), times[0], true);
    assert_eq!(timeout(LIMIT, beginnings.recv()).await.unwrap(), Some(times[0]));
    for (ahead, locks) in [&standby, &next].into_iter().enumerate() {
        start(locks.job(key), times[ahead], false);
        let is_queued = async || locks.waiters(key).await.unwrap().unwrap().len() > ahead;
        eventually("the instance is queued", LIMIT, is_queued).await;
    }

    let holder = next.holder(key).await.unwrap().unwrap();
    assert!(next.force_release(key, &holder.token).await.unwrap());

    for due in times {
        assert_eq!(timeout(LIMIT, beginnings.recv()).await.unwrap(), Some(due));
    }
    for locks in [victim, standby, next] {
        locks.shutdown_within(SOON).await;
    }
}

/// The times that pass behind a run that hangs reach `on_failure` while it still hangs.
pub async fn reports_the_times_behind_a_run_that_hangs(store: &dyn Store) {
    let locks = store.connect_extended().await;
    let (report, mut missed) = unbounded_channel();
    let job = locks.job("hanging-job").on_failure(move |due, failure| {
        let _ = matches!(failure, Failure::Missed).then(|| report.send(due));
    });
    spawn(job.every(ms(1_000), async |_| pending::<Result<(), LockError>>().await));
    let first = timeout(LIMIT, missed.recv()).await.expect("a time is reported").unwrap();
    assert!(timeout(LIMIT, missed.recv()).await.unwrap().unwrap() > first);
    locks.shutdown_within(ms(500)).await;
}

/// An outage takes the standby out of the queue. The run fails after the outage, and the standby repeats it.
pub async fn stands_by_again_after_an_outage(store: &dyn Store) {
    let successes = run_through_an_outage(
        store,
        "standby-job",
        |job| job.ttl(LIMIT * 2).repeat_failed_runs(),
        false,
    );
    assert_eq!(successes.await, 1);
}

/// A run succeeds during an outage that outlasts its locks. Its record arrives before the standby repeats it.
pub async fn records_a_run_before_it_is_repeated(store: &dyn Store) {
    let successes =
        run_through_an_outage(store, "recorded-job", |job| job.ttl(SHORT).catch_up(DAY), true);
    assert_eq!(successes.await, 1);
}

/// The outage begins inside a step, so that neither its record nor the release of a lock that the next step needs arrives.
pub async fn finishes_the_steps_of_a_run_after_an_outage(store: &dyn Store) {
    let relay = store.relay().await;
    let locks = unprefixed().connect_lazy(&relay.url).unwrap();
    eventually("the instance is connected", LIMIT, async || locks.check().await.is_ok()).await;
    let (ended, (go_on, next_step)) = (AtomicU32::new(0), watch::channel(false));
    let work = async |_| {
        for step in 0..5 {
            go_on.send_replace(step > 1);
            let ledger = locks.lock("stepped-ledger").ttl(LIMIT * 2).await?;
            let guard = locks.lock(format!("stepped:{step}")).ttl(LIMIT * 2).once(DAY).await?;
            for proxy in relay.proxies().filter(|_| step == 1) {
                proxy.refuse();
                proxy.cut();
            }
            ended.fetch_add(1, Ordering::Relaxed);
            guard.mark_done();
            let _ = (guard.release().await, ledger.release().await);
        }
        Ok::<_, LockError>(())
    };
    let job = locks.job("stepped-job").ttl(LIMIT * 2).catch_up(DAY).at([SystemTime::now()], work);
    let outage = async {
        timeout(LIMIT, next_step.clone().wait_for(|it| *it)).await.unwrap().unwrap();
        sleep(ms(2_000)).await;
        relay.proxies().for_each(harness::Proxy::accept);
    };
    tokio::join!(job, outage).0.unwrap();
    assert_eq!(ended.into_inner(), 5);
    locks.shutdown_within(LIMIT).await;
}

/// Runs one time of a job on two instances, and returns how often its work has succeeded. The first try either succeeds
/// when the outage begins, or fails when it has ended.
async fn run_through_an_outage(
    store: &dyn Store,
    key: &str,
    options: fn(Job) -> Job,
    succeeds: bool,
) -> u32 {
    let relay = store.relay().await;
    let (tries, successes) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
    let (end_try, try_ends) = watch::channel(false);
    let (report, mut outages) = unbounded_channel();
    // With the default timeout, because a standby stays in the queue for five of them.
    let instances = [(); 2].map(|()| unprefixed().connect_lazy(&relay.url).unwrap());
    for locks in &instances {
        eventually("the instance is connected", LIMIT, async || locks.check().await.is_ok()).await;
    }
    let due = SystemTime::now() + ms(2_000);
    // Without `catch_up`, the last time of a list would not sit out an outage.
    let times = if succeeds { vec![due] } else { vec![due, due + DAY] };
    let jobs = instances.each_ref().map(|locks| {
        let (tries, successes) = (Arc::clone(&tries), Arc::clone(&successes));
        let (mut try_ends, report) = (try_ends.clone(), report.clone());
        let job = options(locks.job(key)).on_failure(move |_, failure| {
            let _ = matches!(failure, Failure::Lock(LockError::Unavailable { .. }))
                .then(|| report.send(()));
        });
        spawn(job.at(times.clone(), async move |_| {
            let is_first = tries.fetch_add(1, Ordering::Relaxed) == 0;
            try_ends.wait_for(|ends| *ends).await.unwrap();
            if is_first && !succeeds {
                return Err("the first try fails");
            }
            successes.fetch_add(1, Ordering::Relaxed);
            Ok(())
        }))
    });
    eventually("the run begins", LIMIT, async || tries.load(Ordering::Relaxed) > 0).await;

    for proxy in relay.proxies() {
        proxy.refuse();
        proxy.cut();
    }
    end_try.send_replace(succeeds);
    let expiry = sleep(if succeeds { SHORT * 3 / 2 } else { Duration::ZERO });
    timeout(LIMIT, outages.recv()).await.expect("the standby leaves the queue");
    expiry.await;
    relay.proxies().for_each(harness::Proxy::accept);
    end_try.send_replace(true);

    if !succeeds {
        eventually("the run succeeds", LIMIT, async || successes.load(Ordering::Relaxed) > 0).await;
        for locks in &instances {
            locks.shutdown_within(SOON).await;
        }
    }
    for job in jobs {
        timeout(LIMIT, job).await.expect("the job ends").unwrap().unwrap();
    }
    successes.load(Ordering::Relaxed)
}
