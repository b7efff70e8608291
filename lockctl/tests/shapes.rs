//! Several keys, `--once`, `--permits` and `--shared`.

mod support;

use every_store::unprefixed;
use harness::{Child, Server, Signal, run};
use lock_runtime::Fence;
use serde_json::Value;
use support::{LIMIT, lockctl, output};

/// Runs `lockctl` with these words, and returns its exit code and its output.
async fn words(redis: &Server, words: &str) -> (i32, String) {
    let (code, lines) = output(redis, &words.split(' ').collect::<Vec<_>>()).await;
    (code.unwrap(), lines.join("\n"))
}

/// Starts a command that exits with 0 at SIGHUP and SIGTERM.
async fn hold(redis: &Server, options: &str) -> Child {
    let script = "trap 'exit 0' HUP TERM; echo started; while :; do sleep 0.05; done";
    let args = ["run"].into_iter().chain(options.split(' ')).chain(["--", "sh", "-c", script]);
    let holder = lockctl(redis, &args.collect::<Vec<_>>());
    holder.line_matching("started", LIMIT).await;
    holder
}

#[tokio::test]
async fn holds_all_keys_or_none() {
    let redis = Server::start().await;
    let _holder = hold(&redis, "--key c --key b --key c").await;
    for key in ["b", "c"] {
        let (code, text) = words(&redis, &format!("run --key a --key {key} -- true")).await;
        assert!(code == 75 && text.contains(&format!("\"{key}\" is busy")), "{text}");
        assert_eq!(words(&redis, "inspect a").await.0, 1);
    }
}

#[tokio::test]
async fn passes_fences_in_the_order_of_the_options() {
    const FLOOR: u64 = 1 << 52;
    let redis = Server::start().await;
    let ahead = unprefixed().fence_floor(Fence::new(FLOOR)).connect(redis.url()).await.unwrap();
    ahead.lock("p:b").fenced().await.unwrap().release().await.unwrap();
    let run = "run --prefix p: --key b --key a -- printenv LOCK_FENCE_1 LOCK_FENCE_2 LOCK_FENCE";
    let (_, text) = words(&redis, run).await;
    let is_ahead: Vec<_> = text.lines().map(|line| line.parse::<u64>().unwrap() > FLOOR).collect();
    assert_eq!(is_ahead, [true, false]);
}

#[tokio::test]
async fn hides_the_fence_of_an_outer_lock() {
    let outer = ["run", "--key", "a", "--", env!("CARGO_BIN_EXE_lockctl")];
    let inner = ["run", "--key", "b", "--shared", "--", "printenv", "LOCK_KEY", "LOCK_FENCE"];
    assert_eq!(output(&Server::start().await, &[&outer[..], &inner].concat()).await.1, ["b"]);
}

#[tokio::test]
async fn skips_a_success_until_it_is_forgotten() {
    let redis = Server::start().await;
    let run = "run --key k --once 2d -- echo charged";
    assert_eq!(words(&redis, "run --key k --once 2d -- false").await.0, 1);
    assert_eq!(words(&redis, run).await, (0, "charged".into()));
    let (code, text) = words(&redis, run).await;
    assert!(code == 0 && !text.contains("charged"), "{text}");

    let (code, text) = words(&redis, "inspect k").await;
    assert!(code == 1 && text.contains("done    for another 1day 23h"), "{text}");
    assert!(words(&redis, "inspect k --json").await.1.contains(r#""done_for_ms":172"#));
    assert_eq!(words(&redis, "forget k").await.0, 0);
    assert_eq!(words(&redis, "forget k").await.0, 1);
    assert_eq!(words(&redis, run).await, (0, "charged".into()));
}

#[tokio::test]
async fn records_no_interrupted_command() {
    let redis = Server::start().await;
    for signal in [Signal::TERM, Signal::HUP] {
        let holder = hold(&redis, "--key k --once 1h").await;
        holder.send(signal);
        assert!(holder.exited(LIMIT).await.success());
    }
    assert_eq!(words(&redis, "run --key k --once 1h -- echo ran").await, (0, "ran".into()));
}

#[tokio::test]
async fn shows_and_revokes_the_holders_of_permits() {
    let redis = Server::start().await;
    let _first = hold(&redis, "--key k --permits 2").await;
    let _second = hold(&redis, "--key k --permits 2").await;
    assert_eq!(words(&redis, "run --key k --permits 2 -- true").await.0, 75);
    assert_eq!(words(&redis, "inspect k").await.1.matches(" permits=2").count(), 2);

    let lock: Value = serde_json::from_str(&words(&redis, "inspect k --json").await.1).unwrap();
    let member = lock["members"][1]["holder"].as_str().unwrap();
    assert_eq!(words(&redis, &format!("release k --token {member}")).await.0, 0);
    assert_eq!(words(&redis, "run --key k --permits 2 -- true").await.0, 0);
    assert_eq!(words(&redis, "run --key k -- true").await.0, 75);
}

#[tokio::test]
async fn admits_readers_but_no_writer() {
    let redis = Server::start().await;
    let _readers = [hold(&redis, "--key k --shared").await, hold(&redis, "--key k --shared").await];
    assert_eq!(words(&redis, "run --key k -- true").await.0, 75);
    assert_eq!(words(&redis, "release k --force").await.0, 0);
    assert_eq!(words(&redis, "run --key k -- true").await.0, 0);
}

#[tokio::test]
async fn refuses_options_that_contradict_each_other() {
    let redis = Server::start().await;
    for (options, named) in [
        ("--key b --once 1h", "`once`"),
        ("--shared --once 1h", "cannot be used with"),
        ("--shared --permits 2", "cannot be used with"),
        ("--permits 0", "`permits`"),
        ("--permits 2 --min-hold 1s", "`min_hold`"),
    ] {
        let (code, text) = words(&redis, &format!("run --key a {options} -- true")).await;
        assert!(code == 64 && text.contains(named), "{options}: {text}");
    }
}

#[tokio::test]
async fn names_the_lost_key_of_several() {
    let redis = Server::start().await;
    let holder = hold(&redis, "--key a --key b --ttl 6s --grace 100ms").await;
    run(&mut redis.connection().await, "DEL b").await;
    let line = holder.line_matching("the command was stopped", LIMIT).await;
    assert!(line.contains(r#"lock "b" was lost"#), "{line}");
}

#[tokio::test]
async fn reports_a_success_that_is_not_recorded() {
    let redis = Server::start().await;
    let deny = format!("redis-cli -u {} ACL SETUSER default resetkeys ~k", redis.url());
    let (code, text) = words(&redis, &format!("run --key k --ttl 5s --once 1h -- {deny}")).await;
    assert!(code == 0 && text.contains("not recorded"), "{text}");
}
