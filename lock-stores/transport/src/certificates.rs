//! What the TLS connections of all stores share: checking certificates, choosing algorithms, and reading errors.

pub mod verifier;

use std::error::Error;
use std::sync::Arc;
use std::{io, iter};

use contract::internal::Certificates;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::server::ParsedCertificate;
use rustls::{AlertDescription, CertificateError, ClientConfig};

use self::verifier::{Roots, SignatureCheck, Verifier};
use super::pem::Pem;

// `lockctl` looks for the three names below in an error, to add the name of the file.

pub fn roots_pem(given: &Certificates) -> Option<Pem> {
    given.roots.as_ref().map(|roots| Pem::new("the PEM of the CA", roots))
}

/// Returns the client's certificate and its key.
pub fn client_pem(given: &Certificates) -> Option<(Pem, Pem)> {
    let (certificate, key) = given.client.as_ref()?;
    Some((
        Pem::new("the PEM of the client certificate", certificate),
        Pem::new("the PEM of the private key", key),
    ))
}

/// Returns the TLS settings for Redis or etcd, with the client's certificate. **Without `roots`, they accept any
/// server.**
pub fn client_config(given: &Certificates, roots: Option<Roots>) -> Result<ClientConfig, String> {
    let builder = ClientConfig::builder_with_provider(provider()?)
        .with_safe_default_protocol_versions()
        .map_err(|error| format!("TLS cannot be set up: {error}"))?;
    let builder = if let Some(roots) = roots {
        builder.with_root_certificates(roots.store)
    } else {
        let algorithms = builder.crypto_provider().signature_verification_algorithms;
        let verifier = Verifier { roots: Vec::new(), check: SignatureCheck::Never, algorithms };
        builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
    };
    let Some((client, key)) = client_pem(given) else {
        return Ok(builder.with_no_client_auth());
    };
    builder
        .with_client_auth_cert(client.certificates()?, key.private_key()?)
        .map_err(|error| key.explain_rejected_key(&error))
}

/// Fails unless the libraries for Redis and etcd can parse the certificates. Their own errors may quote a key.
pub fn check(given: &Certificates) -> Result<(), String> {
    if let Some(roots) = roots_pem(given) {
        roots.check_syntax()?;
        roots.certificates()?;
    }
    let Some((client, key)) = client_pem(given) else { return Ok(()) };
    client.check_syntax()?;
    let chain = client.certificates()?;
    key.private_key()?;
    // rustls would report "invalid peer certificate", which seems to blame the server.
    if chain.first().is_some_and(|own| ParsedCertificate::try_from(own).is_err()) {
        return Err(client.error(
                "needs X.509 version 3, and this one is older or damaged; sign it again with an extension, as by \
                 `openssl x509 -req -extfile FILE` with the line `extendedKeyUsage=clientAuth` in FILE",
            ));
    }
    Ok(())
}

/// Returns the provider that the application has installed, such as a certified one, or else ring if we have it.
#[allow(deprecated, reason = "`ring` lacks post-quantum algorithms, but is a much smaller build")]
pub fn provider() -> Result<Arc<CryptoProvider>, &'static str> {
    let provider = CryptoProvider::get_default().cloned();
    #[cfg(feature = "ring")]
    let provider = provider.or_else(|| Some(rustls::crypto::ring::default_provider().into()));
    provider.ok_or(
        "TLS needs a crypto provider, and the feature `tls-no-provider` brings none; install one before you connect, \
         as with `rustls::crypto::aws_lc_rs::default_provider().install_default()`",
    )
}

/// Reads the CA certificates of the system. Fails with advice if there are none, as in a minimal image.
pub fn system_roots() -> Result<Vec<CertificateDer<'static>>, String> {
    let found = rustls_native_certs::load_native_certs();
    if !found.certs.is_empty() {
        return Ok(found.certs);
    }
    let cause = found.errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
    Err(format!(
        "the system has no CA certificates{cause}; install the package `ca-certificates`, or set `SSL_CERT_FILE` to \
         the PEM file of the server's CA"
    ))
}

/// Returns what to append to the message of an `error` if no trusted CA vouches for a server of Redis or etcd, and
/// otherwise an empty text. `has_own_roots` says whether the application has replaced the system's CAs.
pub fn trust_advice(error: &(dyn Error + 'static), has_own_roots: bool) -> String {
    let is_untrusted = matches!(
        tls_error(error),
        Some(rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature
        ))
    );
    // The `redis` crate fails if it cannot read one of the system's CA files, even if it has other CAs.
    let is_unreadable = causes(error).any(<dyn Error>::is::<rustls_native_certs::Error>);
    if !is_untrusted && !is_unreadable {
        return String::new();
    }
    if is_untrusted && has_own_roots {
        return "; the PEM of the CA lacks the authority that signed the server's certificate"
            .to_owned();
    }
    match system_roots() {
        Err(none) => format!("; {none}"),
        Ok(_) if is_unreadable => "; check `SSL_CERT_FILE` and `SSL_CERT_DIR`".to_owned(),
        Ok(_) => "; pass the authority that signed the server's certificate to `Builder::root_certificates`, or add it \
                  to the system's CAs"
            .to_owned(),
    }
}

/// Whether an error says that one side of a TLS handshake rejects the certificate of the other. A retry cannot help.
pub fn rejects_certificate(error: &(dyn Error + 'static)) -> bool {
    match tls_error(error) {
        // We reject the certificate of the server.
        Some(rustls::Error::InvalidCertificate(_)) => true,
        // The server rejects ours, or demands one.
        Some(rustls::Error::AlertReceived(alert)) => matches!(
            alert,
            AlertDescription::BadCertificate
                | AlertDescription::BadCertificateHashValue
                | AlertDescription::BadCertificateStatusResponse
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateRequired
                | AlertDescription::CertificateRevoked
                | AlertDescription::CertificateUnknown
                | AlertDescription::CertificateUnobtainable
                | AlertDescription::NoCertificate
                | AlertDescription::UnknownCA
                | AlertDescription::UnsupportedCertificate
        ),
        _ => false,
    }
}

/// Whether an error says that the server's certificate lacks the name or the address that we have connected to.
pub fn is_for_another_name(error: &(dyn Error + 'static)) -> bool {
    matches!(
        tls_error(error),
        Some(rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
        ))
    )
}

/// Returns the error of rustls among the causes of `error`, if there is one.
pub fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    iter::successors(Some(error), |error| cause_of(*error))
}

/// Returns the error that another one wraps. [`Error::source`] alone would miss rustls' error, because it skips the
/// content of two wrappers: the `io::Error` in which rustls reports it, and the `Arc` in which `redis` keeps that.
fn cause_of<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    if let Some(error) = error.downcast_ref::<io::Error>() {
        return Some(error.get_ref()?);
    }
    if let Some(error) = error.downcast_ref::<Arc<dyn Error + Send + Sync>>() {
        return Some(&**error);
    }
    error.source()
}

#[cfg(test)]
mod tests {
    use redis::RedisError;

    use super::*;

    #[test]
    fn finds_a_rejected_certificate_by_its_type() {
        for (cause, is_rejected) in [
            (rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer), true),
            (rustls::Error::AlertReceived(AlertDescription::CertificateRequired), true),
            (rustls::Error::AlertReceived(AlertDescription::InternalError), false),
            (rustls::Error::General("invalid peer certificate".into()), false),
        ] {
            let error = RedisError::from(io::Error::new(io::ErrorKind::InvalidData, cause));
            assert_eq!(rejects_certificate(&error), is_rejected, "{error}");
        }
    }
}
