//! Keys and passwords in the forms in which they really arrive. Each either works or is explained, and none is shown.

use std::error::Error;
use std::{io, iter};

use harness::{Certificates, Etcd, Sentinels, Server, ZooKeeper};
use lock_runtime::Builder;

use super::libpq::{Setup, write};
use crate::support::{Capture, patient};

const PASSWORD: &str = "zqxjkvwpygfbmhdu";

/// Returns a PEM text as editors, shells and secret stores save it.
fn saved_forms(pem: &str) -> Vec<(&'static str, Vec<u8>)> {
    let marked = format!("\u{feff}{}", pem.replace('\n', "\r\n"));
    vec![
        ("UTF-16", marked.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("byte order mark", marked.into()),
        ("escaped", pem.replace('\n', r"\n").into()),
        ("JSON", format!("\"{}\"", pem.replace('\n', r"\r\n").replace('/', r"\/")).into()),
        ("spaces", format!("Bag Attributes\n{pem}").replace('\n', " ").into()),
        ("no line ends", pem.replace('\n', "").into()),
        ("indented", format!("  {}", pem.replace('\n', "\t\n  ")).into()),
    ]
}

/// Returns forms of a PEM text that cannot be repaired, each with the cause that the error has to name.
fn damaged_forms(pem: &str) -> Vec<(&'static str, Vec<u8>)> {
    let lines: Vec<_> = pem.lines().collect();
    let last = lines.len() - 1;
    vec![
        ("is empty", "\n".into()),
        ("is cut off", lines[..last].join(" ").into()),
        ("is damaged", pem.replace(lines[2], "").into()),
        ("is damaged", pem.replace(lines[2], &format!("*{}", lines[2])).into()),
        ("contains no", lines[1..last].concat().into()),
    ]
}

/// Returns the certificate of the CA, that of the client, and its key.
fn texts(certificates: &Certificates) -> [String; 3] {
    let (certificate, key) = certificates.client();
    [certificates.root(), certificate, key].map(|pem| String::from_utf8(pem).unwrap())
}

/// Connects and takes a lock. Returns all that an application can print about that, as `Err` after a failure.
async fn try_out(builder: Builder, url: &str) -> Result<String, String> {
    let before = format!("{builder:?}");
    let attempt = async {
        let locks = builder.connect(url).await?;
        let guard = locks.lock("k").await?;
        let shown = format!("{before} {locks:?} {guard:?}");
        guard.release().await.map(|()| shown)
    };
    attempt.await.map_err(|error| {
        let causes = iter::successors(Some(&error as &dyn Error), |&error| error.source());
        causes.fold(before.clone(), |shown, cause| format!("{shown} {cause} {cause:?}"))
    })
}

/// Fails if eight bytes in a row of a secret are shown: as text, or as decimal or hexadecimal numbers.
#[track_caller]
fn assert_hides(shown: &str, secret: &str) {
    let dense = shown.replace([' ', '\n', ','], "");
    let lines = secret.lines().filter(|line| !line.starts_with("-----"));
    for part in lines.flat_map(|line| line.as_bytes().windows(8)) {
        let text = String::from_utf8_lossy(part).into_owned();
        for form in [text, format!("{part:?}"), format!("{part:02x?}"), format!("{part:02X?}")] {
            assert!(!dense.contains(&form.replace(['[', ']', ' ', ','], "")), "{form} in {shown}");
        }
    }
}

/// Tries each form of each of the three PEM texts. Errors have to call them by these `names`.
async fn check_pem(
    log: &Capture,
    certificates: &Certificates,
    names: [&str; 3],
    connect: impl AsyncFn([Vec<u8>; 3]) -> Result<String, String>,
) {
    let intact = texts(certificates);
    let key = &intact[2];
    let connect_with = async |index: usize, pem: Vec<u8>| {
        let mut all = intact.clone().map(String::into_bytes);
        all[index] = pem;
        let outcome = connect(all).await;
        assert_hides(&format!("{outcome:?}"), key);
        outcome
    };
    for (index, (pem, name)) in intact.iter().zip(names).enumerate() {
        // One file often contains the key as well.
        for (form, saved) in saved_forms(&format!("{pem}{key}")) {
            let outcome = connect_with(index, saved).await;
            assert!(outcome.is_ok(), "{name}, {form}: {outcome:?}");
        }
        for (cause, damaged) in damaged_forms(pem) {
            let error = connect_with(index, damaged).await.unwrap_err();
            assert!(error.contains(&format!("{name} {cause}")), "{name} {cause}: {error}");
            assert!(!error.contains("set `sslrootcert`"), "{error}");
        }
        // Some stores skip a damaged key beside an intact text, and others refuse it.
        for (_, damaged) in damaged_forms(key) {
            if let Err(error) = connect_with(index, [pem.as_bytes(), &damaged].concat()).await {
                assert!(error.contains(name), "{name}: {error}");
            }
        }
    }
    let [.., other_key] = texts(&Certificates::generate());
    let error = connect_with(2, other_key.clone().into()).await.unwrap_err();
    assert!(error.contains(&format!("{} does not belong", names[2])), "{error}");
    assert_hides(&format!("{error} {log:?}"), &format!("{key}{other_key}"));
}

async fn check_pem_of_builder(log: &Capture, certificates: &Certificates, url: &str) {
    let names = ["PEM of the CA", "PEM of the client certificate", "PEM of the private key"];
    check_pem(log, certificates, names, async |[roots, certificate, key]| {
        try_out(patient().root_certificates(roots).client_certificate(certificate, key), url).await
    })
    .await;
}

#[tokio::test]
async fn reads_or_explains_pem_for_redis() {
    let Some(log) = Capture::in_own_process().await else { return };
    let certificates = Certificates::generate();
    let server = Server::builder().tls(&certificates).start().await;
    check_pem_of_builder(&log, &certificates, &server.url()).await;
}

#[tokio::test]
async fn reads_or_explains_pem_for_etcd() {
    let Some(log) = Capture::in_own_process().await else { return };
    let certificates = Certificates::generate();
    let etcd = Etcd::start_with_client_certificates(&certificates).await;
    check_pem_of_builder(&log, &certificates, &etcd.url()).await;
}

#[tokio::test]
async fn reads_or_explains_pem_for_postgres() {
    let Some(log) = Capture::in_own_process().await else { return };
    let setup = Setup::start(&[]).await;
    let url = format!("postgres://client@{}/postgres?sslmode=verify-full", setup.addr());
    check_pem_of_builder(&log, &setup.certificates, &url).await;

    let files = ["a", "b", "c"].map(|name| setup.file(name));
    let [roots, certificate, key] = files.each_ref().map(|file| file.display());
    let url = format!("{url}&sslrootcert={roots}&sslcert={certificate}&sslkey={key}");
    let names = ["/a (`sslrootcert`)", "/b (`sslcert`)", "/c (`sslkey`)"];
    check_pem(&log, &setup.certificates, names, async |contents| {
        for (file, content) in files.iter().zip(contents) {
            write(file, content);
        }
        try_out(patient(), &url).await
    })
    .await;

    let [.., key] = texts(&setup.certificates);
    for option in ["sslrootcert", "sslcert", "sslkey", "passfile"] {
        let in_place_of_a_path = try_out(patient(), &format!("{url}&{option}={key}")).await;
        assert_hides(&format!("{in_place_of_a_path:?} {log:?}"), &key);
    }
}

/// Returns the password with what a file, a shell or a missing percent-encoding adds to it.
fn damaged_passwords() -> Vec<String> {
    let (start, end) = PASSWORD.split_at(8);
    let inside = ["", "/", "?", "#", "@", ":", "&", ",", "%", "%FF", " ", "\n", "\0", "'", "ä"];
    let around = [format!("\u{feff}{PASSWORD}\r\n"), format!("\"{PASSWORD}\"")];
    inside.iter().map(|text| format!("{start}{text}{end}")).chain(around).collect()
}

/// Tries each damaged password in place of the `{}` of a URL.
async fn check_passwords_in(log: &Capture, url: &str) {
    for password in damaged_passwords() {
        let outcome = try_out(patient(), &url.replace("{}", &password)).await;
        assert_hides(&format!("{outcome:?}"), PASSWORD);
    }
    assert_hides(&format!("{log:?}"), PASSWORD);
}

/// Adds wrong logins to a URL that has none, and passes them to `credentials`.
async fn check_logins(log: &Capture, url: &str) {
    for password in damaged_passwords() {
        let login = move || std::future::ready(io::Result::Ok(("app".into(), password.clone())));
        let shown = format!("{:?}", try_out(patient().credentials(login), url).await);
        assert_hides(&shown, PASSWORD);
        assert!(!shown.contains("password of the URL"), "{shown}");
    }
    // These have no host to connect to, because the login has become a part of it.
    for login in ["app:{}", "app:{}%40", "app%3A{}%40"] {
        let url = url.replace("://", &format!("://{login}")).replace("{}", PASSWORD);
        assert_hides(&format!("{:?}", patient().connect_lazy(url)), PASSWORD);
    }
    check_passwords_in(log, &url.replace("://", "://app:{}@")).await;
}

#[tokio::test]
async fn hides_damaged_passwords_of_redis() {
    let Some(log) = Capture::in_own_process().await else { return };
    let start = || Server::builder().password("right").start();
    let servers = [start().await, start().await, start().await];
    let [a, b, c] = servers.each_ref().map(Server::addr);
    for url in [
        format!("redis://{a}"),
        format!("redis://{a}?protocol=resp2"),
        format!("redis-cluster://{a}"),
        format!("redlock://{a},{b},{c}"),
    ] {
        check_logins(&log, &url).await;
    }
    let socket = servers[0].dir().join("missing.sock");
    check_passwords_in(&log, &format!("redis+unix://{}?pass={{}}", socket.display())).await;
}

#[tokio::test]
async fn hides_damaged_passwords_of_sentinels() {
    let Some(log) = Capture::in_own_process().await else { return };
    let sentinels = Sentinels::start_with("orders", |server| server).await;
    let url = sentinels.url();
    check_logins(&log, &url).await;
    check_passwords_in(&log, &format!("{url}?sentinel_username=app&sentinel_password={{}}")).await;
}

#[tokio::test]
async fn hides_damaged_passwords_of_etcd() {
    let Some(log) = Capture::in_own_process().await else { return };
    let etcd = Etcd::start_alone(&[]).await;
    let _ = etcd.enable_logins();
    check_logins(&log, &etcd.url()).await;
}

#[tokio::test]
async fn hides_damaged_passwords_of_zookeeper() {
    let Some(log) = Capture::in_own_process().await else { return };
    let zookeeper = ZooKeeper::start(1).await;
    check_logins(&log, &zookeeper.url()).await;
}

#[tokio::test]
async fn hides_damaged_passwords_of_postgres() {
    let Some(log) = Capture::in_own_process().await else { return };
    let setup = Setup::start(&[]).await;
    let url = format!("postgres://{}/postgres?user=app", setup.addr());
    let with_login = url.replace("://", &format!("://app:{PASSWORD}@"));
    for nested in [format!("{url}&dbname={with_login}"), format!("postgres://?host={with_login}")] {
        let as_store = patient().connect_lazy(&nested);
        let for_notifications = patient().notifications(nested).connect_lazy(&url);
        assert_hides(&format!("{as_store:?} {for_notifications:?}"), PASSWORD);
    }
    let file = setup.file("passwords");
    for password in damaged_passwords() {
        write(&file, format!("*:*:*:app:{password}"));
        let outcome = try_out(patient(), &format!("{url}&passfile={}", file.display())).await;
        assert_hides(&outcome.unwrap_err(), PASSWORD);
    }
    check_logins(&log, &url).await;
    for option in ["password", "sslpassword", "oauth_client_secret"] {
        check_passwords_in(&log, &format!("{url}&{option}={{}}")).await;
    }
}
