//! Jobs and leaders on a real Redis: which failures end them, and which do not.

use std::cell::Cell;
use std::future::pending;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use harness::{Server, eventually, redlock_url, run};
use lock_runtime::tasks::{Failure, Run};
use lock_runtime::{LockError, LockManager, redis_lock};
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::timeout;

use crate::support::setup;

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const LIMIT: Duration = Duration::from_secs(30);

async fn must_not_run<T>(_: T) -> Result<(), LockError> {
    pending().await
}

async fn mistake(task: impl Future<Output = Result<(), LockError>>) -> String {
    timeout(LIMIT, task).await.expect("the loop ends").unwrap_err().to_string()
}

#[tokio::test]
async fn returns_a_store_without_once_at_the_start() {
    let servers = [Server::start().await, Server::start().await, Server::start().await];
    let url = redlock_url(servers.iter().map(Server::addr));
    let locks = LockManager::builder().key_prefix("").connect_lazy(url).unwrap();
    let error = mistake(locks.job("sync").every(DAY, must_not_run::<Run>)).await;
    assert!(error.contains("does not support `once`"), "{error}");
}

#[tokio::test]
async fn goes_on_when_a_permission_is_given_back() {
    let (server, _, mut redis) = setup().await;
    run(&mut redis, "ACL SETUSER app on >pass ~* &* +@all").await;
    let locks =
        LockManager::builder().key_prefix("").connect(server.url_as("app", "pass")).await.unwrap();
    let (sender, mut events) = unbounded_channel();
    let failures = sender.clone();
    let job = locks.job("sync").on_failure(move |_, failure| {
        if matches!(failure, Failure::Lock(LockError::Unavailable { .. })) {
            failures.send("refused").unwrap();
        }
    });
    // A closure that returns a future works as well as an async closure.
    tokio::spawn(job.every(SECOND, move |_| {
        let sender = sender.clone();
        async move { sender.send("ran") }
    }));
    let mut expect = async |event| {
        let found = async { while events.recv().await.expect("the job goes on") != event {} };
        timeout(LIMIT, found).await.expect(event);
    };

    expect("ran").await;
    run(&mut redis, "ACL SETUSER app resetkeys").await;
    expect("refused").await;
    run(&mut redis, "ACL SETUSER app ~*").await;
    expect("ran").await;
}

#[tokio::test]
async fn does_no_run_without_the_permission_for_the_note() {
    let (server, _, mut redis) = setup().await;
    let keys = "~sync* ~{sync* ~lock-runtime:fence:* ~lock-runtime:done:*";
    run(&mut redis, &format!("ACL SETUSER app on >pass {keys} &* +@all")).await;
    let locks =
        LockManager::builder().key_prefix("").connect(server.url_as("app", "pass")).await.unwrap();
    let (sender, mut events) = unbounded_channel();
    let failures = sender.clone();
    let job =
        locks.job("sync").on_failure(move |_, failure| failures.send(failure.to_string()).unwrap());
    tokio::spawn(job.every(SECOND, async move |_| sender.send("ran".to_owned())));

    let mut next = async || timeout(LIMIT, events.recv()).await.unwrap().unwrap();
    loop {
        let event = next().await;
        assert_ne!(event, "ran");
        if event.contains("NOPERM") {
            break;
        }
    }
    run(&mut redis, "ACL SETUSER app ~lock-runtime:value:*").await;
    while next().await != "ran" {}
}

#[tokio::test]
async fn reports_a_run_once_while_writes_are_refused() {
    let (_server, locks, mut redis) = setup().await;
    run(&mut redis, "CONFIG SET maxmemory 1").await;
    let (report, reports) = unbounded_channel();
    let job = locks.job("sync").catch_up(DAY).on_failure(move |due, _| report.send(due).unwrap());
    let job = tokio::spawn(job.at([SystemTime::now()], async |_| Ok::<_, LockError>(())));
    // The first two requests are the trial at the job's start.
    eventually("the job has tried twice", LIMIT, async || locks.stats().failed >= 4).await;

    run(&mut redis, "CONFIG SET maxmemory 0").await;

    timeout(LIMIT, job).await.unwrap().unwrap().unwrap();
    assert_eq!(locks.records("sync:").await.unwrap().len(), 1);
    assert_eq!(reports.len(), 1);
}

#[tokio::test]
async fn lends_its_manager_to_work_that_finds_no_other() {
    #[redis_lock(key = "inner", ttl = "30s")]
    async fn is_locked_in(expected: &LockManager) -> Result<bool, LockError> {
        Ok(expected.holder("inner").await?.is_some())
    }
    async fn check(expected: &LockManager, locks: &LockManager, key: &str) {
        let uses = Cell::new(0);
        let work =
            async || is_locked_in(expected).await.map(|it| uses.set(uses.get() + u8::from(it)));
        let job = locks.job(key).catch_up(DAY);
        job.at([SystemTime::now()], async |_| work().await).await.unwrap();
        assert_eq!(uses.get(), 1, "{key}");
        locks.lead(key, async |_| work().await).await.unwrap();
        assert_eq!(uses.get(), 2, "{key}");
    }

    if !harness::in_own_process().await {
        return;
    }
    let [own, scoped, installed] = [(); 3].map(|()| LockManager::in_memory());
    check(&own, &own, "own").await;
    scoped.scope(check(&scoped, &own, "scoped")).await;
    installed.install();
    check(&installed, &own, "installed").await;
}

/// The work is not `Send`, as is usual with actix-web.
#[actix_web::test]
async fn takes_over_from_a_leader_with_the_attribute() {
    #[redis_lock(key = "leader", ttl = "10s", wait = "forever", lease = lease, manager = locks)]
    async fn lead(locks: &LockManager, until: impl Future) -> Result<u64, LockError> {
        until.await;
        Ok(lease.fence().get())
    }

    let (server, old, _) = setup().await;
    let new = LockManager::builder().key_prefix("").connect(server.url()).await.unwrap();
    let fence = Rc::new(Cell::new(0));
    let mut leader = None;
    let until_the_new_one_waits = async {
        let fence = Rc::clone(&fence);
        leader = Some(actix_web::rt::spawn(new.lead("leader", async move |term| {
            fence.set(term.lease().fence().get());
            Ok::<_, LockError>(())
        })));
        let is_waiting = async || new.waiters("leader").await.unwrap().unwrap().len() == 1;
        eventually("the new instance stands by", LIMIT, is_waiting).await;
    };

    let old_fence = lead(&old, until_the_new_one_waits).await.unwrap();

    timeout(LIMIT, leader.unwrap()).await.unwrap().unwrap().unwrap();
    assert!(fence.get() > old_fence);
}
