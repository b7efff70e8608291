//! Two instances with impatient clients, of which one is replaced in the middle of its work. Then the store restarts.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use futures_util::future::join_all;
use harness::{Child, Postgres, Server, Signal, eventually};
use reqwest::{Client, Method};
use tokio::time::sleep;

use crate::support::{LIMIT, end, start};

/// The orders of one wave of clients.
const WAVE: u32 = 20;
/// For how long the store is down.
const OUTAGE: Duration = Duration::from_secs(2);

async fn start_instance(lock_url: &str, books: &Path) -> (Child, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_fulfilment"));
    start(command.args(["--lock-url", lock_url, "--books"]).arg(books)).await
}

async fn steps(client: &Client, method: Method, url: &str, id: u32) -> Vec<String> {
    let response = client.request(method, format!("{url}/orders/{id}")).send().await.unwrap();
    response.json().await.unwrap()
}

/// Places an order, and then hangs up on each instance after less time than a step takes. Every fourth order is left to
/// the job, and every fourth is also cancelled.
async fn order(client: &Client, urls: [&str; 2], id: u32) {
    steps(client, Method::PUT, urls[1], id).await;
    let actions: &[&str] = match id % 4 {
        0 => &[],
        1 => &["fulfil", "cancel", "fulfil", "cancel"],
        _ => &["fulfil"; 4],
    };
    for (action, url) in actions.iter().zip(urls.iter().cycle()) {
        let request = client.post(format!("{url}/orders/{id}/{action}"));
        let _may_fail = request.timeout(Duration::from_millis(20 + u64::from(id))).send().await;
    }
}

async fn keeps_exact_books(lock_url: &str, restart_store: impl Future<Output = ()>) {
    let (folder, client) = (tempfile::tempdir().unwrap(), Client::new());
    let books = folder.path().join("books.db");
    let (old, old_url) = start_instance(lock_url, &books).await;
    let (_second, second_url) = start_instance(lock_url, &books).await;
    let wave = async |url: &str, number: u32| {
        let ids = number * WAVE..(number + 1) * WAVE;
        join_all(ids.map(|id| order(&client, [url, &second_url], id))).await;
    };

    wave(&old_url, 0).await;
    let until_begun = async |wave: u32| {
        let has_begun =
            async || !steps(&client, Method::GET, &second_url, wave * WAVE + 2).await.is_empty();
        eventually("a step of the wave has begun", LIMIT, has_begun).await;
    };
    let replace = async {
        until_begun(1).await;
        end(&old, Signal::TERM).await;
        start_instance(lock_url, &books).await
    };
    let ((), (_new, new_url)) = tokio::join!(wave(&old_url, 1), replace);
    let restart = async {
        until_begun(2).await;
        restart_store.await;
    };
    tokio::join!(wave(&new_url, 2), restart);
    wave(&new_url, 3).await;

    for id in 0..4 * WAVE {
        let booked = async || steps(&client, Method::GET, &new_url, id).await.join(" ");
        let is_closed = |steps: String| steps.contains("shipped") || steps.contains("cancelled");
        eventually("the order is closed", LIMIT, async || is_closed(booked().await)).await;
    }
    // A patient repetition waits for any step that is still running.
    for id in 0..4 * WAVE {
        let response = client.post(format!("{new_url}/orders/{id}/fulfil")).send().await.unwrap();
        let booked = response.json::<Vec<String>>().await.unwrap().join(" ");
        let is_cancelled =
            id % 4 == 1 && ["cancelled", "charged refunded cancelled"].contains(&&*booked);
        assert!(booked == "charged shipped" || is_cancelled, "order {id}: {booked}");
    }
}

#[tokio::test]
async fn keeps_exact_books_on_redis() {
    let mut server = Server::builder().durable().start().await;
    let url = server.url();
    let restart = async {
        server.shut_down().await;
        sleep(OUTAGE).await;
        server.restart().await;
    };
    keeps_exact_books(&url, restart).await;
}

#[tokio::test]
async fn keeps_exact_books_on_postgres() {
    let mut server = Postgres::start().await;
    let url = server.url();
    let restart = async {
        server.shut_down().await;
        sleep(OUTAGE).await;
        server.restart().await;
    };
    keeps_exact_books(&url, restart).await;
}
