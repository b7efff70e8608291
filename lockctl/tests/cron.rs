//! `lockctl run` under cron, which sends a mail for any output.

mod support;

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;

use harness::{Child, Server, run};
use lock_runtime::Token;
use redis::AsyncTypedCommands as _;
use support::{LIMIT, lockctl, output};

const README: &str = include_str!("../README.md");

/// Returns the command of each job in the README's crontab, as cron would run it on a host whose programs are in
/// `folder`. It has only the variables of the crontab, and it ends at the first `%`.
fn jobs(redis: &Server, folder: &Path) -> Vec<Command> {
    let crontab = README.split("```crontab\n").nth(1).unwrap().split("```").next().unwrap();
    let crontab = crontab
        .replace("redis.example.com", &redis.addr().to_string())
        .replace("/usr/local/bin", folder.to_str().unwrap());
    let lines = crontab.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let (variables, jobs): (Vec<_>, Vec<_>) =
        lines.partition(|line| line.starts_with(char::is_uppercase));
    let job = |line: &str| {
        let command = line.splitn(6, ' ').last().unwrap().split('%').next().unwrap();
        let mut shell = Command::new("env");
        shell
            .current_dir(folder)
            .arg("-i")
            .args(&variables)
            .arg("LOCKCTL_TIMEOUT=10s")
            .args(["/bin/sh", "-c", command]);
        shell
    };
    jobs.into_iter().map(job).collect()
}

#[tokio::test]
async fn runs_each_job_of_the_readme_on_one_of_three_hosts() {
    let redis = Server::builder().config("appendonly yes").start().await;
    let folder = tempfile::tempdir().unwrap();
    run(&mut redis.connection().await, "ACL SETUSER app on >p#ss ~* &* +@all").await;
    symlink(env!("CARGO_BIN_EXE_lockctl"), folder.path().join("lockctl")).unwrap();
    for name in ["sync-stock", "send-report", "prune", "dump"] {
        fs::write(folder.path().join(name), "#!/bin/sh\necho \"$LOCK_KEY\"\n").unwrap();
        fs::set_permissions(folder.path().join(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
    let mut mails = Vec::new();

    for job in jobs(&redis, folder.path()) {
        for host in [(); 3].map(|()| Child::spawn(&job)) {
            assert!(host.exited(LIMIT).await.success(), "{:?}", host.lines());
            mails.extend(host.lines());
        }
    }

    assert!(
        matches!(&mails[..], [sync, report, prune] if sync == "sync" && report.starts_with("report:20") && prune == "backup"),
        "{mails:?}"
    );
    assert_eq!(fs::read_to_string(folder.path().join("shop.sql")).unwrap(), "backup\n");
}

#[test]
fn shows_no_command_that_cron_would_cut() {
    let cut: Vec<_> =
        README.lines().filter(|line| line.contains("--key") && line.contains('%')).collect();
    assert_eq!(cut, [""; 0]);
}

#[tokio::test]
async fn reports_errors_and_losses_although_it_is_quiet() {
    let redis = Server::start().await;
    let mut connection = redis.connection().await;
    connection.set("data", "for ever").await.unwrap();
    let quietly =
        |key, command| ["run", "--quiet", "--key", key, "--ttl", "4s", "--", "sh", "-c", command];

    connection.set_ex("cache", "for a day", 86_400).await.unwrap();
    for key in ["data", "cache"] {
        let (code, lines) = output(&redis, &quietly(key, "true")).await;
        assert!(code == Some(75) && lines.concat().contains("`key_prefix`"), "{lines:?}");
    }

    connection.set("persisted", Token::random().unwrap().to_string()).await.unwrap();
    let (code, lines) = output(&redis, &quietly("persisted", "true")).await;
    assert!(code == Some(75) && lines.concat().contains("without an expiry"), "{lines:?}");

    let holder = lockctl(&redis, &quietly("k", "echo started; exec sleep 600"));
    holder.line_matching("started", LIMIT).await;
    assert_eq!(output(&redis, &quietly("k", "true")).await, (Some(75), Vec::new()));
    connection.del("k").await.unwrap();
    assert_eq!(holder.exited(LIMIT).await.code(), Some(70));
    assert!(holder.lines().concat().contains("was lost"), "{:?}", holder.lines());

    redis.kill();
    let (code, lines) = output(&redis, &quietly("k", "true")).await;
    assert!(code == Some(69) && lines.concat().contains("connect failed"), "{lines:?}");
}

#[tokio::test]
async fn names_wait_only_if_none_was_given() {
    let redis = Server::start().await;
    output(&redis, &["run", "--key", "k", "--ttl", "5m", "--min-hold", "5m", "--", "true"]).await;
    for (option, is_named) in [("--timeout", true), ("--wait", false)] {
        let (code, lines) =
            output(&redis, &["run", "--key", "k", option, "2s", "--", "true"]).await;
        assert_eq!(
            (code, lines.concat().contains("add `--wait`")),
            (Some(75), is_named),
            "{lines:?}"
        );
    }
}

#[tokio::test]
async fn names_wait_as_the_limit_on_a_silent_store() {
    let redis = Server::start().await;
    redis.pause();
    let args = ["run", "--connect-timeout", "1s", "--wait", "5s", "--key", "k", "--", "true"];

    let (code, lines) = output(&redis, &args).await;

    let limits: Vec<_> =
        lines.iter().filter_map(|line| Some(line.split_once("; gave up ")?.1)).collect();
    assert_eq!((code, limits), (Some(69), vec!["at the end of `--wait`"]), "{lines:?}");
}

#[tokio::test]
async fn accepts_each_option_at_its_limit() {
    let redis = Server::start().await;
    let keys = (1..256).map(|number| format!("--key k{number}")).collect::<Vec<_>>().join(" ");
    let long_key = format!("--key {}", "x".repeat(4_096));
    for (number, (options, code)) in [
        ("--max-hold 24h", 0),
        ("--max-hold 24h --ttl 24h --min-hold 24h", 0),
        ("--max-hold 24h1s", 64),
        ("--ttl 24h --min-hold 24h", 0),
        ("--ttl 30s --grace 6s", 0),
        ("--max-hold 30s --min-hold 30s", 0),
        ("--once 400d", 0),
        ("--permits 1000000", 0),
        ("--timeout 1m --connect-timeout 10m", 0),
        ("--busy-exit-code 255", 0),
        (&keys, 0),
        (&long_key, 0),
    ]
    .into_iter()
    .enumerate()
    {
        let line = format!("run --key own:{number} {options} -- true");
        let (found, lines) = output(&redis, &line.split(' ').collect::<Vec<_>>()).await;
        assert_eq!(found, Some(code), "{options:.60}: {lines:?}");
    }
}

/// Returns the arguments of a `run` whose command is another `run`, each with these options.
fn nested<'a>(outer: &'a str, inner: &'a str) -> Vec<&'a str> {
    let words = ["run", outer, "--"].into_iter().flat_map(|part| part.split(' '));
    let inner = ["run", inner, "-- true"].into_iter().flat_map(|part| part.split(' '));
    words.chain([env!("CARGO_BIN_EXE_lockctl")]).chain(inner).collect()
}

const OWN_LOCK: &str = "is held by the `lockctl run` that has started this one";

#[tokio::test]
async fn tells_a_script_that_it_asks_for_its_own_lock() {
    let redis = Server::start().await;
    for (outer, inner, code, is_told) in [
        ("--key k", "--key k", 75, true),
        ("--key k", "--key k --quiet --busy-exit-code 0", 0, true),
        ("--key k", "--key other --key k", 75, true),
        ("--key k --shared", "--key k", 75, true),
        ("--key k --shared", "--key k --shared", 0, false),
        ("--key k", "--key other", 0, false),
        ("--key k", "--key k --prefix other:", 0, false),
    ] {
        let (exit, lines) = output(&redis, &nested(outer, inner)).await;
        let told = lines.iter().filter(|line| line.contains(OWN_LOCK)).count();
        assert_eq!((exit, told), (Some(code), is_told.into()), "{outer}, {inner}: {lines:?}");
        assert!(!lines.concat().contains("--wait"), "{lines:?}");
    }
}

#[tokio::test]
async fn tells_a_script_before_it_waits_for_its_own_lock() {
    let redis = Server::start().await;
    let outer = lockctl(&redis, &nested("--key k --ttl 5m", "--key k --quiet --wait forever"));
    outer.line_matching(OWN_LOCK, LIMIT).await;

    // It does wait, and runs once the lock is free.
    output(&redis, &["release", "k", "--force"]).await;

    assert_eq!(outer.exited(LIMIT).await.code(), Some(70));
}
