//! From a URL to a working manager: the URLs that are accepted and rejected, the checks of the
//! server at the start, and proxies in front of it. A failure has to come soon, say what is wrong,
//! and never show a password.
//!
//! Connections that break later are in `faults`.

mod extra_replies;
mod invalid_urls;
mod routing_proxy;
mod startup_checks;
mod unusable_servers;
mod valid_urls;

use std::error::Error;
use std::fmt::Write as _;

use lock_runtime::LockError;
use tokio::time::timeout;

use crate::support::{SHORTLY, TIMEOUT, unprefixed};

/// Returns all texts of an error in one string.
fn all_texts(error: &LockError) -> String {
    let mut texts = format!("{error}\n{error:?}\n{error:#?}");
    let mut source = error.source();
    while let Some(error) = source {
        write!(texts, "\n{error}\n{error:?}").unwrap();
        source = error.source();
    }
    texts
}

/// Returns the error of connecting, which comes before the default limit of ten seconds and contains no `secrets`.
async fn refused(url: &str, secrets: &[&str]) -> LockError {
    let connecting = unprefixed().connect_timeout(TIMEOUT).connect(url);
    let error = timeout(SHORTLY, connecting).await.expect("connecting ends").expect_err(url);

    let texts = all_texts(&error);
    for secret in secrets {
        assert!(!texts.contains(secret), "{url}: {texts}");
    }
    error
}
