//! `--long`, `records` and the hints: what helps an operator to find a stuck lock.

use std::time::{Duration, SystemTime};

use harness::{Child, Clock, PgBouncer, Postgres, Server, eventually, run};
use lock_runtime::{Key, LockManager, redis_lock};
use serde_json::{Value, json};

use crate::support::{LIMIT, lockctl_at, with_choices};
use every_store::unprefixed;

const DAY: Duration = Duration::from_secs(86_400);

/// Runs `lockctl` with these words, and returns its exit code, its standard output and its standard error.
fn call(url: &str, words: &str) -> (i32, String, String) {
    let mut command = with_choices(env!("CARGO_BIN_EXE_lockctl"));
    command.args(["--url", url, "--timeout", "10s"]).args(words.split(' '));
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

/// Runs a command with `--json`, and returns its objects.
fn objects(url: &str, words: &str) -> Vec<Value> {
    let (code, text, messages) = call(url, &format!("{words} --json"));
    assert_eq!(code, 0, "{messages}");
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns the arguments of a `run` that holds a lock until it is killed.
fn holding(options: &str) -> Vec<&str> {
    let run = ["--timeout", "10s", "run", "--ttl", "5m", "--wait", "5m"].into_iter();
    run.chain(options.split(' '))
        .chain(["--", "sh", "-c", "echo started; exec sleep 600"])
        .collect()
}

async fn hold(url: &str, options: &str) -> Child {
    let holder = lockctl_at(url, &holding(options));
    holder.line_matching("started", LIMIT).await;
    holder
}

async fn record(locks: &LockManager, key: impl Into<Key>) {
    let guard = locks.lock(key).once(DAY).await.unwrap();
    guard.mark_done();
    guard.release().await.unwrap();
}

fn connected(url: &str, key: &str) -> Value {
    objects(url, &format!("list --long {key}"))[0]["connected"].clone()
}

/// Kills a holder, and waits until it is shown as no longer connected.
async fn assert_shows_a_death(url: &str, holder: Child, key: &str) {
    assert_eq!(connected(url, key), true, "{url}");
    holder.kill();
    eventually("the holder is gone", LIMIT, async || connected(url, key) == false).await;
}

#[tokio::test]
async fn lists_the_oldest_first_and_no_negative_age() {
    let redis = Server::start().await;
    let url = redis.url();
    let mut holders = Vec::new();
    for (key, ahead) in [("ahead", 3_600), ("minutes", -600), ("old", -2 * 86_400), ("recent", 0)] {
        let (clock, mut command) = (Clock::new(), with_choices(env!("CARGO_BIN_EXE_lockctl")));
        clock.set(ahead);
        clock.apply_to(&mut command);
        let holder =
            Child::spawn(command.env("LOCK_URL", &url).args(holding(&format!("--key {key}"))));
        holder.line_matching("started", LIMIT).await;
        holders.push((holder, clock));
    }
    let version_4 = "w11f0c2b7d9a3e-5b6f0d6c8d1c4e0fa2b3c4d5e6f70819";
    run(&mut redis.connection().await, &format!("SET released {version_4} EX 600")).await;

    let (code, text, messages) = call(&url, "list --long");

    let rows: Vec<Vec<_>> = text.lines().map(|line| line.split('\t').collect()).collect();
    let keys: Vec<_> = rows.iter().map(|row| row[0]).collect();
    assert_eq!((code, keys), (0, vec!["old", "minutes", "recent", "ahead", "released"]));
    assert_eq!(rows[0][3], "2d00h");
    assert!(rows[1][3].starts_with('1') && rows[1][3].find('m') == Some(2), "{text}");
    assert_eq!(rows[3][3..], ["unknown", "0", "yes"]);
    assert_eq!(rows[4][3..], ["unknown", "0", "unknown"]);
    assert!(messages.contains("clock is ahead"), "{messages}");
}

#[tokio::test]
async fn shows_members_and_waiters_only_with_long() {
    let redis = Server::start().await;
    let url = redis.url();
    let (dead, _live) =
        (hold(&url, "--key k --permits 2").await, hold(&url, "--key k --permits 2").await);
    let _waiter = lockctl_at(&url, &holding("--key k --permits 2"));
    dead.kill();
    let inspect = || call(&url, "inspect k --long").1;
    eventually("one member is gone, and one client waits", LIMIT, async || {
        let text = inspect();
        text.contains("connected=no") && text.contains("\nwaiters   1\nwaiter    ")
    })
    .await;

    let text = inspect();
    assert_eq!((text.matches(" age=").count(), text.matches("connected=yes").count()), (3, 2));
    assert!(!text.contains("unknown") && !text.contains("\nage"), "{text}");
    let lock = objects(&url, "inspect k --long").remove(0);
    for client in [&lock["members"][0], &lock["members"][1], &lock["queue"][0]] {
        assert!(client["age_ms"].is_u64() && client["connected"].is_boolean(), "{lock}");
    }
    assert_eq!(lock["queue"][0]["waiter"], lock["waiters"][0]);
    for group in [lock, objects(&url, "list --long").remove(0)] {
        let shown = json!([group["age_ms"], group["connected"], group["waiter_count"]]);
        assert_eq!(shown, json!([null, null, 1]));
    }

    assert_eq!(call(&url, "list").1.split('\t').count(), 3);
    for words in ["inspect k", "inspect k --json", "list --json"] {
        let text = call(&url, words).1;
        let added = ["age", "connected", "waiters ", "waiter_count", "queue"];
        assert!(!added.iter().any(|word| text.contains(word)), "{text}");
    }
}

#[tokio::test]
async fn shows_a_death_in_redis_only_if_it_can_tell() {
    let redis = Server::builder()
        .config("user nameless on >pw ~* &* +@all -client|setname")
        .config("user blind on >pw ~* &* +@all -client|list -zrange");
    let redis = redis.start().await;
    let replica = Server::builder().config(&format!("replicaof 127.0.0.1 {}", redis.port()));
    let replica = replica.config("user viewer on >pw ~* +@all -@write -info").start().await;
    let _nameless = hold(&redis.url_as("nameless", "pw"), "--key nameless").await;
    let holder = hold(&redis.url(), "--key k").await;
    redis.wait_for_replicas(1).await;

    assert_eq!(connected(&redis.url(), "nameless"), Value::Null);
    let lock = objects(&redis.url_as("blind", "pw"), "list --long k").remove(0);
    assert_eq!(json!([lock["connected"], lock["waiter_count"]]), json!([null, null]));
    let token = lock["holder"].as_str().unwrap();
    let viewer = unprefixed().connect_lazy(replica.url_as("viewer", "pw")).unwrap();
    assert_eq!(viewer.are_connected(&[token]).await, [None], "a replica has other clients");
    assert_shows_a_death(&redis.url(), holder, "k").await;
}

#[tokio::test]
async fn shows_a_death_in_postgres_only_if_it_can_tell() {
    let server = Postgres::start().await;
    let (direct, pooler) = (server.url(), PgBouncer::start(&server).await);
    let hidden = hold(&pooler.url(), "--key pooled").await;
    let _renamed = hold(&format!("{direct}?application_name=shop"), "--key renamed").await;

    for url in [&direct, &pooler.url()] {
        assert_eq!(connected(url, "pooled"), Value::Null);
        assert_eq!(connected(url, "renamed"), Value::Null);
    }
    // The pooler's backends keep the name of their last client.
    hidden.kill();
    assert_eq!(connected(&direct, "pooled"), Value::Null);
    assert_shows_a_death(&direct, hold(&direct, "--key a").await, "a").await;
    let holder = hold(&direct, "--key b").await;
    let standby = server.start_standby().await;
    assert_eq!(connected(&standby.url(), "b"), Value::Null, "a standby has other clients");
    assert_shows_a_death(&pooler.url(), holder, "b").await;
}

#[tokio::test]
async fn lists_records_or_says_why_it_cannot() {
    let redis = Server::builder().config("user app on >pw ~app:* ~lock-runtime:fence:* &* +@all");
    let redis = redis.start().await;
    let url = redis.url();
    let locks = unprefixed().connect(&url).await.unwrap();
    for key in ["app:mail:\u{1b}[2J", "app:hook:2", "app:hook:1", "other:hook:3"] {
        record(&locks, key).await;
    }
    // More keys than one step of the scan looks at.
    let fill = "for n = 1, 5000 do redis.call('SET', 'cache:' .. n, 1) end";
    redis::cmd("EVAL").arg(fill).arg(0).exec_async(&mut redis.connection().await).await.unwrap();

    let (code, text, _) = call(&url, "records --prefix app:");
    let rows: Vec<_> = text.lines().map(|line| line.split_once("\t23h5").unwrap().0).collect();
    assert_eq!((code, rows), (0, vec!["hook:1", "hook:2", "mail:\u{fffd}[2J"]));
    let found = objects(&url, "records *:3");
    assert!(found.len() == 1 && found[0]["key"] == "other:hook:3", "{found:?}");
    assert!(found[0]["done_for_ms"].as_u64().unwrap() > 86_000_000);

    let (code, text, messages) = call(&redis.url_as("app", "pw"), "records");
    assert!(code == 69 && text.is_empty() && messages.contains("permission"), "{messages}");
}

#[tokio::test]
async fn shows_a_recorded_value_only_on_request() {
    let redis =
        Server::builder().config("user viewer on >pw ~k ~{k}:* ~lock-runtime:[dfm]* &* +@all");
    let redis = redis.start().await;
    let url = redis.url();
    let locks = unprefixed().connect(&url).await.unwrap();
    let receipt = "secret \u{1b}[2J\u{9b}\u{202e}\n".repeat(100);
    let guard = locks.lock("k").once(DAY).replay().await.unwrap();
    guard.mark_done_with(&receipt);
    guard.release().await.unwrap();
    record(&locks, "plain").await;

    for words in ["inspect k --long", "inspect k --json", "records", "records --json", "list"] {
        assert!(!call(&url, words).1.contains("secret"), "{words}");
    }
    assert_eq!(objects(&url, "records").len(), 2, "the key of the value is no record");

    let (code, text, _) = call(&url, "inspect k --value");
    let line = text.lines().find_map(|line| line.strip_prefix("value   ")).unwrap();
    assert!(code == 1 && line.chars().all(|c| c == ' ' || c.is_ascii_graphic()), "{line:?}");
    assert_eq!(serde_json::from_str::<String>(line).unwrap(), receipt);
    let lock: Value = serde_json::from_str(&call(&url, "inspect k --value --json").1).unwrap();
    assert_eq!(serde_json::from_str::<String>(lock["value"].as_str().unwrap()).unwrap(), receipt);

    assert!(call(&url, "inspect plain --value --json").1.contains(r#""value":null"#));
    let (_, text, messages) = call(&redis.url_as("viewer", "pw"), "inspect k --value --json");
    assert!(text.contains("done_for_ms") && !text.contains("value"), "{text}");
    assert!(messages.contains("value is unknown"), "{messages}");
}

#[tokio::test]
async fn hints_at_escaping_and_at_a_missing_star() {
    #[redis_lock(key = "webhook:<id>:paid", ttl = "30s", once = "1h", on_cancel = "stop", done = Ok(()), manager = locks)]
    async fn deliver(locks: &LockManager, id: &str) -> Result<(), lock_runtime::LockError> {
        Ok(())
    }
    let redis = Server::start().await;
    let url = redis.url();
    let locks = unprefixed().connect(&url).await.unwrap();
    deliver(&locks, "evt:{1}%").await.unwrap();
    let _held = locks.lock_all(["export:7", "webhook:evt%3A1"]).ttl(LIMIT * 10).await.unwrap();

    for (words, expected_code, hint) in [
        ("inspect webhook:evt:1", 1, Some("'webhook:evt%3A1'")),
        ("release webhook:evt:1 --force", 1, Some("'webhook:evt%3A1'")),
        ("forget webhook:evt:{1}%:paid", 1, Some("'webhook:evt%3A%7B1%7D%25:paid'")),
        ("list export", 0, Some("'export*'")),
        ("list webhook:evt:*", 0, Some("'webhook:evt%3A*'")),
        ("records webhook", 0, Some("'webhook*'")),
        ("records webhook:evt:", 0, Some("'webhook:evt%3A*'")),
        ("inspect export:*", 1, Some("list 'export:*'")),
        ("release export:* --force", 1, Some("list 'export:*'")),
        ("forget webhook:*", 1, Some("records 'webhook:*'")),
        ("inspect page?id=1", 1, None),
        ("inspect webhook:evt:2", 1, None),
        ("list import", 0, None),
        ("list webhook:other:*", 0, None),
    ] {
        let (code, text, messages) = call(&url, words);
        let given = messages.split_once("; try ").map(|(_, hint)| hint.trim_end());
        assert_eq!((code, &*text, given), (expected_code, "", hint), "{words}");
    }
    lockctl_at(&url, &["watch", "export"]).line_matching("try 'export*'", LIMIT).await;
}

#[tokio::test]
async fn hints_at_a_key_that_repeats_the_prefix() {
    let redis = Server::start().await;
    let url = redis.url();
    let locks = unprefixed().key_prefix("lock:").connect(&url).await.unwrap();
    let _held = locks.lock("account:20").ttl(LIMIT * 10).await.unwrap();
    let paid = locks.lock("charge:7").once(DAY).await.unwrap();
    paid.mark_done();
    paid.release().await.unwrap();

    for (words, expected_code, hint) in [
        ("inspect lock:account:20", 1, Some("'account:20'")),
        ("release lock:account:20 --force", 1, Some("'account:20'")),
        ("forget lock:charge:7", 1, Some("'charge:7'")),
        ("list lock:account:*", 0, Some("'account:*'")),
        ("records lock:*", 0, Some("'*'")),
        ("inspect lock:account:21", 1, None),
        ("inspect lock:", 1, None),
        ("list lock:order:*", 0, None),
    ] {
        let (code, text, messages) = call(&url, &format!("--prefix lock: {words}"));
        let given = messages.split_once("; try ").map(|(_, hint)| hint.trim_end());
        assert_eq!((code, &*text, given), (expected_code, "", hint), "{words}");
    }
}

#[tokio::test]
async fn shows_the_outcome_of_a_job_in_place_of_done() {
    let (redis, postgres) = (Server::start().await, Postgres::start().await);
    for url in [redis.url(), postgres.url()] {
        let locks = unprefixed().timeout(LIMIT).connect(&*url).await.unwrap();
        let due = SystemTime::now() - Duration::from_secs(60);
        for (job, result, outcome) in [("bad", Err("no"), "failed"), ("good", Ok(()), "succeeded")]
        {
            locks.job(job).catch_up(DAY).at([due], async |_| result).await.unwrap();

            let (code, text, _) = call(&url, &format!("inspect {job}#begun"));
            let (_, json, _) = call(&url, &format!("inspect {job}#begun --json"));

            let due = humantime::format_rfc3339_seconds(due);
            let shown = format!(
                "note    on the last run of the job {job:?}\ndue     {due}\noutcome {outcome}\n\
                 next    unknown: the run was the last one, was made up by hand, or outlasted the next time\n"
            );
            assert_eq!((code, text), (1, shown));
            let fields: serde_json::Map<_, _> = serde_json::from_str(&json).unwrap();
            assert_eq!(fields.keys().collect::<Vec<_>>(), ["done_for_ms", "holder", "key"]);
        }
    }
}

/// If no instance is up at that time, nothing else in the note shows the missed run.
#[tokio::test]
async fn shows_when_the_next_run_of_a_job_is_due() {
    let (redis, postgres) = (Server::start().await, Postgres::start().await);
    for url in [redis.url(), postgres.url()] {
        let locks = unprefixed().timeout(LIMIT).connect(&*url).await.unwrap();
        let (due, next) = (SystemTime::now() - LIMIT, SystemTime::now() + DAY);
        let job = locks.job("billing").catch_up(DAY);
        tokio::spawn(job.at([due, next], async |_| Ok::<_, &str>(())));
        let has_run = async || !locks.records("billing:").await.unwrap().is_empty();
        eventually("the run has succeeded", LIMIT, has_run).await;
        locks.shutdown_within(LIMIT).await;

        let (_, text, _) = call(&url, "inspect billing#begun");

        let next = humantime::format_rfc3339_seconds(next);
        assert!(text.ends_with(&format!("outcome succeeded\nnext    {next}\n")), "{text}");
    }
}

#[tokio::test]
async fn calls_a_record_done_only_if_it_is_known_to_be_no_note() {
    let redis = Server::start().await;
    let user = "ACL SETUSER viewer on >secret ~k* ~{k*}* ~lock-runtime:done:* &* +@all";
    run(&mut redis.connection().await, user).await;
    call(&redis.url(), "run --key k#begun --once 1d -- true");

    assert!(call(&redis.url(), "inspect k#begun").1.starts_with("done "));
    let (_, text, _) = call(&redis.url_as("viewer", "secret"), "inspect k#begun");
    assert!(text.contains("outcome unknown: ") && !text.contains("done "), "{text}");
}
