//! What operators see of locks.

mod incident;
mod support;

use std::time::SystemTime;

use every_store::unprefixed;
use harness::{Postgres, Server, eventually};
use support::{LIMIT, lockctl, output};

#[tokio::test]
async fn shows_and_releases_locks() {
    let redis = Server::start().await;
    let locks = unprefixed().connect(redis.url()).await.unwrap();
    let watch = lockctl(&redis, &["watch", "order:*", "--interval", "50ms"]);
    let order = locks.lock("order:42").await.unwrap();
    let _other = locks.lock("report").await.unwrap();
    let token = order.lease().token().unwrap().to_string();
    watch.line_matching(&format!("taken\torder:42\t{token}"), LIMIT).await;

    for pattern in ["order:*", "*:42", "order:42"] {
        let (code, lines) = output(&redis, &["list", pattern]).await;
        assert_eq!((code, lines.len()), (Some(0), 1), "{lines:?}");
        assert!(lines[0].starts_with(&format!("order:42\t{token}\t")), "{lines:?}");
    }
    let (code, lines) = output(&redis, &["inspect", "order:42", "--json"]).await;
    assert_eq!(code, Some(0));
    assert!(lines[0].contains(&format!(r#""holder":"{token}""#)), "{lines:?}");
    let waiting = tokio::spawn(locks.lock("order:42").wait(LIMIT).into_future());
    let line = format!("holder  {token}");
    eventually("the waiter is shown", LIMIT, async || {
        let (_, lines) = output(&redis, &["inspect", "order:42"]).await;
        assert_eq!(lines[0], line);
        lines.iter().any(|line| line.starts_with("waiter  "))
    })
    .await;
    waiting.abort();

    let other = token.replace(|_: char| true, "0");
    assert_eq!(output(&redis, &["release", "order:42", "--token", &other]).await.0, Some(64));
    assert_eq!(output(&redis, &["release", "order:42", "--token", &token]).await.0, Some(0));
    assert_eq!(output(&redis, &["release", "order:42", "--token", &token]).await.0, Some(1));
    watch.line_matching(&format!("released\torder:42\t{token}"), LIMIT).await;
    assert!(order.release().await.unwrap_err().is_lost());
}

#[tokio::test]
async fn warns_only_when_it_releases_a_connected_holder() {
    let redis = Server::start().await;
    let locks = unprefixed().connect(redis.url()).await.unwrap();
    let _alive = locks.lock("alive").await.unwrap();
    let exits = ["run", "--key", "dead", "--ttl", "5m", "--min-hold", "5m", "--", "true"];
    assert_eq!(output(&redis, &exits).await.0, Some(0));

    assert_eq!(output(&redis, &["release", "dead", "--force"]).await, (Some(0), vec![]));
    let (code, lines) = output(&redis, &["release", "alive", "--force"]).await;
    assert!(code == Some(0) && lines.concat().contains("still connected"), "{lines:?}");
}

/// The key may come from the request of a stranger.
#[tokio::test]
async fn shows_no_control_characters_of_a_key() {
    let redis = Server::start().await;
    let locks = unprefixed().connect(redis.url()).await.unwrap();
    let _held = locks.lock("order:\u{1b}[2J\n7").await.unwrap();
    let (_, lines) = output(&redis, &["list"]).await;
    assert!(lines[0].starts_with("order:\u{fffd}[2J\u{fffd}7\t"), "{lines:?}");
}

#[tokio::test]
async fn says_how_to_find_a_key_that_is_masked() {
    let redis = Server::start().await;
    let run = async |line: &str| {
        let line = format!("--prefix lock: {line}");
        let (code, lines) = output(&redis, &line.split(' ').collect::<Vec<_>>()).await;
        (code, lines.join("\n"))
    };
    for (line, listing) in [
        ("inspect lock:order:…123", "list"),
        ("inspect order:…123", "list"),
        ("release order:…123 --force", "list"),
        ("release order:…123 --token 9473739a6bb1-01a2fdef73bf7b888d21b426b78db515", "list"),
        ("forget order:…123", "records"),
    ] {
        let (code, text) = run(line).await;
        assert!(
            text.contains("is masked") && text.ends_with(&format!("{listing} 'order:*123'")),
            "{text}"
        );
        assert!(code == Some(64) && !text.contains("is free"), "{line}: {text}");
    }
    // A real key may have that character too.
    assert_eq!(run("run --key more… --min-hold 30s -- true").await.0, Some(0));
    assert_eq!(run("inspect more…").await.0, Some(0));
}

#[tokio::test]
async fn prints_completions() {
    let (code, lines) = output(&Server::start().await, &["completions", "bash"]).await;
    assert_eq!(code, Some(0));
    assert!(lines.iter().any(|line| line.contains("_lockctl")));
}

#[tokio::test]
async fn writes_a_manual_page_for_each_command() {
    let (redis, folder) = (Server::start().await, tempfile::tempdir().unwrap());
    let path = folder.path().to_str().unwrap();
    assert_eq!(output(&redis, &["man", path]).await.0, Some(0));
    let (_, help) = output(&redis, &["--help"]).await;
    let listed = help.iter().skip_while(|line| *line != "Commands:").skip(1);
    let commands: Vec<_> = listed
        .map_while(|line| line.split_whitespace().next())
        .filter(|name| *name != "help")
        .collect();
    assert!(commands.contains(&"run") && commands.contains(&"man"), "{help:?}");

    for command in commands {
        let page = folder.path().join(format!("lockctl-{command}.1"));
        let page = std::fs::read_to_string(page).expect(command).replace("\\-", "-");
        let (_, help) = output(&redis, &[command, "-h"]).await;
        let words = help.iter().filter_map(|line| line.trim().split([' ', '[']).next());
        for option in words.filter(|word| word.starts_with("--")) {
            assert!(page.contains(option), "the page of `{command}` lacks {option}");
        }
    }
    for hidden in ["lockctl-exec.1", "lockctl-kill-orphans.1"] {
        assert!(!folder.path().join(hidden).exists());
    }
}

#[tokio::test]
async fn escapes_and_cuts_the_content_of_a_key() {
    let redis = Server::start().await;
    let value = "x\nwaiter  forged \u{1b}[2J\u{9b}".repeat(10_000);
    let mut connection = redis.connection().await;
    redis::cmd("SET").arg("k").arg(value).exec_async(&mut connection).await.unwrap();
    for (args, count) in [
        (&["inspect", "k"][..], 2),
        (&["inspect", "k", "--json"], 1),
        (&["release", "k", "--force"], 1),
    ] {
        let (_, lines) = output(&redis, args).await;
        assert_eq!(lines.len(), count, "{args:?}");
        assert!(lines[0].contains("forged") && lines[0].len() < 1_000, "{args:?}");
        assert!(!lines[0].contains(char::is_control), "{lines:?}");
    }
}

#[tokio::test]
async fn shows_locks_to_a_user_that_may_not_take_them() {
    let redis = Server::builder().config("user viewer on >pw ~* +@all -@write").start().await;
    let _held = unprefixed().connect(redis.url()).await.unwrap().lock("k").await.unwrap();
    let url = redis.url_as("viewer", "pw");
    let (code, lines) = output(&redis, &["--url", &url, "list"]).await;
    assert!(code == Some(0) && lines[0].starts_with("k\t"), "{lines:?}");
}

#[tokio::test]
async fn lists_redlock_for_a_user_that_may_not_take_locks() {
    let start = || Server::builder().config("user viewer on >pw ~* +@all -@write").start();
    let servers = futures_util::future::join_all([start(), start(), start()]).await;
    let hosts: Vec<_> = servers.iter().map(|server| server.addr().to_string()).collect();
    let url = format!("redlock://viewer:pw@{}", hosts.join(","));
    assert_eq!(output(&servers[0], &["--url", &url, "list"]).await, (Some(0), vec![]));
    assert_eq!(output(&servers[0], &["--url", &url, "forget", "k"]).await.0, Some(69));
}

#[tokio::test]
async fn prints_the_time_of_a_change() {
    let redis = Server::start().await;
    let before = SystemTime::now();
    let _held = unprefixed().connect(redis.url()).await.unwrap().lock("k").await.unwrap();
    let text = lockctl(&redis, &["watch"]).line_matching("taken", LIMIT).await;
    let json = lockctl(&redis, &["watch", "--json"]).line_matching("taken", LIMIT).await;
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    for time in [text.split('\t').nth(3), json["time"].as_str()] {
        let time = humantime::parse_rfc3339(time.unwrap()).unwrap();
        assert!((before..SystemTime::now()).contains(&time));
    }
}

#[tokio::test]
async fn shows_the_holder_if_the_record_is_unreadable() {
    let redis =
        Server::builder().config("user app on >pw ~k ~{k}:* ~lock-runtime:fence:* &* +@all");
    let redis = redis.start().await;
    let _held = unprefixed().connect(redis.url()).await.unwrap().lock("k").await.unwrap();
    let url = redis.url_as("app", "pw");
    let (code, lines) = output(&redis, &["--url", &url, "inspect", "k", "--json"]).await;
    let text = lines.concat();
    assert!(code == Some(0) && text.contains(r#""holder":""#), "{text}");
    assert!(text.contains("record is unknown") && !text.contains("done_for_ms"), "{text}");
}

#[tokio::test]
async fn names_the_process_of_a_holder() {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    let process = format!(" {}@{}", std::process::id(), host.trim());
    let (redis, postgres) = (Server::start().await, Postgres::start().await);
    let info = redis::cmd("CLIENT").arg("INFO").take();
    let info: String = info.query_async(&mut redis.connection().await).await.unwrap();
    let serializable = postgres.url() + "?options=-cdefault_transaction_isolation%3Dserializable";
    for (url, is_known) in
        [(redis.url(), info.contains("lib-name=")), (serializable, true), (postgres.url(), true)]
    {
        let locks = unprefixed().connect(&url).await.unwrap();
        for (title, permits) in [("process", 1), ("member", 2)] {
            let guard = locks.lock("k").permits(permits).await.unwrap();
            let (_, lines) = output(&redis, &["--url", &url, "inspect", "k"]).await;
            let is_shown = |line: &String| line.starts_with(title) && line.ends_with(&process);
            assert_eq!(lines.iter().any(is_shown), is_known, "{url}: {lines:?}");
            assert_eq!(lines.concat().contains("address"), permits == 1, "{url}: {lines:?}");
            guard.release().await.unwrap();
        }
    }
}
