//! Stands in for the module `tls` in a build without TLS.

use contract::internal::Certificates;

use super::loaded_certificates::LoadedCertificates;
use super::url::{SslMode, Url, UrlOptions};

pub(super) type Tls = tokio_postgres::NoTls;

#[derive(Default)]
pub(super) struct SystemRoots(());

/// Refuses a URL that demands TLS, so that its password is never sent in plain text.
pub(super) fn connector(
    url: &Url,
    _given: &Certificates,
    _system: &SystemRoots,
) -> Result<(Tls, LoadedCertificates), String> {
    if url.ssl_mode >= SslMode::Require {
        let option = if url.options.get("sslmode").is_some() { "sslmode" } else { "sslrootcert" };
        let option = UrlOptions::label(option);
        return Err(format!("{option} needs the feature `postgres-tls` of lock-runtime"));
    }
    Ok((tokio_postgres::NoTls, LoadedCertificates::default()))
}

pub(super) fn advice(_error: &tokio_postgres::Error, _found: &LoadedCertificates) -> String {
    String::new()
}
