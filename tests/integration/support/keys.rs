//! The keys of a lock on the server.

use std::mem;
use std::time::Duration;

use harness::{LONG_TTL, eventually, run};
use redis::aio::MultiplexedConnection;
use redis::{AsyncTypedCommands as _, Script};

use super::{LONG, SHORTLY, millis};

/// The beginning of the names of the fence counters, which stay; there is at most one for each slot.
pub(crate) const FENCES: &str = "lock-runtime:fence:";
/// The fence counter of the lock `k`.
pub(crate) const FENCE_KEY: &str = "lock-runtime:fence:{25578}";
/// The queue of the lock `k`.
pub(crate) const QUEUE: &str = "{k}:queue";
/// The entries of the waiters for the lock `k`.
pub(crate) const WAITING: &str = "{k}:waiting";
/// The members of the lock `k`.
pub(crate) const MEMBERS: &str = "lock-runtime:members:{25578}:k";
/// The limits of the waiters for the lock `k`.
pub(crate) const LIMITS: &str = "lock-runtime:limits:{25578}:k";

/// Writes the key as a holder in another program would.
pub(crate) async fn occupy(redis: &mut MultiplexedConnection, key: &str, ttl: Duration) {
    let mut set = redis::cmd("SET");
    set.arg(key).arg("another program").arg("NX").arg("PX").arg(millis(ttl));
    set.exec_async(redis).await.unwrap();
}

/// Returns the remaining life of a key: -1 without an expiry, -2 without a key.
pub(crate) async fn pttl(redis: &mut MultiplexedConnection, key: &str) -> i64 {
    redis::cmd("PTTL").arg(key).query_async(redis).await.unwrap()
}

/// Waits until the lock is renewed on this server and its key has longer than `least` to live.
///
/// The key's remaining life grows only when the lock is renewed.
pub(crate) async fn wait_until_renewed(redis: &mut MultiplexedConnection, key: &str, least: i64) {
    let mut before = pttl(redis, key).await;
    eventually("the lock is renewed", SHORTLY * 2, async || {
        let left = pttl(redis, key).await;
        left > mem::replace(&mut before, left) && left > least
    })
    .await;
}

/// The remaining life of a key after [`shorten`], in milliseconds.
const SHORTENED: i64 = 30_000;

/// Shortens the life of the key of a lock with [`LONG_TTL`], so that its next renewal shows at once.
pub(crate) async fn shorten(redis: &mut MultiplexedConnection, key: &str) {
    let left = pttl(redis, key).await.try_into().unwrap_or(0);
    assert!(left > millis(LONG_TTL / 2), "with a shorter ttl, a routine renewal would show too");
    run(redis, &format!("PEXPIRE {key} {SHORTENED}")).await;
}

/// Waits until a lock with a shortened key is renewed. With [`LONG_TTL`], that shows the store's alarm.
pub(crate) async fn wait_until_renewed_early(redis: &mut MultiplexedConnection, key: &str) {
    let is_renewed = async || pttl(redis, key).await > SHORTENED;
    eventually("the lock is renewed early", SHORTLY, is_renewed).await;
}

/// Waits until `key` does not exist.
pub(crate) async fn wait_until_absent(
    redis: &mut MultiplexedConnection,
    key: &str,
    limit: Duration,
) {
    let what = format!("{key} is gone");
    eventually(&what, limit, async || !redis.exists(key).await.unwrap()).await;
}

/// Counts the keys on the server, except two kinds: the fence counters, which stay, and the
/// note that clients without a queue were seen, which stays for a minute.
pub(crate) async fn count_keys(redis: &mut MultiplexedConnection) -> usize {
    let script = Script::new(
        "local count = 0
         for _, key in ipairs(redis.call('KEYS', '*')) do
           local note = string.find(key, ':waiting$') and redis.call('HLEN', key) == 1
             and redis.call('HEXISTS', key, 'others') == 1 and redis.call('PTTL', key) >= 0
           if string.find(key, ARGV[1], 1, true) ~= 1 and not note then count = count + 1 end
         end
         return count",
    );
    script.arg(FENCES).invoke_async(redis).await.unwrap()
}

/// Adds the waiters of a process that was killed a moment ago to the queue of the lock `k`.
pub(crate) async fn add_dead_waiters(redis: &mut MultiplexedConnection, count: usize) {
    let mut commands = redis::pipe();
    for place in 1..=count {
        let word = format!("w10123456789ab-{place:032x}");
        commands.zadd(QUEUE, &word, place);
        commands.hset(WAITING, &word, "9999999999999 30000 0 lock-runtime:0123456789ab:0");
    }
    commands.expire(QUEUE, 60).expire(WAITING, 60).exec_async(redis).await.unwrap();
}

/// Waits until this many waiters are queued for `key`.
pub(crate) async fn wait_for_waiters(redis: &mut MultiplexedConnection, key: &str, count: usize) {
    let (what, queue) = (format!("{count} wait for {key}"), format!("{{{key}}}:queue"));
    eventually(&what, LONG, async || redis.zcard(&queue).await.unwrap() == count).await;
}

/// Returns the poll interval of the last waiter for `key` in milliseconds, or a little less. Its entry says until when
/// it counts as alive, which is three intervals after its last poll.
pub(crate) async fn last_poll_interval(redis: &mut MultiplexedConnection, key: &str) -> i64 {
    let script = Script::new(
        "local entry = redis.call('HGET', KEYS[2], redis.call('ZRANGE', KEYS[1], -1, -1)[1])
         local time = redis.call('TIME')
         return (string.match(entry, '%d+') - time[1] * 1000 - time[2] / 1000) / 3",
    );
    let keys = [format!("{{{key}}}:queue"), format!("{{{key}}}:waiting")];
    script.key(&keys).invoke_async(redis).await.unwrap()
}

/// Returns the words of the waiters for `key`, in the order of the queue.
pub(crate) async fn queued_words(redis: &mut MultiplexedConnection, key: &str) -> Vec<String> {
    redis.zrange(format!("{{{key}}}:queue"), 0, -1).await.unwrap()
}
