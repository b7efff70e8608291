//! What the tests of the web examples share: running instances and bursts of requests.

use std::process::Command;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use harness::{Child, Signal};
use reqwest::{Client, StatusCode};

pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// Starts an instance and returns it with the URL that it prints.
pub(crate) async fn start(command: &Command) -> (Child, String) {
    let process = Child::spawn(command);
    let line = process.line_matching("listening on ", LIMIT).await;
    let url = line.rsplit(' ').next().unwrap().to_owned();
    (process, url)
}

/// Sends a signal, and waits until the process has ended without an error.
pub(crate) async fn end(process: &Child, signal: Signal) {
    process.send(signal);
    assert!(process.exited(LIMIT).await.success());
}

/// How many customers compete for a lock at a time. The examples wait for ten seconds, so behind a longer queue, the
/// speed of the machine would decide who is served.
pub(crate) const COMPETITORS: usize = 12;

/// Sends `count` requests, `at_once` at a time and spread over the instances, and returns the status of each.
pub(crate) async fn post(
    urls: &[&str],
    path: &str,
    count: usize,
    at_once: usize,
) -> Vec<StatusCode> {
    let client = Client::new();
    let requests =
        urls.iter().cycle().take(count).map(|url| client.post(format!("{url}{path}")).send());
    let responses = stream::iter(requests).buffer_unordered(at_once);
    responses.map(|response| response.unwrap().status()).collect().await
}

pub(crate) fn served(statuses: &[StatusCode]) -> usize {
    statuses.iter().filter(|status| status.is_success()).count()
}
