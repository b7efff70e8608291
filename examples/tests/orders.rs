//! The service of the page on actix-web, as a process.

use std::process::Command;

use harness::{Server, Signal};
use lock_runtime::LockManager;
use reqwest::StatusCode;

use crate::support::{LIMIT, end, post, start};

#[tokio::test]
async fn finishes_a_payment_at_either_signal() {
    let redis = Server::start().await;
    let locks = LockManager::builder().key_prefix("lock:").connect(redis.url()).await.unwrap();
    for signal in [Signal::TERM, Signal::INT] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_orders"));
        command.env("LOCK_URL", redis.url()).env("ADDRESS", "127.0.0.1:0");
        let (service, url) = start(&command).await;
        let stop = async {
            service.line_matching("charging order 7", LIMIT).await;
            assert!(locks.holder("order:acme:7").await.unwrap().is_some());
            end(&service, signal).await;
        };

        let urls = [url.as_str()];
        let (statuses, ()) = tokio::join!(post(&urls, "/shops/acme/orders/7/pay", 1, 1), stop);

        assert_eq!(statuses, [StatusCode::OK], "{signal:?}");
        assert_eq!(locks.holder("order:acme:7").await.unwrap(), None);
    }
}

#[tokio::test]
async fn answers_the_readiness_probe() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_orders"));
    command.env("LOCK_URL", "memory://").env("ADDRESS", "127.0.0.1:0");
    let (service, url) = start(&command).await;

    let status = reqwest::get(format!("{url}/ready")).await.unwrap().status();

    assert_eq!(status, StatusCode::OK);
    end(&service, Signal::TERM).await;
}
