//! The recipes with `replay`, on two instances.

use std::process::Command;

use futures_util::future::join_all;
use harness::{Child, Server};
use reqwest::{Client, Response};
use serde_json::json;
use tempfile::TempDir;

use crate::support::{LIMIT, start};

struct Instance {
    process: Child,
    url: String,
    client: Client,
}

/// Starts two instances, whose charges and queries take this many milliseconds.
async fn start_two(latencies: [&str; 2]) -> ([Instance; 2], (Server, TempDir)) {
    let (redis, folder) =
        (Server::builder().config("appendonly yes").start().await, TempDir::new().unwrap());
    let start = async |latency| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_replay"));
        command.args([
            "--port",
            "0",
            "--cache-seconds",
            "30000000", // so that no period ends during a test
            "--latency",
            latency,
            "--redis-url",
            &redis.url(),
            "--folder",
        ]);
        let (process, url) = start(command.arg(folder.path())).await;
        Instance { process, url, client: Client::new() }
    };
    (tokio::join!(start(latencies[0]), start(latencies[1])).into(), (redis, folder))
}

impl Instance {
    async fn send(&self, customer: u64, key: &str, card: &str, cents: u64) -> Response {
        let request = self.client.post(format!("{}/customers/{customer}/payments", self.url));
        let request =
            request.header("Idempotency-Key", key).json(&json!({ "card": card, "cents": cents }));
        request.send().await.unwrap()
    }

    async fn pay(&self, customer: u64, key: &str, card: &str, cents: u64) -> (u16, String) {
        let response = self.send(customer, key, card, cents).await;
        (response.status().as_u16(), response.text().await.unwrap())
    }

    async fn price(&self) -> reqwest::Result<u64> {
        self.client.get(format!("{}/prices/7", self.url)).send().await?.json().await
    }

    /// Counts the lines with this text. A later line shows that the earlier ones have been read.
    async fn count(&self, text: &str) -> usize {
        let mark = format!("mark-{}", self.process.lines().len());
        self.pay(u64::from(self.process.id()), &mark, "unreachable", 0).await;
        self.process.line_matching(&mark, LIMIT).await;
        self.process.lines().iter().filter(|line| line.contains(text)).count()
    }
}

#[tokio::test]
async fn repeats_the_first_response_to_a_payment() {
    let ([a, b], _servers) = start_two(["50", "50"]).await;
    let responses =
        join_all([&a, &b].repeat(10).into_iter().map(|it| it.pay(7, "paid", "visa", 900))).await;
    assert_eq!(responses[0].0, 201);
    assert_eq!(responses, vec![b.pay(7, "paid", "visa", 900).await; 20]);
    assert_eq!(a.pay(7, "paid", "visa", 901).await.0, 422);
    assert_ne!(a.pay(8, "paid", "visa", 900).await, responses[0], "another customer");
    assert_eq!(a.pay(7, "", "visa", 900).await.0, 400);

    for instance in [&a, &b] {
        assert_eq!(instance.pay(7, "declined", "expired", 900).await.0, 402);
        assert_eq!(instance.pay(7, "failed", "unreachable", 900).await.0, 502);
    }
    for (key, charges) in [("7:paid", 1), ("7:declined", 1), ("7:failed", 2)] {
        assert_eq!(a.count(key).await + b.count(key).await, charges, "{key}");
    }
    assert_eq!(a.count("abandoned").await + b.count("abandoned").await, 0);
}

/// The route has no `RunToEnd`.
#[tokio::test]
async fn charges_a_client_once_although_it_hangs_up() {
    let ([slow, b], _servers) = start_two(["3000", "0"]).await;
    tokio::select! {
        _ = slow.pay(7, "impatient", "visa", 900) => panic!("the client has waited"),
        _ = slow.process.line_matching("7:impatient", LIMIT) => {}
    }

    let retry = b.send(7, "impatient", "visa", 900).await;
    assert_eq!(retry.headers()["Idempotent-Replayed"], "true");
    let receipt = retry.text().await.unwrap();
    assert_eq!(slow.pay(7, "impatient", "visa", 900).await, (201, receipt));
    assert_eq!([slow.count("7:impatient").await, b.count("7:impatient").await], [1, 0]);
    assert_eq!(b.send(7, "new", "visa", 900).await.headers()["Idempotent-Replayed"], "false");
}

#[tokio::test]
async fn rebuilds_a_price_once_after_its_builder_is_killed() {
    let ([stuck, b], _servers) = start_two(["600000", "0"]).await;
    let others = async {
        stuck.process.line_matching("loading", LIMIT).await;
        stuck.process.kill();
        join_all((0..20).map(|_| b.price())).await
    };
    let (killed, prices) = tokio::join!(stuck.price(), others);
    assert!(killed.is_err());
    assert_eq!(prices.into_iter().map(Result::unwrap).collect::<Vec<_>>(), [100; 20]);
    assert_eq!(b.count("loading").await, 1);
}

#[tokio::test]
async fn shares_no_old_price_that_was_loading_during_a_change() {
    let ([slow, b], _servers) = start_two(["1000", "0"]).await;
    let change = async {
        slow.process.line_matching("loading", LIMIT).await;
        b.client.put(format!("{}/prices/7", b.url)).json(&250).send().await.unwrap()
    };
    let (old, changed) = tokio::join!(slow.price(), change);
    assert_eq!((old.unwrap(), changed.status().as_u16()), (100, 200));
    // The slow instance keeps the old price in its own memory, but has left none in the store.
    assert_eq!([b.price().await.unwrap(), slow.price().await.unwrap()], [250, 100]);
    assert_eq!(b.count("loading").await, 1);
}
