//! The errors of connecting name the server that has failed, and the likeliest cause.

use std::net::SocketAddr;

use futures_util::future::join_all;
use harness::{PATIENCE, free_address};
use tokio::net::TcpListener;

use crate::support::patient;

/// Starts a load balancer whose servers are all down: it accepts each connection, and closes it.
async fn balancer_without_servers() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    address
}

async fn error_of(url: String) -> String {
    patient().connect_timeout(PATIENCE).connect(url).await.unwrap_err().to_string()
}

#[tokio::test]
async fn suspects_a_server_that_is_down_behind_a_balancer() {
    let address = balancer_without_servers().await;
    let urls = [
        format!("redis://{address}"),
        format!("rediss://{address}#insecure"),
        format!("redis-cluster://{address}"),
        format!("redis-sentinel://{address}/orders"),
        format!("postgres://app@{address}"),
        format!("postgres://app@{address}?sslmode=disable"),
        format!("etcd://{address}"),
        format!("etcds://{address}"),
        format!("zookeeper://{address}"),
    ];

    let mut errors = join_all(urls.map(error_of)).await;

    // The first advice after the plain fact.
    errors.retain(|error| !error.split("; ").nth(1).is_some_and(|it| it.contains("load balancer")));
    assert_eq!(errors, [""; 0]);
}

#[tokio::test]
async fn names_one_of_several_hosts() {
    let hosts = format!("{},{}", free_address(), free_address());
    let urls =
        ["postgres://app@", "etcd://", "zookeeper://"].map(|start| format!("{start}{hosts}"));

    for error in join_all(urls.map(error_of)).await {
        let (_, named) = error.split_once("; this error is from ").expect(&error);
        assert!(hosts.split(',').any(|host| named.starts_with(host)), "{error}");
    }
}

/// That option tries each host twice.
#[tokio::test]
async fn names_a_host_that_is_down_with_prefer_standby() {
    let (one, other) = (free_address(), free_address());
    for (hosts, last) in [(one.to_string(), one), (format!("{one},{other}"), other)] {
        let url = format!("postgres://app@{hosts}?target_session_attrs=prefer-standby");

        let error = error_of(url).await;

        assert!(error.contains("Connection refused") && error.contains(&hosts), "{error}");
        assert_eq!(
            error.ends_with(&format!("this error is from {last}")),
            last == other,
            "{error}"
        );
    }
}
