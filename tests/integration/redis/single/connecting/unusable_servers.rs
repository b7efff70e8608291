//! Servers that cannot be used: wrong passwords, unreachable or silent servers, and servers that
//! are not Redis.

use std::net::SocketAddr;
use std::time::Instant;

use futures_util::future::join_all;
use harness::{Mode, Proxy, Server};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::{all_texts, refused};
use crate::support::{SHORTLY, ms, unprefixed};

#[tokio::test]
async fn hides_wrong_credentials_and_names_the_server() {
    let server = Server::builder().password("s3cret").start().await;
    let addr = server.addr().to_string();
    let credentials = [
        ("default", "sw0rdf1sh"),
        ("", "sw0rdf1sh"),
        ("nobody", "sw0rdf1sh"),
        ("nobody", "s3cret"),
        ("default", "sw0rd%40%2F%3Af1sh"),
        ("nob%40dy", "sw0rd%25f1sh"),
    ];
    for (user, password) in credentials {
        let secrets = ["s3cret", "sw0rd", "f1sh", "%40", "%25"];
        let error = refused(&server.url_as(user, password), &secrets).await;
        assert!(error.is_unavailable(), "{error}");
        assert!(error.to_string().contains(&addr), "{error}");
        assert!(!error.to_string().contains("nobody"), "{error}");
    }
    let error = refused(&format!("redis://{addr}"), &["s3cret"]).await;
    assert!(error.is_unavailable() && error.to_string().contains(&addr), "{error}");
    unprefixed().connect(server.url()).await.unwrap();
}

#[tokio::test]
async fn hides_passwords_in_debug_output() {
    let server = Server::builder().password("sw0rdf1sh").start().await;
    let locks = unprefixed().connect(server.url()).await.unwrap();
    let endpoint = lock_runtime::Endpoint::from(server.url());
    let client = lock_runtime::Endpoint::from(redis::Client::open(server.url()).unwrap());
    let guard = locks.lock("k").await.unwrap();
    let request = locks.lock("k");
    let texts = format!("{locks:?} {endpoint:?} {client:?} {guard:?} {request:?}");
    assert!(!texts.contains("sw0rdf1sh"), "{texts}");
    server.kill();
    let error = locks.lock("k2").await.unwrap_err();
    assert!(!all_texts(&error).contains("sw0rdf1sh"), "{}", all_texts(&error));
    let error = guard.release().await.unwrap_err();
    assert!(!all_texts(&error).contains("sw0rdf1sh"), "{}", all_texts(&error));
}

#[tokio::test]
async fn reports_a_missing_server_as_unavailable() {
    let server = Server::start().await;
    let (addr, url) = (server.addr().to_string(), server.url_as("user", "sw0rdf1sh"));
    server.kill();
    for url in [url.as_str(), "redis://:sw0rdf1sh@no-such-host.invalid:6379"] {
        let error = refused(url, &["sw0rdf1sh"]).await;
        assert!(error.is_unavailable(), "{error}");
        let name = if url.contains("invalid") { "no-such-host.invalid:6379" } else { &addr };
        assert!(error.to_string().contains(name), "{error}");
        assert!(error.to_string().contains("connect"), "names the step: {error}");
        let cause = error.to_string().split(": ").last().unwrap().to_owned();
        let report = format!("{:#}", anyhow::Error::from(error));
        assert_eq!(report.matches(&cause).count(), 1, "{report}");
    }
    let error = refused("redis+unix:///no/such.sock?pass=sw0rdf1sh", &["sw0rdf1sh"]).await;
    assert!(error.is_unavailable() && error.to_string().contains("/no/such.sock"), "{error}");
}

#[tokio::test]
async fn recovers_when_packets_are_no_longer_lost() {
    let server = Server::start().await;
    let proxy = Proxy::start(server.addr());
    for mode in [Mode::Lose, Mode::Hold] {
        proxy.both_ways(mode);
        let error = refused(&proxy.url_as("user", "sw0rdf1sh"), &["sw0rdf1sh"]).await;
        assert!(error.is_unavailable(), "{error}");
        assert!(error.to_string().contains(&proxy.addr().to_string()), "{error}");
    }
    proxy.cut();
    proxy.both_ways(Mode::Pass);
    let locks = unprefixed().connect(proxy.url()).await.unwrap();
    locks.lock("k").await.unwrap().release().await.unwrap();
}

/// Starts a server that sends `greeting` and replies to everything with `reply`; with neither, it
/// closes connections.
async fn foreign_server(greeting: &'static [u8], reply: &'static [u8]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                if greeting.is_empty() && reply.is_empty() {
                    return;
                }
                let _ = stream.write_all(greeting).await;
                while stream.read(&mut [0; 4096]).await.is_ok_and(|length| length > 0) {
                    let _ = stream.write_all(reply).await;
                }
            });
        }
    });
    addr
}

#[tokio::test]
async fn reports_a_foreign_server_as_unavailable() {
    let others: [(&[u8], &[u8]); 10] = [
        (b"", b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"),
        (b"SSH-2.0-OpenSSH_9.2p1 Debian\r\n", b""),
        (b"220 mail.example ESMTP\r\n", b"500 what?\r\n"),
        (b"", b"\0\0\0\x01\xff\xfe"),
        (b"", b"$999999999999\r\n"),
        (b"", b"*2147483647\r\n"),
        (b"", b"*1\r\n*1\r\n*1\r\n*1\r\n"),
        (b"", b":1\r\n"),
        (b"", b"+OK\r\n"),
        (b"", b""),
    ];
    join_all(others.map(async |(greeting, reply)| {
        let addr = foreign_server(greeting, reply).await;
        let error = refused(&format!("redis://user:sw0rdf1sh@{addr}"), &["sw0rdf1sh"]).await;
        assert!(error.is_unavailable(), "{error}");
        assert!(error.to_string().contains(&addr.to_string()), "{error}");
    }))
    .await;
}

/// Redis before 6 quotes the beginning of the command, which may end within the password.
#[tokio::test]
async fn hides_the_login_that_an_old_sentinel_quotes() {
    const REPLY: &[u8] = b"-ERR unknown command 'HELLO', with args beginning with: \
        '3' 'AUTH' 'us3r' 'sw0rd\r\n";
    let addr = foreign_server(b"", REPLY).await;
    let login = "sentinel_username=us3r&sentinel_password=sw0rdf1sh";
    let error = refused(&format!("redis-sentinel://{addr}/m?{login}"), &["us3r", "sw0rd"]).await;
    assert!(error.to_string().contains("need Redis 6"), "{error}");
}

/// A server that accepts no clients, or none from elsewhere, says so and closes the connection.
#[tokio::test]
async fn reports_the_last_reply_before_the_connection_ends() {
    const DENIED: &str = "-DENIED Redis is running in protected mode because …\r\n";
    let [addr, second, third] = [(); 3].map(|()| {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let (addr, listener) =
            (listener.local_addr().unwrap(), TcpListener::from_std(listener).unwrap());
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.write_all(DENIED.as_bytes()).await;
            }
        });
        addr
    });
    for url in [
        format!("redis://{addr}"),
        format!("redis://:sw0rdf1sh@{addr}/1"),
        format!("redis://{addr}/1?protocol=resp2"),
        format!("redis://:sw0rdf1sh@{addr}?protocol=resp2"),
        format!("redis-sentinel://{addr}/m"),
        format!("redis-cluster://{addr}"),
        format!("redlock://{addr},{second},{third}"),
    ] {
        let error = refused(&url, &["sw0rdf1sh"]).await;
        assert!(error.to_string().contains("protected mode"), "{url}: {error}");
    }
}

#[tokio::test]
async fn reports_a_silent_server_as_unavailable() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = silent.local_addr().unwrap();
    let error = refused(&format!("redis://{addr}"), &[]).await;
    assert!(error.is_unavailable(), "{error}");
    assert!(error.to_string().contains(&addr.to_string()), "{error}");
}

#[tokio::test]
async fn times_out_after_a_second_by_default() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let began = Instant::now();
    let url = format!("redis://{}", silent.local_addr().unwrap());
    let locks = unprefixed().connect_lazy(url).unwrap();
    let error = timeout(SHORTLY, locks.lock("k")).await.expect("the call ends").unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    assert!(began.elapsed() > ms(900), "{:?}", began.elapsed());
}
