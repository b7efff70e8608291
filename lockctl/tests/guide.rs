//! The commands of the guide, in a shell.

use std::env;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use every_store::unprefixed;
use harness::{Child, Server, eventually};

const PAGE: &str = include_str!("../../docs/operators/operations.md");
const LIMIT: Duration = Duration::from_secs(30);

/// Replaces tokens, numbers and gaps, which differ each time. Keys stay.
fn pattern(line: &str) -> String {
    let is_key = |word: &str| {
        word.trim_start_matches(['\'', '"']).starts_with(char::is_alphabetic) && word.contains(':')
    };
    let is_number = |word: &str| word.bytes().any(|byte| byte.is_ascii_digit()) && !is_key(word);
    let words = line.split_whitespace().map(|word| if is_number(word) { "#" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

fn shell(redis: &Server, line: &str) -> Child {
    let tools = Path::new(env!("CARGO_BIN_EXE_lockctl")).parent().unwrap();
    let path = format!("{}:{}", tools.display(), env::var("PATH").unwrap());
    let mut shell = Command::new("bash");
    shell.args(["-c", &format!("exec {line}")]).env("PATH", path);
    shell.env("LOCKCTL_PREFIX", "lock:"); // as the page exports it
    Child::spawn(shell.env("LOCK_URL", redis.url()).env("LOCKCTL_TIMEOUT", "10s"))
}

async fn output(redis: &Server, line: &str) -> Vec<String> {
    let command = shell(redis, line);
    command.exited(LIMIT).await;
    command.lines()
}

/// Sets up the incident that the page describes, and returns its processes.
async fn incident(redis: &Server) -> Vec<Child> {
    let run = |key| {
        shell(
            redis,
            &format!(
                "lockctl run --key {key} --ttl 5m --wait 5m -- sh -c 'echo started; exec sleep 600'"
            ),
        )
    };
    let mut processes = Vec::new();
    for key in ["export:acme", "order:42", "order:43"] {
        let holder = run(key);
        holder.line_matching("started", LIMIT).await;
        processes.push(holder);
    }
    processes[1].kill();
    processes.extend(["export:acme", "export:acme"].map(run));
    for key in ["webhook:evt%3A1", "webhook:evt%3A2"] {
        output(redis, &format!("lockctl run --key {key} --once 2d -- true")).await;
    }
    let locks = unprefixed().key_prefix("lock:").timeout(LIMIT).connect(redis.url()).await.unwrap();
    let job = locks.job("billing").catch_up(LIMIT * 2);
    let times = [SystemTime::now() - LIMIT, SystemTime::now() + LIMIT * 100];
    tokio::spawn(job.at(times, async |_| Err("no address")));
    eventually("the run has failed", LIMIT, async || {
        output(redis, "lockctl inspect 'billing#begun'")
            .await
            .contains(&"outcome failed".to_owned())
    })
    .await;
    locks.shutdown_within(LIMIT).await; // waits for the release of the job's lock
    eventually("two clients wait, and one is gone", LIMIT, async || {
        let text = output(redis, "lockctl list --long").await.join("\n");
        text.contains("\t2\tyes") && text.contains("\tno")
    })
    .await;
    processes
}

#[tokio::test]
async fn commands_print_what_the_guide_shows() {
    let redis = Server::builder().config("appendonly yes").start().await;
    let _processes = incident(&redis).await;
    let blocks = PAGE.split("```console\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    let examples: Vec<_> = blocks.flat_map(|block| block.split("$ ").skip(1)).collect();
    assert!(examples.len() >= 4, "{examples:?}");

    for example in examples {
        let (command, shown) = example.split_once('\n').unwrap();
        // Only a terminal gets the titles of a table, and only newer servers know the process.
        let is_always = |line: &&str| !line.starts_with("KEY ") && !line.starts_with("process ");
        let patterns = |text: &str| text.lines().filter(is_always).map(pattern).collect::<Vec<_>>();
        let printed = output(&redis, command).await.join("\n");
        assert_eq!(patterns(&printed), patterns(shown), "{command}");
    }
}
