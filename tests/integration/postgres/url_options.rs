//! Options of a URL that have no effect on locks, and the system's certificate authorities.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::{env, fs};

use harness::{Certificates, Child, Postgres};
use lock_runtime::{LockError, LockManager};

use super::{client, end_backends};
use crate::support::SHORTLY;

#[tokio::test]
async fn demands_a_prefix_if_the_url_names_a_schema() {
    let server = Postgres::start().await;
    for (query, option) in [
        ("schema=staging", Some("schema")),
        ("search_path=staging,public", Some("search_path")),
        ("currentSchema=staging", Some("currentSchema")),
        ("options=-c%20search_path%3Dstaging", Some("options")),
        ("options=--search-path%3Dstaging", Some("options")),
        ("schema=public", None), // the default of Prisma
        ("options=-csearch_path%3Dpublic%20-cjit%3Doff", None),
    ] {
        let url = format!("{}?{query}", server.url());
        let builder = LockManager::builder().timeout(SHORTLY);
        match (builder.clone().connect(&url).await, option) {
            (Ok(_), None) => {}
            (Err(LockError::NotConfigured { reason, .. }), Some(option)) => {
                assert!(
                    reason.contains(&format!("`{option}`")) && reason.contains("key_prefix"),
                    "{reason}"
                );
            }
            (result, _) => panic!("{query}: {result:?}"),
        }
        builder.key_prefix("").connect(&url).await.unwrap();
    }
}

#[tokio::test]
async fn knows_the_options_of_libpq_18() {
    let server = Postgres::start().await;
    let connect = async |query: &str| {
        LockManager::builder().timeout(SHORTLY).connect(format!("{}?{query}", server.url())).await
    };
    let ignored = "min_protocol_version=3.0&sslkeylogfile=keys.log&oauth_client_id=a&oauth_issuer=b&\
                   oauth_client_secret=c&oauth_scope=d";
    connect(ignored).await.unwrap().check().await.unwrap();
    let error = connect("scram_client_key=a").await.unwrap_err();
    assert!(error.to_string().contains("`scram_client_key` is not supported"), "{error}");
}

#[tokio::test]
async fn reconnects_without_reading_the_system_roots_again() {
    const URL: &str = "ROOTS_TEST_URL";
    if let Ok(url) = env::var(URL) {
        // In the process whose system trusts the authority of the test.
        let builder = LockManager::builder().timeout(SHORTLY);
        let locks = builder.connect(format!("{url}?sslrootcert=system")).await.unwrap();
        fs::write(env::var("SSL_CERT_FILE").unwrap(), Certificates::generate().root()).unwrap();
        end_backends(&client(&url).await).await;
        return locks.lock("k").wait(SHORTLY).await.unwrap().release().await.unwrap();
    }
    let (mut server, certificates) = (Postgres::start().await, Certificates::generate());
    let data = server.dir().join("data");
    for (from, to) in [("server.pem", "server.crt"), ("server.key", "server.key")] {
        let file = data.join(to);
        fs::copy(certificates.authority().with_file_name(from), &file).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        chown(&file, Some(fs::metadata(&data).unwrap().uid()), None).unwrap();
    }
    fs::write(data.join("postgresql.auto.conf"), "ssl = on\n").unwrap();
    server.restart().await;
    let roots = certificates.authority().display().to_string();
    let child =
        Child::this_test(&[(URL, &server.url()), ("SSL_CERT_FILE", &roots), ("SSL_CERT_DIR", "")]);
    child.line_matching("test result: ok. 1 passed", SHORTLY * 4).await;
}

#[tokio::test]
async fn accepts_the_url_of_the_service_for_notifications() {
    let server = harness::Postgres::start().await;
    let url = server.url() + "?key_prefix=shop:";
    let builder = || lock_runtime::LockManager::builder().notifications(&url);
    let guard = builder().connect(&url).await.unwrap().lock("k").await.unwrap();
    assert_eq!(guard.key().as_str(), "shop:k");
    let error = builder().connect_lazy(server.url() + "?key_prefix=other:").unwrap_err();
    assert!(error.to_string().contains("a different value"), "{error}");
}
