//! What TLS takes from the process and its system: the crypto provider, and the CA certificates.

use std::any::Any;
use std::env;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use harness::{Certificates, Child, Etcd, Postgres, Sentinels, Server};
use rustls::crypto::{CryptoProvider, GetRandomFailed, SecureRandom, ring};

use super::libpq::Setup;
use crate::support::{LONG, patient, take_turn};

const URL: &str = "TRUST_TEST_URL";

/// A store with TLS, whose certificate is signed by a private CA.
struct Secure {
    url: String,
    certificates: Certificates,
    _servers: Box<dyn Any>,
}

async fn redis() -> Secure {
    let certificates = Certificates::generate();
    let server = Server::builder().tls(&certificates).config("tls-auth-clients no").start().await;
    Secure { url: server.url(), certificates, _servers: Box::new(server) }
}

async fn sentinel() -> Secure {
    let certificates = Certificates::generate();
    let sentinels = Sentinels::start_with("orders", |server| {
        server.tls(&certificates).config("tls-auth-clients no")
    })
    .await;
    Secure { url: sentinels.url(), certificates, _servers: Box::new(sentinels) }
}

async fn postgres() -> Secure {
    let setup = Setup::start(&[]).await;
    let url = format!("postgres://postgres@{}?sslmode=verify-full", setup.addr());
    Secure { url, certificates: setup.certificates.clone(), _servers: Box::new(setup) }
}

async fn etcd() -> Secure {
    let certificates = Certificates::generate();
    let etcd = Etcd::start_with_tls(&certificates).await;
    Secure { url: etcd.url(), certificates, _servers: Box::new(etcd) }
}

/// Each process connects, or its error says what to set.
async fn explains_the_certificates_of_a_container(start: impl Future<Output = Secure>) {
    if let Ok(url) = env::var(URL) {
        // In the process with the variables of a case.
        match patient().connect(url).await {
            Ok(locks) => {
                take_turn(locks.lock("k").wait(LONG)).await;
                println!("\noutcome: connected");
            }
            Err(error) => println!("\noutcome: {error}"),
        }
        return;
    }
    let (store, other) = (start.await, Certificates::generate());
    let [own, other] = [&store.certificates, &other].map(|ca| ca.authority().display().to_string());
    let (folder, _) = own.rsplit_once('/').unwrap();
    let missing = format!("{folder}/missing");
    let none = &["the system has no CA certificates", "`SSL_CERT_FILE`"][..];
    for (file, folder, expected) in [
        (&*own, "", &["connected"][..]),
        (&other, folder, &["connected"]),
        ("/dev/null", "", none),
        (&missing, "", none),
        ("/dev/null", &missing, none),
        (&other, "", &["invalid peer certificate", "that signed"]),
    ] {
        let variables = [(URL, &*store.url), ("SSL_CERT_FILE", file), ("SSL_CERT_DIR", folder)];
        let outcome = Child::this_test(&variables).line_matching("outcome: ", LONG).await;
        assert!(expected.iter().all(|part| outcome.contains(part)), "{variables:?}: {outcome}");
    }
}

/// The random numbers of a provider, which show that it is used.
#[derive(Debug)]
struct Watched(AtomicBool);

impl SecureRandom for Watched {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
        self.0.store(true, Ordering::Relaxed);
        ring::default_provider().secure_random.fill(bytes)
    }
}

async fn uses_the_installed_provider(start: impl Future<Output = Secure>) {
    static RANDOM: Watched = Watched(AtomicBool::new(false));
    if !harness::in_own_process().await {
        return;
    }
    let provider = CryptoProvider { secure_random: &RANDOM, ..ring::default_provider() };
    provider.install_default().unwrap();
    let store = start.await;
    RANDOM.0.store(false, Ordering::Relaxed); // the harness has connected too

    patient().root_certificates(store.certificates.root()).connect(store.url).await.unwrap();

    assert!(RANDOM.0.load(Ordering::Relaxed));
}

/// Runs the program in `tests/integration/without-ring`. It has to succeed with a provider. Returns its outcome without
/// one.
async fn run_without_ring(arguments: &[&str]) -> String {
    let program = env::var("WITHOUT_RING").expect("`.ci/run` builds the program, and sets this");
    let child = Child::spawn(Command::new(program).args(arguments));
    assert_eq!(child.line_matching("with a provider", LONG).await, "with a provider: Ok(())");
    child.line_matching("without a provider", LONG).await
}

async fn needs_a_provider_without_ring(store: Secure) {
    let authority = store.certificates.authority().display().to_string();
    let outcome = run_without_ring(&[&store.url, &authority]).await;
    assert!(outcome.contains("no lock store") && outcome.contains("install_default"), "{outcome}");
}

#[tokio::test]
#[ignore = "needs a build of its own, which `.ci/run` makes"]
async fn connects_in_plain_text_without_ring() {
    let (redis, postgres, etcd) =
        tokio::join!(Server::start(), Postgres::start(), Etcd::start_alone(&[]));
    let postgres = format!("postgres://postgres@{}", postgres.addr());
    for url in [redis.url(), format!("{postgres}?sslmode=disable"), etcd.url()] {
        assert_eq!(run_without_ring(&[&url]).await, "without a provider: Ok(())");
    }
    assert!(run_without_ring(&[&postgres]).await.contains("install_default"), "it prefers TLS");
}

macro_rules! on_each_store {
    ($($store:ident)*) => {$(
        mod $store {
            #[tokio::test]
            async fn explains_the_certificates_of_a_container() {
                super::explains_the_certificates_of_a_container(super::$store()).await;
            }

            #[tokio::test]
            async fn uses_the_installed_provider() {
                super::uses_the_installed_provider(super::$store()).await;
            }

            #[tokio::test]
            #[ignore = "needs a build of its own, which `.ci/run` makes"]
            async fn needs_a_provider_without_ring() {
                super::needs_a_provider_without_ring(super::$store().await).await;
            }
        }
    )*};
}

on_each_store!(redis sentinel postgres etcd);
