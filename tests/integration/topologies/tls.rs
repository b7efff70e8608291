//! Redis over TLS, with generated certificates.

use std::env;
use std::time::Instant;

use harness::{Certificates, Child, Sentinels, Server, redlock_url, run};
use lock_runtime::{Builder, LockError, LockManager};
use redis::{AsyncTypedCommands, Client, TlsCertificates};
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::redis::cluster::start_with_tls;
use crate::support::{
    LONG_TTL, PATIENCE, RENEWED_TTL, assert_fails, connect, kill_clients, ms, outlast_ttl, patient,
    shorten, take_turn, unprefixed, wait_for_waiters, wait_until, wait_until_renewed,
    wait_until_renewed_early,
};

/// Starts a server that requires a password of its clients, but no certificate.
async fn secure(certificates: &Certificates) -> Server {
    let server = Server::builder().tls(certificates).config("tls-auth-clients no");
    server.password("sw0rdf1sh").start().await
}

fn at_localhost(server: &Server) -> String {
    format!("rediss://:sw0rdf1sh@localhost:{}/2", server.port())
}

fn with_certificates(certificates: &Certificates) -> Builder {
    let (certificate, key) = certificates.client();
    patient().root_certificates(certificates.root()).client_certificate(certificate, key)
}

/// Acquires, renews and releases a lock, including a reconnect.
async fn exercise(locks: &LockManager, server: &Server) {
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    let mut redis = server.connection().await;
    redis::cmd("SELECT").arg(2).exec_async(&mut redis).await.unwrap();
    assert!(redis.exists("k").await.unwrap());
    assert!(locks.lock("k").await.unwrap_err().is_busy());
    kill_clients(&mut redis).await;
    outlast_ttl(&guard).await;
    assert!(locks.lock("k").await.unwrap_err().is_busy());
    guard.release().await.unwrap();
}

#[tokio::test]
async fn accepts_a_private_authority() {
    let certificates = Certificates::generate();
    let server = secure(&certificates).await;
    let builder = patient().root_certificates(certificates.root());
    let locks = builder.connect(at_localhost(&server)).await.unwrap();
    exercise(&locks, &server).await;
    let name = format!("rediss://localhost:{}/2", server.port());
    assert!(format!("{locks:?}").contains(&name), "{locks:?}");
}

#[tokio::test]
async fn accepts_a_client_with_a_root_certificate() {
    let certificates = Certificates::generate();
    let server = secure(&certificates).await;
    let roots = TlsCertificates { client_tls: None, root_cert: Some(certificates.root()) };
    let client = Client::build_with_tls(at_localhost(&server), roots).unwrap();
    let locks = patient().connect(client).await.unwrap();
    exercise(&locks, &server).await;
}

const URL: &str = "TLS_TEST_URL";

#[tokio::test]
async fn uses_the_certificates_of_the_system() {
    if let Ok(url) = env::var(URL) {
        // In the process whose system trusts the authority of the test.
        let locks = connect(url).await;
        let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
        outlast_ttl(&guard).await;
        return guard.release().await.unwrap();
    }
    let certificates = Certificates::generate();
    let server = secure(&certificates).await;
    let environment = [
        (URL, at_localhost(&server)),
        ("SSL_CERT_FILE", certificates.authority().display().to_string()),
        ("SSL_CERT_DIR", String::new()),
    ];
    let environment = environment.each_ref().map(|(name, value)| (*name, value.as_str()));
    let child = Child::this_test(&environment);
    child.line_matching("test result: ok. 1 passed", PATIENCE).await;
}

#[tokio::test]
async fn rejects_a_certificate_of_an_unknown_authority() {
    let certificates = Certificates::generate();
    let server = secure(&certificates).await;
    let error = unprefixed().connect(at_localhost(&server)).await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    let text = format!("{error} {error:?}");
    assert!(text.contains(&format!("rediss://localhost:{}", server.port())), "{text}");
    assert!(!text.contains("sw0rdf1sh"), "{text}");
}

#[tokio::test]
async fn rejects_an_expired_certificate() {
    let certificates = Certificates::generate();
    certificates.expire();
    let server = secure(&certificates).await;
    let builder = patient().root_certificates(certificates.root());
    let error = builder.connect(at_localhost(&server)).await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    assert!(error.to_string().to_lowercase().contains("expired"), "{error}");
}

#[tokio::test]
async fn rejects_a_certificate_for_another_name() {
    let certificates = Certificates::generate();
    let server = secure(&certificates).await;
    let url = at_localhost(&server).replace("localhost", "[::ffff:127.0.0.1]");
    let builder = patient().root_certificates(certificates.root());
    let error = builder.connect(url).await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    assert!(error.to_string().contains("certificate not valid for name"), "{error}");
}

#[tokio::test]
async fn reports_plain_and_tls_servers_mixed_up() {
    let certificates = Certificates::generate();
    let secure = secure(&certificates).await;
    let plain = Server::builder().password("sw0rdf1sh").start().await;
    let mixed_up = [
        (at_localhost(&plain), "does not speak TLS; use redis://"),
        (at_localhost(&secure).replace("rediss", "redis"), "speaks TLS; use rediss://"),
        (format!("rediss-sentinel://{}/m", plain.addr()), "does not speak TLS"),
        (format!("redis-sentinel://{}/m", secure.addr()), "speaks TLS"),
    ];
    for (url, problem) in mixed_up {
        let began = Instant::now();
        let error = unprefixed().timeout(ms(2_000)).connect(&url).await.unwrap_err();
        assert!(began.elapsed() < ms(10_000), "it has tried for its ten timeouts");
        assert!(error.is_unavailable() && error.to_string().contains(problem), "{url}: {error}");
        assert!(!format!("{error} {error:?}").contains("sw0rdf1sh"), "{error:?}");
    }
}

#[tokio::test]
async fn leaves_the_crypto_provider_to_the_application() {
    if !harness::in_own_process().await {
        return;
    }
    let server = Server::start().await;
    let locks = connect(server.url()).await;
    take_turn(locks.lock("k")).await;
    assert!(rustls::crypto::CryptoProvider::get_default().is_none());
}

#[tokio::test]
async fn reports_a_silent_server_as_unavailable() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("rediss://localhost:{}", silent.local_addr().unwrap().port());
    // By default, it would try for ten seconds.
    let connecting = unprefixed().connect_timeout(ms(1_000)).connect(url);
    let error = timeout(ms(6_000), connecting).await.expect("in time").unwrap_err();
    assert!(error.is_unavailable(), "{error}");
}

#[tokio::test]
async fn names_the_limit_of_clients_as_a_likely_cause() {
    let certificates = Certificates::generate();
    let server = secure(&certificates).await;
    let mut redis = server.connection().await;
    run(&mut redis, "CONFIG SET maxclients 1").await;
    assert_fails(
        with_certificates(&certificates).connect(at_localhost(&server)).await,
        "reached its `maxclients`",
    );
}

#[tokio::test]
async fn skips_verification_for_an_insecure_url() {
    let certificates = Certificates::generate();
    let server = secure(&certificates).await;
    assert_fails(unprefixed().connect(at_localhost(&server)).await, "certificate");
    let locks = connect(at_localhost(&server) + "#insecure").await;
    exercise(&locks, &server).await;
}

#[tokio::test]
async fn reconnects_to_a_restarted_tls_server() {
    let certificates = Certificates::generate();
    let mut server = secure(&certificates).await;
    let builder = patient().root_certificates(certificates.root());
    let locks = builder.connect(at_localhost(&server)).await.unwrap();
    take_turn(locks.lock("k")).await;
    server.kill();
    assert!(locks.lock("k").await.unwrap_err().is_unavailable());
    server.restart().await;
    wait_until("the server is used again", async || locks.lock("k").await.is_ok()).await;
}

/// A new certificate applies to new connections; open ones continue.
#[tokio::test]
async fn accepts_a_changed_certificate() {
    let certificates = Certificates::generate();
    let server = Server::builder().tls(&certificates).start().await;
    let locks = with_certificates(&certificates).connect(server.url()).await.unwrap();
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    certificates.renew();
    let mut redis = server.connection().await;
    for file in ["tls-cert-file", "tls-key-file"] {
        let config = redis::cmd("CONFIG").arg("GET").arg(file).query_async(&mut redis).await;
        let (_, path): (String, String) = config.unwrap();
        let set = redis::cmd("CONFIG").arg(&["SET", file, &path]).exec_async(&mut redis).await;
        set.unwrap();
    }
    wait_until_renewed(&mut redis, "k", 0).await;
    kill_clients(&mut redis).await;
    wait_until_renewed(&mut redis, "k", 0).await;
    guard.release().await.unwrap();
}

#[tokio::test]
async fn sends_a_client_certificate() {
    let certificates = Certificates::generate();
    let server = Server::builder().tls(&certificates).start().await;
    let without = patient().root_certificates(certificates.root());
    let error = without.connect(server.url()).await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    let locks =
        with_certificates(&certificates).connect(format!("{}/2", server.url())).await.unwrap();
    exercise(&locks, &server).await;
}

/// Checks that a lock is handed over and renewed, over connections with certificates.
async fn assert_hands_over(
    certificates: &Certificates,
    url: String,
    queue: Option<&Server>,
) -> LockManager {
    let error = unprefixed().connect(&url).await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    let locks = with_certificates(certificates).connect(url).await.unwrap();
    let guard = locks.lock("k").wait(PATIENCE).await.unwrap();
    let waiter = tokio::spawn(locks.lock("k").ttl(RENEWED_TTL).wait(PATIENCE).into_future());
    if let Some(server) = queue {
        wait_for_waiters(&mut server.connection().await, "k", 1).await;
    }
    guard.release().await.unwrap();
    let guard = waiter.await.unwrap().unwrap();
    outlast_ttl(&guard).await;
    guard.release().await.unwrap();
    locks
}

#[tokio::test]
async fn hands_over_with_sentinels() {
    let certificates = Certificates::generate();
    let sentinels = Sentinels::start_with("orders", |server| server.tls(&certificates)).await;
    for sentinel in sentinels.sentinels() {
        // A TLS handshake that takes a second must not start a failover, or abort one.
        let settings = "SENTINEL SET orders down-after-milliseconds 60000 failover-timeout 60000";
        run(&mut sentinel.connection().await, settings).await;
    }
    let locks =
        assert_hands_over(&certificates, sentinels.url(), sentinels.servers().first()).await;
    let guard = locks.lock("k").ttl(LONG_TTL).await.unwrap();
    shorten(&mut sentinels.master().await.connection().await, "k").await;
    sentinels.master().await.wait_for_replicas(2).await;
    sentinels.fail_over().await;
    wait_until_renewed_early(&mut sentinels.master().await.connection().await, "k").await;
    guard.release().await.unwrap();
}

#[tokio::test]
async fn hands_over_in_a_cluster() {
    let certificates = Certificates::generate();
    let cluster = start_with_tls(&certificates).await;
    let owner = &cluster.nodes()[cluster.owner("k").await];
    assert_hands_over(&certificates, cluster.url(), Some(owner)).await;
}

#[tokio::test]
async fn hands_over_with_independent_servers() {
    let certificates = Certificates::generate();
    let mut servers = Vec::new();
    for _ in 0..3 {
        servers.push(Server::builder().durable().tls(&certificates).start().await);
    }
    let url = redlock_url(servers.iter().map(Server::addr)).replace("redlock://", "redlocks://");
    assert_hands_over(&certificates, url, None).await;
}

/// Redlock awaits only a majority. After a reset, a server with TLS would run the acquire, fail to reply, and never
/// read the release.
#[tokio::test]
async fn releases_a_stalled_vote_after_an_orderly_end() {
    let certificates = Certificates::generate();
    let mut servers = Vec::new();
    for _ in 0..3 {
        servers.push(Server::builder().durable().tls(&certificates).start().await);
    }
    let url = redlock_url(servers.iter().map(Server::addr)).replace("redlock://", "redlocks://");
    let mut redis = servers[0].connection().await;
    // The end of this runtime closes the sockets, as the end of a process does.
    let process = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let locks = with_certificates(&certificates).connect(url).await.unwrap();
            // Without another server, this call needs the first one, and so proves that it is connected and votes.
            servers[1].pause();
            take_turn(locks.lock("warm")).await;
            servers[1].resume();
            servers[0].pause();
            take_turn(locks.lock("k").ttl(LONG_TTL)).await;
        });
        servers
    });
    let servers = process.await.unwrap();
    servers[0].resume();
    wait_until("the server has closed the connections", async || {
        let clients = redis::cmd("CLIENT").arg("LIST").query_async::<String>(&mut redis).await;
        !clients.unwrap().contains("name=lock-runtime")
    })
    .await;
    assert!(!redis.exists("k").await.unwrap(), "the vote has stayed");
}

#[tokio::test]
async fn explains_a_client_certificate_of_version_1() {
    let certificates = Certificates::generate();
    let server = Server::builder().tls(&certificates).start().await;
    let (old, (_, key)) = (certificates.client_of_version_1(), certificates.client());
    // The certificate is refused before the first connection, so one server can stand for both stores.
    for url in [server.url(), format!("etcds://{}", server.addr())] {
        let builder = with_certificates(&certificates).client_certificate(old.clone(), key.clone());
        assert_fails(builder.connect(url).await, "client certificate needs X.509 version 3");
    }
}

#[tokio::test]
async fn rejects_invalid_certificates() {
    let certificates = Certificates::generate();
    let (certificate, key) = certificates.client();
    let builder = LockManager::builder;
    for (builder, url, help) in [
        (builder().root_certificates("none"), "rediss://a", "contains no certificate"),
        (builder().client_certificate("", key.clone()), "rediss://a", "contains no certificate"),
        (
            builder().client_certificate(certificate.clone(), "sesame"),
            "redlocks://a,b,c",
            "private key",
        ),
        (builder().client_certificate(certificate, key), "redis-sentinel://a/b", "rediss://"),
    ] {
        let error = builder.connect(url).await.unwrap_err();
        assert!(matches!(error, LockError::NotConfigured { .. }), "{error}");
        assert!(error.to_string().contains(help), "{error}");
        assert!(!format!("{error:?}").contains("sesame"), "{error:?}");
    }
}
