//! TLS for connections to PostgreSQL. It follows libpq, so that a URL which works with `psql` works here too.
//!
//! Certificates come from the builder, or else from the files that the URL or the environment names, or else from
//! `~/.postgresql`. `sslmode` decides how much of the server's certificate is checked.

mod optional;

use std::sync::Arc;
use std::{env, fs, io};

use contract::internal::Certificates;
use rustls::crypto::CryptoProvider;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{CertificateError, ClientConfig, InconsistentKeys, SupportedProtocolVersion};
use tokio_postgres_rustls::MakeRustlsConnect;
use transport::Pem;
pub(super) use transport::certificates::verifier::SystemRoots;
use transport::certificates::verifier::{Roots, SignatureCheck, Verifier};
use transport::certificates::{
    client_pem, is_for_another_name, provider, roots_pem, system_roots, tls_error,
};

use self::optional::Optional;
use super::loaded_certificates::LoadedCertificates;
use super::url::{SslMode, Url, UrlOptions, is_tcp};

pub(super) type Tls = Optional<MakeRustlsConnect>;

/// Returns what makes the TLS connections of a URL, or explains why it cannot.
pub(super) fn connector(
    url: &Url,
    given: &Certificates,
    system: &SystemRoots,
) -> Result<(Tls, LoadedCertificates), String> {
    let is_plain = url.ssl_mode == SslMode::Disable || !url.hosts.iter().any(is_tcp);
    let provider = match provider() {
        Err(_) if is_plain => return Ok((Optional(None), LoadedCertificates::default())),
        // Even where TLS is only preferred. Going on without it would silently turn the encryption off.
        provider => provider?,
    };
    let (roots, why_untrusted) = roots(url, given, system)?;
    let authorities = roots.iter().filter(|roots| !roots.is_empty()).count();
    // With channel binding, the login relies on the certificate to identify the server, even without `roots`.
    let is_relied_on = !roots.is_empty() || url.options.get("channel_binding") == Some("require");
    let check = if is_relied_on { SignatureCheck::Always } else { SignatureCheck::IfReadable };
    let verifier =
        Verifier { roots, check, algorithms: provider.signature_verification_algorithms };
    let config = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&versions(&url.options)?)
        .map_err(|_| {
            "`ssl_max_protocol_version` is below `ssl_min_protocol_version`, or the installed crypto provider \
             supports no version between them"
        })?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let identify = |(pem, key): (Pem, Pem)| {
        let identity = SingleCertAndKey::from(identity(&pem, &key, &provider)?);
        Ok::<_, String>(config.clone().with_client_cert_resolver(Arc::new(identity)))
    };
    let identified = if let Some(client) = client_pem(given) {
        Some(identify(client)?)
    } else {
        let key = file(url, "sslkey")?.or_else(|| default_file("postgresql.key").ok());
        match file(url, "sslcert")? {
            Some(_) if key.is_none() && url.ssl_mode < SslMode::Require => None,
            Some(pem) => Some(identify((pem, key.ok_or("`sslcert` needs `sslkey`")?))?),
            // These files may be meant for another server, so they cause no error.
            None => default_file("postgresql.crt")
                .ok()
                .zip(key)
                .and_then(|client| identify(client).ok()),
        }
    };
    let found =
        LoadedCertificates { authorities, has_identity: identified.is_some(), why_untrusted };
    let mut config = identified.unwrap_or_else(|| config.with_no_client_auth());
    config.enable_sni = url.options.get("sslsni") != Some("0");
    if url.options.get("sslnegotiation") == Some("direct") {
        // The server accepts a direct TLS handshake only with this protocol name.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
    }
    Ok((Optional(Some(MakeRustlsConnect::new(config))), found))
}

/// Reads the client's certificate and key.
///
/// rustls cannot parse a certificate of X.509 version 1, which `openssl x509 -req` makes and the server accepts. The
/// client only has to send it, so such a certificate is not compared with its key.
fn identity(pem: &Pem, key: &Pem, provider: &CryptoProvider) -> Result<CertifiedKey, String> {
    let chain = pem.certificates()?;
    let loaded = provider.key_provider.load_private_key(key.private_key()?);
    let identity =
        CertifiedKey::new(chain, loaded.map_err(|error| key.explain_rejected_key(&error))?);
    match identity.keys_match() {
        Err(error @ rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {
            Err(key.explain_rejected_key(&error))
        }
        _ => Ok(identity),
    }
}

/// Returns what to append to the message of a rejected certificate, or an empty text for other errors.
pub(super) fn advice(error: &tokio_postgres::Error, found: &LoadedCertificates) -> String {
    const WRONG_NAME: &str = "with `sslrootcert`, the mode `verify-ca` does not check the name";
    const NO_AUTHORITY: &str = "set `sslrootcert` to the file of the authority that signed it";
    let Some(rustls::Error::InvalidCertificate(problem)) = tls_error(error) else {
        return String::new();
    };
    let why_none = || (found.authorities == 0).then(system_roots)?.err();
    let why_untrusted = found.why_untrusted.clone().or_else(why_none);
    let untrusted = why_untrusted.as_deref().unwrap_or(NO_AUTHORITY);
    let advice = match problem {
        _ if is_for_another_name(error) => WRONG_NAME,
        CertificateError::UnknownIssuer | CertificateError::BadSignature => untrusted,
        // A self-signed certificate. rustls has no variant for this, and does not export the type that it wraps.
        CertificateError::Other(other) if other.to_string().contains("CaUsedAsEndEntity") => {
            untrusted
        }
        _ => return String::new(),
    };
    format!("; {advice}")
}

/// Returns the CA certificates that may vouch for the server, and [`LoadedCertificates::why_untrusted`]. If the
/// returned list is empty, the server is not verified.
fn roots(
    url: &Url,
    given: &Certificates,
    system: &SystemRoots,
) -> Result<(Vec<Roots>, Option<String>), String> {
    const OTHER_AUTHORITY: &str = "has no intact certificate of the authority that signed it";
    let mut why_untrusted = None;
    // An unusable file trusts no server, and is reported only when a handshake fails. The server may have no TLS, or
    // the file may be complete by the next connection.
    let mut private = |pem: &Pem| {
        let (certificates, why) = match pem.certificates() {
            Ok(certificates) => (certificates, pem.error(OTHER_AUTHORITY)),
            Err(error) => (Vec::new(), error),
        };
        why_untrusted = Some(why);
        Roots::new(certificates, url.ssl_mode == SslMode::VerifyFull)
    };
    let roots = if let Some(pem) = &roots_pem(given) {
        // Unlike a file, this text never changes, so a URL that requires TLS could never work.
        if url.ssl_mode >= SslMode::Require {
            pem.certificates()?;
        }
        vec![private(pem)]
    } else if url.options.get("sslrootcert") == Some("system") {
        vec![system.get()]
    } else if let Some(pem) = file(url, "sslrootcert")? {
        vec![private(&pem)]
    } else if url.ssl_mode < SslMode::Require {
        Vec::new()
    } else {
        match default_file("root.crt") {
            // The default file may be meant for another server, so the system's authorities count as well.
            Ok(pem) => vec![private(&pem), system.get()],
            // Going on without the file could silently turn verification off.
            Err(error) if !is_missing(&error) => {
                return Err(format!(
                    "`~/.postgresql/root.crt` cannot be read ({error}); set `sslrootcert` to the file of the \
                     server's CA, or to `system`, or set `HOME` to a folder that this process may read"
                ));
            }
            _ if url.ssl_mode >= SslMode::VerifyCa => vec![system.get()],
            _ => Vec::new(),
        }
    };
    Ok((roots, why_untrusted))
}

/// Returns the versions of TLS that the options allow. rustls has only 1.2 and 1.3.
fn versions(options: &UrlOptions) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    let names = [("TLSv1", 0), ("TLSv1.1", 1), ("TLSv1.2", 2), ("TLSv1.3", 3)];
    let min = options.choice("ssl_min_protocol_version", &names)?.unwrap_or(2);
    let max = options.choice("ssl_max_protocol_version", &names[2..])?.unwrap_or(3);
    Ok([(min <= 2).then_some(&TLS12), (max >= 3).then_some(&TLS13)].into_iter().flatten().collect())
}

/// Reads the file that an option names. It may be missing where TLS is optional.
fn file(url: &Url, option: &'static str) -> Result<Option<Pem>, String> {
    let path = url.options.get(option).filter(|_| url.ssl_mode != SslMode::Disable);
    let Some(path) = path else { return Ok(None) };
    let option = UrlOptions::label(option);
    match fs::read(path) {
        Ok(content) => Ok(Some(Pem::new(format!("the file {path} ({option})"), &content))),
        Err(error) if is_missing(&error) && url.ssl_mode < SslMode::Require => Ok(None),
        // The value is not shown, because it may be the key itself instead of its path.
        Err(error) => Err(format!("the file of {option} cannot be read ({error})")),
    }
}

fn default_file(name: &str) -> io::Result<Pem> {
    let path = env::home_dir().ok_or(io::ErrorKind::NotFound)?.join(".postgresql").join(name);
    Ok(Pem::new(format!("the file {}", path.display()), &fs::read(path)?))
}

/// Whether a file does not exist. The home of a service may be `/dev/null`, which gives `NotADirectory`.
fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}
