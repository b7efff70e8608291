//! Commands that run while `lockctl` holds a lock.

mod support;

use std::path::Path;
use std::time::{Duration, Instant};

use harness::{Child, Server, Signal, eventually, resolver, run};
use support::{LIMIT, lockctl, output, with_choices};

/// Runs until SIGTERM, which it reports.
const SERVICE: &str =
    "trap 'echo stopped; exit 3' TERM; echo started $$; while :; do sleep 0.05; done";
/// A part of a command, which takes a moment to stop.
const PART: &str = "trap 'sleep 0.2; echo part stopped; exit' TERM; trap '' USR1; \
                    echo part started; while :; do sleep 0.05; done";

#[tokio::test]
async fn passes_environment_output_and_status() {
    let redis = Server::start().await;
    let script = r#"echo "$LOCK_KEY ${#LOCK_TOKEN} $LOCK_FENCE $1"; exit 7"#;
    let run = ["run", "--key", "k", "--", "sh", "-c", script, "sh", "a b"];
    let (code, lines) = output(&redis, &run).await;
    assert_eq!((code, lines.len()), (Some(7), 1), "{lines:?}");
    let parts: Vec<_> = lines[0].split(' ').collect();
    assert_eq!([parts[0], parts[1], parts[3], parts[4]], ["k", "45", "a", "b"]);
    assert!(parts[2].parse::<u64>().unwrap() > 0);
    assert_eq!(output(&redis, &["inspect", "k"]).await.0, Some(1), "the lock is still held");
}

#[tokio::test]
async fn tells_failures_apart_by_exit_codes() {
    let mut redis = Server::start().await;
    let holder = lockctl(&redis, &["run", "--key", "busy", "--", "sh", "-c", SERVICE]);
    holder.line_matching("started", LIMIT).await;
    for (args, code, message) in [
        (&["run", "--key", "busy", "--", "true"][..], 75, "is busy"),
        (&["run", "--key", "busy", "--wait", "3s", "--", "true"], 75, "after a wait"),
        (&["run", "--key", "k", "--", "/no/such/file"], 127, "/no/such/file"),
        (&["run", "--key", "k", "--", "/"], 126, "denied"),
        (&["run", "--key", "k", "--", "sh", "-c", "kill -9 $$"], 137, ""),
        (&["run", "--key", "k", "--ttl", "1", "--", "true"], 64, "--ttl"),
        (&["run", "--key", "k", "--ttl", "1ms", "--", "true"], 64, "250"),
        (&["run", "--key", "k", "--ttl", "6s", "--grace", "5s", "--", "true"], 64, "--grace"),
        (
            &["run", "--key", "k", "--min-hold", "5m", "--", "true"],
            64,
            "default ttl of 30s; add `--ttl 5m`",
        ),
        (&["run", "--key", "k", "--grace", "18s", "--", "true"], 64, "add `--ttl 1m30s`"),
        (&["run", "--key", "k"], 64, "COMMAND"),
        (&["run", "--key", "k", "--wait", "forver", "--", "true"], 64, "takes `forever`"),
        (&["--url", "memory://", "run", "--key", "k", "--", "true"], 64, "name a server"),
        (&["release", "k"], 64, "--force"),
        (&["--url", "redis//x", "list"], 64, "URL"),
    ] {
        let (found, lines) = output(&redis, args).await;
        assert_eq!(found, Some(code), "{args:?}: {lines:?}");
        assert!(lines.join("\n").contains(message), "{args:?}: {lines:?}");
    }
    redis.kill();
    assert_eq!(output(&redis, &["list"]).await.0, Some(69));
    redis.restart().await;
}

#[tokio::test]
async fn passes_signals_on_and_releases_the_lock() {
    let redis = Server::start().await;
    let holder = lockctl(&redis, &["run", "--key", "k", "--", "sh", "-c", SERVICE]);
    holder.line_matching("started", LIMIT).await;
    let waiter = lockctl(&redis, &["run", "--key", "k", "--wait", "forever", "--", "true"]);
    wait_for_waiter(&redis).await;
    waiter.send(Signal::TERM);
    assert_eq!(waiter.exited(LIMIT).await.code(), Some(128 + 15));
    holder.send(Signal::TERM);
    assert_eq!(holder.exited(LIMIT).await.code(), Some(3));
    assert!(holder.lines().contains(&"stopped".to_owned()));
    assert_eq!(output(&redis, &["run", "--key", "k", "--", "true"]).await.0, Some(0));
}

#[tokio::test]
async fn stops_the_command_when_the_lock_is_taken_away() {
    let redis = Server::start().await;
    let holder = lockctl(&redis, &["run", "--key", "k", "--ttl", "8s", "--", "sh", "-c", SERVICE]);
    holder.line_matching("started", LIMIT).await;
    assert_eq!(output(&redis, &["release", "k", "--force"]).await.0, Some(0));
    assert_eq!(holder.exited(LIMIT).await.code(), Some(70));
    assert!(holder.lines().contains(&"stopped".to_owned()), "{:?}", holder.lines());
}

#[tokio::test]
async fn stops_the_command_after_max_hold() {
    let redis = Server::start().await;
    let run = ["run", "--key", "k", "--max-hold", "2s", "--", "sh", "-c", SERVICE];
    let (code, lines) = output(&redis, &run).await;
    assert_eq!(code, Some(70), "{lines:?}");
    assert!(lines.contains(&"stopped".to_owned()), "{lines:?}");
    assert!(lines.iter().any(|line| line.contains("`--max-hold` was reached")), "{lines:?}");
}

/// As `nohup` does it.
#[tokio::test]
async fn ignores_a_signal_that_was_ignored() {
    let redis = Server::start().await;
    // The command sends the signal itself, so that it cannot have ended by then.
    let script =
        r#"trap '' HUP; exec "$0" run --key k -- sh -c "kill -HUP $$ && sleep 1 && echo done""#;
    let mut command = with_choices("sh");
    command.args(["-c", script, env!("CARGO_BIN_EXE_lockctl")]).env("LOCK_URL", redis.url());
    let holder = Child::spawn(&command);
    assert_eq!(holder.exited(LIMIT).await.code(), Some(0));
    assert!(holder.lines().contains(&"done".to_owned()));
}

/// The shell may end at once, but not the program in it.
#[tokio::test]
async fn holds_the_lock_until_all_that_a_signal_stops_has_ended() {
    let redis = Server::start().await;
    for (signal, script, code) in [
        (Signal::TERM, r#"sh -c "$0" & wait"#, 128 + 15),
        (Signal::TERM, r#"setsid sh -c "$0" & wait"#, 128 + 15),
        (Signal::USR1, r#"sh -c "$0" & wait"#, 128 + 10),
        (Signal::INT, r#"trap 'sleep 1; exit 1' INT; sh -c "$0" & wait"#, 1),
    ] {
        let run = ["run", "--key", "k", "--grace", "2s", "--", "sh", "-c", script, PART];
        let holder = lockctl(&redis, &run);
        holder.line_matching("part started", LIMIT).await;
        holder.send(signal);
        assert_eq!(holder.exited(LIMIT).await.code(), Some(code), "{script}");
        assert!(holder.lines().contains(&"part stopped".to_owned()), "{script}");
    }
}

/// The command may have ended before the signal is passed on.
#[tokio::test]
async fn holds_the_lock_after_a_signal_to_all_processes() {
    let redis = Server::start().await;
    let script = r#"trap 'exit 0' TERM; sh -c "$0" & echo started $$; wait"#;
    for n in 0..10 {
        let holder = lockctl(&redis, &["run", "--key", "k", "--", "sh", "-c", script, PART]);
        holder.line_matching("part started", LIMIT).await;
        let started = holder.line_matching("started ", LIMIT).await;
        let command = started.split(' ').nth(1).unwrap();
        let mut processes = [&holder.id().to_string(), command];
        processes.rotate_left(n % 2);
        for process in processes {
            // The command may have ended before.
            let _ = with_choices("kill").arg(process).output().unwrap();
        }
        assert_eq!(holder.exited(LIMIT).await.code(), Some(0));
        assert!(holder.lines().contains(&"part stopped".to_owned()));
    }
}

#[tokio::test]
async fn kills_what_ignores_a_signal() {
    let redis = Server::start().await;
    let script = "(trap '' TERM; exec sleep 600) & echo started $!; wait";
    let run = ["run", "--key", "k", "--grace", "300ms", "--", "sh", "-c", script];
    let holder = lockctl(&redis, &run);
    let started = holder.line_matching("started", LIMIT).await;
    holder.send(Signal::TERM);
    assert_eq!(holder.exited(LIMIT).await.code(), Some(128 + 15));
    until_ended(started.split(' ').nth(1).unwrap(), LIMIT).await;
}

/// The grace is over soon after the end of the command.
#[tokio::test]
async fn stops_what_a_hung_up_command_has_left() {
    let redis = Server::start().await;
    let script = "trap 'exit 0' HUP; (trap '' HUP; exec sleep 600) & echo started $!; wait";
    let run = ["run", "--key", "k", "--grace", "50ms", "--", "sh", "-c", script];
    let holder = lockctl(&redis, &run);
    let started = holder.line_matching("started", LIMIT).await;
    holder.send(Signal::HUP);
    assert_eq!(holder.exited(LIMIT).await.code(), Some(0));
    until_ended(started.split(' ').nth(1).unwrap(), LIMIT).await;
}

#[tokio::test]
async fn passes_on_a_signal_that_does_not_stop_the_command() {
    let redis = Server::start().await;
    let script = "trap 'echo reloaded; exit 0' USR1; echo started; while :; do sleep 0.05; done";
    let holder = lockctl(&redis, &["run", "--key", "k", "--", "sh", "-c", script]);
    holder.line_matching("started", LIMIT).await;
    holder.send(Signal::USR1);
    holder.line_matching("reloaded", LIMIT).await;
    assert_eq!(holder.exited(LIMIT).await.code(), Some(0));
}

/// The helper is for the time after the command, which ends by itself.
#[tokio::test]
async fn leaves_a_helper_alone_after_a_reload() {
    let redis = Server::start().await;
    let script = "trap '' HUP; sleep 600 >&- 2>&- & trap 'echo reloaded; is_new=1' HUP; echo started $!; \
                  while [ -z \"$is_new\" ]; do sleep 0.05; done; sleep 0.5";
    let run = ["run", "--key", "k", "--grace", "100ms", "--", "sh", "-c", script];
    let holder = lockctl(&redis, &run);
    let started = holder.line_matching("started", LIMIT).await;
    holder.send(Signal::HUP);
    holder.line_matching("reloaded", LIMIT).await;
    assert_eq!(holder.exited(LIMIT).await.code(), Some(0));
    end(started.split(' ').nth(1).unwrap());
}

/// A shell has started it before it became `lockctl`.
#[tokio::test]
async fn leaves_the_processes_of_others_alone() {
    let redis = Server::start().await;
    let script =
        r#"sleep 600 >&- 2>&- & echo other $!; exec "$0" run --key k --ttl 1h -- sh -c "$1""#;
    let mut command = with_choices("sh");
    command.args(["-c", script, env!("CARGO_BIN_EXE_lockctl"), SERVICE]);
    let holder = Child::spawn(command.env("LOCK_URL", redis.url()));
    let other = holder.line_matching("other", LIMIT).await;
    holder.line_matching("started", LIMIT).await;
    // If `lockctl` waited for the other process, it would do so for the grace of ten minutes.
    holder.send(Signal::TERM);
    assert_eq!(holder.exited(LIMIT).await.code(), Some(3));
    end(other.split(' ').nth(1).unwrap());
}

/// There, the command has no process group of its own.
#[tokio::test]
async fn stops_all_processes_in_the_foreground_of_a_terminal() {
    let redis = Server::start().await;
    let lockctl = env!("CARGO_BIN_EXE_lockctl");
    let run =
        format!("{lockctl} run --key k --ttl 8s -- sh -c 'sleep 600 & echo started $!; wait'");
    let mut terminal = with_choices("script");
    terminal.args(["-qec", &run, "/dev/null"]).env("LOCK_URL", redis.url());
    let holder = Child::spawn(&terminal);
    let started = holder.line_matching("started", LIMIT).await;
    assert_eq!(output(&redis, &["release", "k", "--force"]).await.0, Some(0));
    assert_eq!(holder.exited(LIMIT).await.code(), Some(70));
    until_ended(started.trim().split(' ').nth(1).unwrap(), LIMIT).await;
}

#[tokio::test]
async fn waits_through_an_outage() {
    let mut redis = Server::start().await;
    let holder = lockctl(&redis, &["run", "--key", "k", "--", "sh", "-c", SERVICE]);
    holder.line_matching("started", LIMIT).await;
    let waiter = lockctl(&redis, &["run", "--key", "k", "--wait", "forever", "--", "echo", "done"]);
    wait_for_waiter(&redis).await;
    redis.kill();
    waiter.line_matching("acquire failed at", LIMIT).await;
    redis.restart().await;
    waiter.line_matching("done", LIMIT).await;
}

#[tokio::test]
async fn does_not_wait_for_a_permission() {
    let redis = Server::start().await;
    run(&mut redis.connection().await, "ACL SETUSER default resetkeys ~other:*").await;
    let wait = ["run", "--key", "k", "--wait", "forever", "--", "true"];
    let (code, lines) = output(&redis, &wait).await;
    assert_eq!(code, Some(69), "{lines:?}");
}

#[tokio::test]
async fn command_dies_with_a_killed_tool() {
    let redis = Server::start().await;
    let holder = lockctl(&redis, &["run", "--key", "k", "--", "sh", "-c", SERVICE]);
    let started = holder.line_matching("started", LIMIT).await;
    holder.kill();
    until_ended(started.split(' ').nth(1).unwrap(), LIMIT).await;
}

#[tokio::test]
async fn steps_die_with_a_killed_tool() {
    let redis = Server::start().await;
    // The second has left the process group, and the third has cleared its environment.
    for (key, before) in [("a", ""), ("b", "setsid -w"), ("c", "env -i")] {
        let script = format!("{before} sh -c 'echo step $$; exec sleep 600'; true");
        let holder = lockctl(&redis, &["run", "--key", key, "--", "sh", "-c", &script]);
        let step = holder.line_matching("step", LIMIT).await;
        holder.kill();
        until_ended(step.split(' ').nth(1).unwrap(), LIMIT).await;
    }
}

async fn wait_for_waiter(redis: &Server) {
    let mut connection = redis.connection().await;
    eventually("the other waits", LIMIT, async || {
        let waiting: i64 =
            redis::cmd("ZCARD").arg("{k}:queue").query_async(&mut connection).await.unwrap();
        waiting == 1
    })
    .await;
}

/// Ends a process, which has to be alive.
fn end(process: &str) {
    assert!(with_choices("kill").arg(process).status().unwrap().success());
}

async fn until_ended(process: &str, limit: Duration) {
    let folder = Path::new("/proc").join(process);
    // A zombie has ended, too.
    eventually("the process has ended", limit, async || !folder.join("exe").exists()).await;
}

/// The command ignores SIGTERM, and so does what it has started.
#[tokio::test]
async fn kills_the_command_before_the_lease_ends() {
    // Long, because `lockctl` acts only 6 % of the ttl before the end, and a busy machine must not use that up.
    const TTL: Duration = Duration::from_secs(12);
    let redis = Server::start().await;
    let script = "trap '' TERM; sleep 600 & echo started $$ $!; wait";
    let run = ["run", "--key", "k", "--ttl", "12s", "--grace", "2400ms", "--", "sh", "-c", script];
    let holder = lockctl(&redis, &run);
    let started = holder.line_matching("started", LIMIT).await;
    redis.pause();
    let end_of_lease = Instant::now() + TTL;
    for process in started.split(' ').skip(1) {
        until_ended(process, end_of_lease.saturating_duration_since(Instant::now())).await;
    }
    redis.resume();
    assert_eq!(holder.exited(LIMIT).await.code(), Some(70));
}

#[tokio::test]
async fn shows_a_foreign_value_in_a_busy_key() {
    let redis = Server::start().await;
    run(&mut redis.connection().await, "SET k by-hand").await;
    for args in [&["run", "--key", "k", "--", "true"][..], &["inspect", "k"]] {
        let (_, lines) = output(&redis, args).await;
        assert!(lines.join("\n").contains("by-hand"), "{args:?}: {lines:?}");
    }
}

#[tokio::test]
async fn ends_without_waiting_for_a_lookup_that_hangs() {
    for args in ["run --key k --wait 2s -- true", "--connect-timeout 2s list"] {
        let mut command = with_choices(env!("CARGO_BIN_EXE_lockctl"));
        command.env("LD_PRELOAD", resolver()).env("LOCK_URL", "redis://hangs.test");
        let process = Child::spawn(command.args(args.split(' ')));
        assert_eq!(process.exited(LIMIT).await.code(), Some(69), "{:?}", process.lines());
    }
}
