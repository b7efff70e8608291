//! Invalid URLs: the error shows what a valid URL looks like, and never quotes the password.

use lock_runtime::LockError;

use super::refused;

#[tokio::test]
async fn rejects_invalid_urls_with_help() {
    let urls = [
        "",
        "redis",
        "localhost",
        "localhost:6379",
        "127.0.0.1:6379",
        "://",
        "//localhost",
        "redis:",
        "redis:localhost",
        "redis:/localhost",
        "redis://",
        "redis://:6379",
        "redis://localhost:port",
        "redis://localhost:99999",
        "redis://localhost:-1",
        "redis://[::1",
        "redis://localhost/zero",
        "redis://localhost/99999999999999999999",
        "redis://localhost?protocol=resp9",
        "redis://localhost:6379:6379",
        "redis+unix://",
        "http://localhost:6379",
        "https://localhost",
        "mysql://localhost/db",
        "file:///etc/passwd",
        "REDIS//localhost",
        " redis://localhost:port",
        "\0",
        "redis://local host",
        "redis://\u{202e}:x",
    ];
    for url in urls {
        let error = refused(url, &[]).await;
        assert!(matches!(error, LockError::NotConfigured { .. }), "{url:?}: {error}");
        let help = if url.starts_with("redis+unix:") { "redis+unix:///" } else { "redis://" };
        assert!(error.to_string().contains(help), "no help for {url:?}: {error}");
    }
}

#[tokio::test]
async fn hides_passwords_in_errors_about_invalid_urls() {
    let urls = [
        "sw0rd:f1sh@localhost",
        ":sw0rd:f1sh@localhost:6379",
        "http://user:sw0rd:f1sh@localhost",
        "sw0rd:f1sh://localhost",
        "user:sw0rdf1sh://localhost",
        "redis:user:sw0rdf1sh@localhost",
        "redis:/user:sw0rdf1sh@localhost",
        "redis//user:sw0rdf1sh@localhost",
        "redis://user:sw0rdf1sh@",
        "redis://:sw0rdf1sh@:6379",
        "redis://user:sw0rdf1sh@localhost:port",
        "redis://user:sw0rdf1sh@localhost:99999",
        "redis://user:sw0rdf1sh@localhost/zero",
        "redis://user:sw0rdf1sh@localhost?protocol=resp9",
        "redis://user:sw0rd/f1sh@localhost",
        "redis://user:sw0rd#f1sh@localhost",
        "redis://user:sw0rd?f1sh@localhost",
        "redis://user:sw0rd@f1sh@localhost:port",
        "redis://user:sw0rd f1sh@local host",
        "redis://user:sw0rd%ZZf1sh@localhost:port",
        "redis://user:sw0rd%FFf1sh@localhost",
        "redis://user:sw0rd%40f1sh@localhost:port",
        "redis://user:sw0rd%2Ff1sh@localhost:port",
        "redis://sw0rdf1sh:port",
        "redis+unix:///user:sw0rdf1sh@/no/such/socket",
        "redis+unix:///no/such/socket?pass=x&swordfish",
        "redis+unix:///no/such/socket&pass=sw0rdf1sh",
        "rediss://user:sw0rdf1sh@localhost:port",
        "redis+unix://user:sw0rdf1sh@?db=x",
        "redis+unix:///no/such/socket?pass=sw0rdf1sh&db=x",
        "redis+unix:///no/such/socket?pass=sw0rdf1sh",
    ];
    for url in urls {
        let error = refused(url, &["sw0rd", "f1sh", "swordfish", "%40", "%2F"]).await;
        let typed =
            matches!(error, LockError::NotConfigured { .. } | LockError::Unavailable { .. });
        assert!(typed, "{error}");
    }
}
