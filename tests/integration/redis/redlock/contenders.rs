//! Many clients that request the same lock.

use std::collections::HashSet;
use std::time::Instant;

use futures_util::future::{join_all, select_all};
use harness::{CommandLog, Server};
use lock_runtime::LockGuard;
use redis::AsyncTypedCommands as _;
use tokio::time::sleep;

use super::through_proxies;
use crate::support::{
    AT_ONCE, Group, LONG_TTL, PATIENCE, connect, is_script, ms, occupy, wait_until, warmed,
};

const CONTENDERS: usize = 20;

/// Checks the number of requests for votes up to that of the holder of `key`.
async fn assert_few_rounds(group: &mut Group, log: &CommandLog, key: &str) {
    // Votes with other tokens than the most frequent one are being released.
    let tokens: Vec<_> = group.values(key).await.into_iter().flatten().collect();
    let count = |token: &&String| tokens.iter().filter(|other| other == token).count();
    let winner = tokens.iter().max_by_key(count).unwrap();
    log.settle().await;
    let entries = log.commands_on(key);
    let takes = entries.iter().filter(|entry| is_script(entry) && entry.args.len() == 10);
    let earlier = takes.map(|entry| &entry.args[7]).take_while(|token| *token != winner);
    let rounds = earlier.collect::<HashSet<_>>().len();
    assert!(rounds <= 10 * CONTENDERS, "{rounds} attempts before the winner of {key}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn elects_one_of_many_contenders_within_ten_rounds() {
    contend(1, 5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "nightly: a hundred races"]
async fn nightly_elects_one_of_many_contenders_in_each_race() {
    contend(5, 100).await;
}

/// In each of the `rounds`, all contenders get their turns. In each of the `races`, they give up after the first grant.
async fn contend(rounds: usize, races: usize) {
    let mut group = Group::start(5).await;
    let managers = join_all((0..CONTENDERS).map(|_| connect(group.url()))).await;
    let log = group.servers[0].log();
    for round in 0..rounds {
        let key = format!("f87:{round}");
        let (won, mut winners) = tokio::sync::mpsc::channel::<LockGuard>(CONTENDERS);
        let contend = join_all(managers.iter().map(async |locks| {
            let guard = locks.lock(&*key).fenced().wait(PATIENCE * 3).await.unwrap();
            won.send(guard).await.unwrap();
        }));
        let judge = async {
            let mut last = None;
            for place in 0..CONTENDERS {
                let guard = winners.recv().await.unwrap();
                if place == 0 {
                    assert_few_rounds(&mut group, &log, &key).await;
                }
                assert!(Some(guard.fence().unwrap()) > last);
                last = Some(guard.fence().unwrap());
                guard.release().await.unwrap();
            }
        };
        tokio::join!(contend, judge);
    }
    for race in 0..races {
        let key = format!("race:{race}");
        let requests = managers
            .iter()
            .map(|locks| locks.lock(&*key).fenced().wait(PATIENCE * 3).into_future());
        let (guard, ..) = select_all(requests.map(Box::pin)).await;
        let guard = guard.unwrap();
        assert_few_rounds(&mut group, &log, &key).await;
        guard.release().await.unwrap();
    }
    group.wait_until_empty(PATIENCE).await;
}

#[tokio::test]
async fn notifies_waiters_of_a_release() {
    let mut group = Group::start(3).await;
    let (locks, other) = (warmed(group.url()).await, warmed(group.url()).await);
    let mut turns = Vec::new();
    for key in (0..40).map(|n| format!("k{n}")) {
        let guard = locks.lock(&key).ttl(LONG_TTL).fenced().await.unwrap();
        turns.push((guard, other.lock(key).fenced().wait_forever().into_future()));
    }
    let turns: Vec<_> =
        turns.into_iter().map(|(guard, next)| (guard, tokio::spawn(next))).collect();
    sleep(ms(1_600)).await; // by then, the backoff is up to a second long
    let (mut took, mut free) = (ms(0), ms(0));
    for (number, (guard, next)) in turns.into_iter().enumerate() {
        let began = Instant::now();
        guard.release().await.unwrap();
        drop(next.await.unwrap().unwrap());
        took += began.elapsed();
        // Measured in each turn, because the remaining waiters keep the machine busy too.
        let began = Instant::now();
        drop(other.lock(format!("free{number}")).fenced().await.unwrap());
        free += began.elapsed();
    }
    // Without notifications, each waiter would be a third of a second late on average, which makes 13 seconds. A busy
    // machine slows the release, the notification and the grant down like the acquire of a free lock.
    assert!(took < ms(4_000) + free * 3, "{took:?}, and {free:?} for free locks");

    let channels = async |redis: &mut _| {
        let query = redis::cmd("PUBSUB").arg("CHANNELS").arg("lock-runtime:free:*").take();
        query.query_async::<Vec<String>>(redis).await.unwrap().len()
    };
    for redis in &mut group.redis {
        wait_until("no client is subscribed", async || channels(redis).await == 0).await;
    }
}

#[tokio::test]
async fn polls_without_push_messages() {
    let group = Group::start(3).await;
    let url = format!("{}?protocol=resp2", group.url());
    let (locks, other) = (group.connect().await, connect(url).await);
    let guard = locks.lock("k").fenced().await.unwrap();
    let (next, released) = tokio::join!(other.lock("k").fenced().wait(PATIENCE), async {
        sleep(ms(300)).await;
        guard.release().await
    });
    released.unwrap();
    next.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn uses_a_new_token_in_each_round_until_the_wait_is_over() {
    let mut group = Group::start(3).await;
    let locks = group.connect().await;
    let log = group.servers[0].log();
    for redis in &mut group.redis[1..] {
        occupy(redis, "k", LONG_TTL).await;
    }
    let began = Instant::now();
    let error = locks.lock("k").fenced().wait(ms(2_000)).await.unwrap_err();
    let took = began.elapsed();
    assert!(error.is_busy() && error.to_string().contains("another program"), "{error}");
    assert!(took >= ms(2_000) && took < ms(2_000) + AT_ONCE, "{took:?}");
    log.settle().await;
    let commands = log.commands_on("k");
    let votes = commands.iter().filter(|entry| entry.is("SET"));
    let tokens: HashSet<_> = votes.clone().map(|entry| &entry.args[2]).collect();
    assert!(tokens.len() >= 3 && tokens.len() == votes.count(), "{tokens:?}");
    for redis in &mut group.redis[1..] {
        redis.del("k").await.unwrap();
    }
    group.wait_until_empty(AT_ONCE).await;
}

/// Otherwise, the next round could find the vote in its way.
#[tokio::test]
async fn releases_a_vote_that_arrives_with_the_refusals() {
    let mut group = Group::start(3).await;
    let locks = through_proxies(&group).await;
    for redis in &mut group.redis[1..] {
        occupy(redis, "k", LONG_TTL).await;
    }
    group.servers.iter().for_each(Server::pause);
    let requests = join_all(group.proxies.iter().map(|proxy| proxy.until_sent("EVAL")));
    let (end, ()) = tokio::join!(locks.lock("k").into_future(), async {
        requests.await;
        group.servers.iter().for_each(Server::resume);
        // Blocks the whole runtime until all replies are there. A server and a proxy each have one thread, so they
        // have passed the earlier reply on when a new connection gets its own.
        for proxy in &group.proxies {
            let mut redis = redis::Client::open(proxy.url()).unwrap().get_connection().unwrap();
            redis::cmd("PING").exec(&mut redis).unwrap();
        }
    });
    assert!(end.unwrap_err().is_busy());
    // Without an await: nothing happens in the background.
    let mut redis = redis::Client::open(group.servers[0].url()).unwrap().get_connection().unwrap();
    assert!(!redis::TypedCommands::exists(&mut redis, "k").unwrap(), "the vote is left");
}
