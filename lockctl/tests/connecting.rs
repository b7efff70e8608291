//! The options of a store, and its failures.

mod support;

use std::fs;
use std::process::Command;
use std::time::Duration;

use every_store::{Backend, backends, unprefixed};
use harness::{Child, Cluster, Mode, Postgres, Proxy, Server, run};
use support::{LIMIT, lockctl, lockctl_at, output, with_choices};

const RUN_PATIENTLY: &[&str] = &["run", "--key", "k", "--wait", "forever", "--", "true"];

async fn exits_with(code: i32, url: &str, args: &[&str]) -> Vec<String> {
    let process = lockctl_at(url, args);
    assert_eq!(process.exited(LIMIT).await.code(), Some(code), "{url}: {:?}", process.lines());
    process.lines()
}

#[tokio::test]
async fn runs_the_first_example_on_each_store() {
    async fn check<B: Backend>() {
        let mut lines = include_str!("../README.md").lines();
        let example = lines.find_map(|line| line.strip_prefix("lockctl ")).unwrap();
        let args: Vec<_> = ["--timeout", "10s"].into_iter().chain(example.split(' ')).collect();
        let store = B::start().await;
        exits_with(0, &store.url(), &args).await;
        exits_with(75, &store.url(), &args).await;
        let lines = exits_with(0, &store.url(), &["inspect", "report"]).await;
        assert!(!lines.concat().contains("lockctl:"), "{lines:?}");

        // The command has ended, and `--min-hold` keeps its lock.
        let has_queue = B::SCHEME != "redlock";
        let knows_connections = B::SCHEME.starts_with("redis") || B::SCHEME == "postgres";
        let lines = exits_with(0, &store.url(), &["--timeout", "10s", "list", "--long"]).await;
        // A warning about the server's version may come first.
        let row = lines.iter().find(|line| line.starts_with("report\t")).expect("it is listed");
        let [.., age, waiters, connected] = row.split('\t').collect::<Vec<_>>()[..] else {
            panic!("{lines:?}")
        };
        assert!(age.strip_suffix('s').is_some_and(|age| age.parse::<f64>().is_ok()), "{lines:?}");
        assert_eq!(waiters, if has_queue { "0" } else { "unknown" }, "{}", B::SCHEME);
        assert_eq!(connected, if knows_connections { "no" } else { "unknown" }, "{}", B::SCHEME);
    }
    check::<backends::Redis>().await;
    check::<backends::Sentinel>().await;
    check::<backends::Cluster>().await;
    check::<backends::Redlock>().await;
    check::<backends::Postgres>().await;
    check::<backends::Etcd>().await;
    check::<backends::ZooKeeper>().await;
}

#[tokio::test]
async fn refuses_further_urls_that_would_become_the_path() {
    for url in ["etcd://a,etcd://b", "zookeeper://a,zookeeper://b"] {
        let (code, output) = bare(url, &[], "list").await;
        assert!(code == Some(64) && output.contains("adding `/b` after"), "{output}");
    }
}

#[cfg(feature = "tls")]
#[tokio::test]
async fn connects_with_certificates() {
    let certificates = harness::Certificates::generate();
    let redis = Server::builder().tls(&certificates).start().await;
    let etcd = harness::Etcd::start_with_client_certificates(&certificates).await;
    let [ca, cert, key] =
        [("ca", "ca.pem"), ("cert", "client.pem"), ("key", "client.key")].map(|(option, file)| {
            format!("--tls-{option}={}", certificates.authority().with_file_name(file).display())
        });
    for url in [redis.url(), etcd.url()] {
        exits_with(0, &url, &[&ca, "run", &cert, &key, "--key", "k", "--", "true"]).await;
        exits_with(69, &url, &["list", &ca]).await;
        exits_with(69, &url, RUN_PATIENTLY).await; // an unknown authority is no outage
    }
    exits_with(64, &redis.url(), &["list", &ca, &cert]).await;
    let lines = exits_with(64, &redis.url(), &["list", "--tls-ca", "missing.pem"]).await;
    assert!(lines[0].contains("missing.pem: No such file"), "{lines:?}");
}

#[cfg(feature = "tls")]
#[tokio::test]
async fn names_the_file_that_cannot_be_used() {
    let certificates = harness::Certificates::generate();
    let redis = Server::builder().tls(&certificates).start().await;
    let file = |name| certificates.authority().with_file_name(name).display().to_string();
    fs::write(file("empty"), "").unwrap();
    for (names, code, cause) in [
        (["empty", "client.pem", "client.key"], 64, "/empty: "),
        (["ca.pem", "empty", "client.key"], 64, "/empty: "),
        (["ca.pem", "client.pem", "empty"], 64, "/empty: "),
        (["ca.pem", "client.pem", "server.key"], 69, "/server.key: "),
    ] {
        let [ca, cert, key] = names.map(file);
        let args = ["list", "--tls-ca", &ca, "--tls-cert", &cert, "--tls-key", &key];
        let lines = exits_with(code, &redis.url(), &args).await;
        assert!(lines.concat().contains(cause), "{lines:?}");
    }
}

#[cfg(feature = "tls")]
#[tokio::test]
async fn hides_a_secret_in_the_wrong_place() {
    let certificates = harness::Certificates::generate();
    let redis = Server::builder().tls(&certificates).start().await;
    let key = String::from_utf8(certificates.client().1).unwrap();
    let secret = key.lines().nth(2).unwrap();
    let url = redis.url_as("app", "s3cret");
    let variables = ["LOCKCTL_TLS_CA", "LOCKCTL_TLS_CERT", "LOCKCTL_TLS_KEY"];
    let check = |code, variable: Option<(&str, &str)>, args: &[&str]| {
        let mut command = with_choices(env!("CARGO_BIN_EXE_lockctl"));
        command.env("LOCK_URL", &url).envs(variables.map(|name| (name, certificates.authority())));
        let output = command.envs(variable).args(args).output().unwrap();
        let shown = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!shown.contains(&secret[..12]) && !shown.contains("s3cret"), "{shown}");
        assert_eq!(output.status.code(), Some(code), "{shown}");
    };
    for text in [&key, &key.replace('\n', r"\n"), secret] {
        for variable in variables {
            check(64, Some((variable, text)), &["list"]);
            check(0, Some((variable, text)), &["--help"]);
        }
        check(64, None, &["list", "--tls-key", text]);
    }
    check(64, None, &[&url, "list"]);
    check(64, None, &["inspect", "k", &url]);
    check(64, None, &["list", "--timeout", &url]);
}

#[tokio::test]
async fn applies_prefix_and_busy_exit_code() {
    let redis = Server::start().await;
    let _held = unprefixed().connect(redis.url()).await.unwrap().lock("staging:k").await.unwrap();
    let run = ["run", "--prefix", "staging:", "--key", "k", "--busy-exit-code", "3", "--", "true"];
    exits_with(3, &redis.url(), &run).await;
    assert!(output(&redis, &["list", "--prefix", "staging:"]).await.1[0].starts_with("k\t"));
}

#[tokio::test]
async fn demands_replicas() {
    let redis = Server::start().await;
    let run = ["run", "--replicas", "1", "--key", "k", "--", "true"];
    assert!(exits_with(69, &redis.url(), &run).await[0].contains("replica"));
}

#[tokio::test]
async fn applies_the_timeout() {
    let redis = Server::start().await;
    let slow = Proxy::start(redis.addr());
    // A reply counts for up to ten timeouts, so this is too late only for the second command.
    slow.to_client(Mode::Delay(Duration::from_millis(1_500)));
    exits_with(0, &slow.url(), &["list", "--timeout", "20s"]).await;
    exits_with(69, &slow.url(), &["list", "--timeout", "50ms"]).await;
}

#[tokio::test]
async fn applies_the_timeout_for_connecting() {
    let redis = Server::start().await;
    redis.pause();
    let patient = lockctl(&redis, &["list", "--timeout", "50ms", "--connect-timeout", "5m"]);
    exits_with(69, &redis.url(), &["list", "--timeout", "200ms"]).await;
    assert_eq!(patient.lines(), [""; 0]);
}

#[tokio::test]
async fn waits_for_the_first_connection() {
    let mut redis = Server::start().await;
    redis.kill();
    let waiter = lockctl(&redis, RUN_PATIENTLY);
    waiter.line_matching("connect failed", LIMIT).await;
    redis.restart().await;
    assert!(waiter.exited(LIMIT).await.success(), "{:?}", waiter.lines());
}

#[tokio::test]
async fn does_not_wait_for_a_password() {
    let redis = Server::builder().password("right").start().await;
    exits_with(69, &redis.url_as("default", "wrong"), RUN_PATIENTLY).await;
}

#[tokio::test]
async fn does_not_wait_for_what_postgres_demands() {
    let mut postgres = Postgres::start().await;
    let rules = "host all app all scram-sha-256\nhost all all all trust\nlocal all all trust\n";
    fs::write(postgres.dir().join("data/pg_hba.conf"), rules).unwrap();
    postgres.restart().await;
    let address = postgres.addr();
    for (url, cause) in [
        (format!("postgres://app@{address}/postgres"), "password missing"),
        (format!("postgres://postgres@{address}?channel_binding=require"), "channel binding"),
        #[cfg(feature = "tls")]
        (format!("postgres://postgres@{address}?sslmode=require"), "does not support TLS"),
    ] {
        let lines = exits_with(69, &url, RUN_PATIENTLY).await;
        assert!(lines.concat().contains(cause), "{lines:?}");
    }
}

#[tokio::test]
async fn says_on_stderr_that_it_has_created_the_schema() {
    let postgres = Postgres::start().await;
    for messages in [1, 0] {
        let mut list = with_choices(env!("CARGO_BIN_EXE_lockctl"));
        let output =
            list.args(["--url", &postgres.url(), "--timeout", "5s", "list"]).output().unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success() && output.stdout.is_empty(), "{stderr}");
        assert_eq!(
            stderr.matches("created the schema `lock_runtime`").count(),
            messages,
            "{stderr}"
        );
        assert_eq!(stderr.lines().count(), messages, "{stderr}");
    }
}

#[tokio::test]
async fn prints_each_error_once() {
    let redis = Server::start().await;
    run(&mut redis.connection().await, "HSET hash field 1").await;
    let lines = exits_with(64, &redis.url(), &["run", "--key", "hash", "--", "true"]).await;
    assert_eq!(lines.len(), 1, "{lines:?}");

    let revoke = [env!("CARGO_BIN_EXE_lockctl"), "release", "k", "--force"];
    let run = [&["run", "--key", "k", "--"][..], &revoke].concat();
    let lines = exits_with(70, &redis.url(), &run).await;
    // The first line is that of the inner `release`.
    assert!(lines.len() == 2 && lines[0].contains("still connected"), "{lines:?}");

    let closed = Proxy::start(redis.addr());
    closed.refuse();
    let run = ["run", "--key", "k", "--wait", "2s", "--", "true"];
    let lines = exits_with(69, &closed.url(), &run).await;
    assert_eq!(lines.concat().matches("os error").count(), 1, "{lines:?}");
}

#[tokio::test]
async fn passes_the_key_without_its_prefix() {
    let run = ["run", "--prefix", "staging:", "--key", "k", "--", "printenv", "LOCK_KEY"];
    assert_eq!(output(&Server::start().await, &run).await.1, ["k"]);
}

#[tokio::test]
async fn limits_connecting_by_the_wait() {
    let redis = Server::start().await;
    redis.pause();
    let run = ["run", "--connect-timeout", "5m", "--key", "k", "--wait", "1s", "--", "true"];
    exits_with(69, &redis.url(), &run).await;

    // A server that is paused speaks no protocol.
    let url = format!("postgres://app@{}?connect_timeout=300", redis.addr());
    let run = ["run", "--timeout", "50ms", "--key", "k", "--wait", "1s", "--", "true"];
    exits_with(69, &url, &run).await;
}

/// Runs `lockctl` with no variable but these and the URL, and returns its exit code and its output.
async fn bare(url: &str, variables: &[(&str, &str)], line: &str) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_lockctl"));
    command.envs([("LOCK_URL", url), ("LOCKCTL_TIMEOUT", "5s")]).envs(variables.iter().copied());
    let process = Child::spawn(command.args(line.split(' ')));
    (process.exited(LIMIT).await.code(), process.lines().join("\n"))
}

#[tokio::test]
async fn demands_a_prefix_for_each_command_with_a_key() {
    let redis = Server::start().await;
    for line in ["run --key k -- true", "check", "inspect k", "release k --force", "forget k"] {
        let (code, output) = bare(&redis.url(), &[], line).await;
        assert!(code == Some(64) && output.contains("`--prefix ''`"), "{line}: {output}");
    }
    assert_eq!(bare(&redis.url(), &[], "list").await.0, Some(0));
    let run = "run --key k:<id> --once 1m --allow-no-persistence -- true";
    assert_eq!(bare(&redis.url(), &[("LOCKCTL_PREFIX", "")], run).await, (Some(0), String::new()));
}

#[tokio::test]
async fn demands_replicas_only_to_take_a_lock() {
    let cluster = Cluster::start().await;
    for line in ["run --key k -- true", "check"] {
        let (code, output) = bare(&cluster.url(), &[], line).await;
        assert_eq!(code, Some(64), "{output}");
        assert!(output.contains("`--prefix ''`") && output.contains("`--replicas 0`"), "{output}");
    }
    assert_eq!(bare(&cluster.url(), &[], "inspect --prefix a: k").await.0, Some(1));
}

#[tokio::test]
async fn takes_no_lock_on_a_server_that_may_evict() {
    let redis = Server::builder().config("maxmemory 1gb").config("maxmemory-policy volatile-lru");
    let (redis, prefix) = (redis.start().await, ("LOCKCTL_PREFIX", "lock:"));
    for line in ["run --key k -- true", "check"] {
        let (code, output) = bare(&redis.url(), &[prefix], line).await;
        assert_eq!(code, Some(69), "{output}");
        assert!(
            output.contains("volatile-lru") && output.contains("`--allow-eviction`"),
            "{output}"
        );
    }
    let allowed = [prefix, ("LOCKCTL_ALLOW_EVICTION", "1")];
    assert_eq!(bare(&redis.url(), &allowed, "run --key k --once 1h -- true").await.0, Some(0));
    assert_eq!(bare(&redis.url(), &[prefix], "forget k").await.0, Some(0));
}

#[tokio::test]
async fn refuses_once_on_a_server_without_persistence() {
    let redis = Server::start().await;
    let url = redis.url() + "?key_prefix=lock:";
    let (code, output) = bare(&url, &[], "run --key k --once 1h -- echo ran").await;
    assert!(code == Some(69) && output.contains("`--allow-no-persistence`"), "{output}");
    assert!(!output.lines().any(|line| line == "ran"), "{output}");
    assert_eq!(bare(&url, &[], "run --key k -- echo ran").await, (Some(0), "ran".to_owned()));
}

#[tokio::test]
async fn needs_only_the_url() {
    let redis = Server::start().await;
    let url =
        redis.url() + "?key_prefix=lock:&replicas=0&allow_eviction=false&allow_no_persistence=true";
    assert_eq!(bare(&url, &[], "run --key k --once 1h -- true").await.0, Some(0));
    let by_flag = bare(&redis.url(), &[], "records --prefix lock:").await.1;
    let first_words = |text: &str| -> Vec<String> {
        text.lines().map(|line| line.split_whitespace().next().unwrap().to_owned()).collect()
    };
    assert!(first_words(&by_flag).iter().any(|key| key.ends_with('k')), "{by_flag}");
    assert_eq!(first_words(&bare(&url, &[], "records").await.1), first_words(&by_flag));
    for flag in ["--prefix other:", "--replicas 1", "--allow-eviction"] {
        let (code, output) = bare(&url, &[], &format!("forget k {flag}")).await;
        assert!(code == Some(64) && output.contains("a different value"), "{output}");
    }
    assert_eq!(bare(&url, &[], "forget k").await.0, Some(0));
}

#[tokio::test]
async fn prints_the_schema_without_a_store() {
    let (code, output) = bare("", &[], "schema").await;
    assert_eq!((code, &*output), (Some(0), lock_runtime::postgres::SCHEMA.trim_end()));
}

#[tokio::test]
async fn refuses_a_capital_m_in_each_duration() {
    let options = "once ttl wait max-hold min-hold grace timeout connect-timeout";
    let runs = options.split(' ').map(|option| format!("run --key k --{option} 10M -- true"));
    for line in runs.chain(["check --ttl 10M".to_owned(), "watch --interval 10M".to_owned()]) {
        let (code, output) = bare("", &[], &line).await;
        assert!(code == Some(64) && output.contains("write `10m` for minutes"), "{line}: {output}");
    }
}
