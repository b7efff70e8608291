//! What the TLS connections of all stores share: checking certificates, choosing algorithms, and reading errors.

use std::error::Error;
use std::sync::Arc;
use std::{io, iter};

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::ParsedCertificate;
use rustls::{AlertDescription, CertificateError};

use crate::backend::options::Certificates;

impl Certificates {
    /// Fails unless rustls can use the certificates. Its own error for a client certificate that it cannot parse is
    /// "invalid peer certificate", which seems to blame the server.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.check_pem()?;
        if let Some((_, key)) = &self.client {
            private_key(key)?;
        }
        let client =
            self.client.as_ref().and_then(|(pem, _)| CertificateDer::from_pem_slice(pem).ok());
        if client.is_some_and(|client| ParsedCertificate::try_from(&client).is_err()) {
            let advice = "the client certificate needs X.509 version 3, and this one is older or damaged; sign it \
                          again with an extension, as by `openssl x509 -req -extfile FILE` with the line \
                          `extendedKeyUsage=clientAuth` in FILE";
            return Err(advice.into());
        }
        Ok(())
    }

    /// Fails if a PEM text contains no certificate, as when a path was passed instead of the file's content. Otherwise,
    /// the mistake would show only later, as a failed handshake.
    pub(crate) fn check_pem(&self) -> Result<(), String> {
        let client = self.client.as_ref().map(|(certificate, _)| certificate);
        for pem in self.roots.iter().chain(client) {
            if CertificateDer::pem_slice_iter(pem).next().is_none() {
                return Err("the given PEM contains no certificate".into());
            }
        }
        Ok(())
    }
}

/// Reads a private key. The parser's error is not passed on, because it quotes the line that it rejects. That is the
/// whole key if its line ends were lost.
pub(crate) fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, &'static str> {
    PrivateKeyDer::from_pem_slice(pem)
        .map_err(|_| "the given PEM contains no unencrypted private key; check its line ends")
}

/// Returns the algorithms of TLS connections.
#[allow(deprecated, reason = "`ring` lacks post-quantum algorithms, but is a much smaller build")]
pub(crate) fn provider() -> CryptoProvider {
    ring::default_provider()
}

/// Whether an error says that one side of a TLS handshake rejects the certificate of the other. A retry cannot help.
pub(crate) fn rejects_certificate(error: &(dyn Error + 'static)) -> bool {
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
pub(crate) fn is_for_another_name(error: &(dyn Error + 'static)) -> bool {
    matches!(
        tls_error(error),
        Some(rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
        ))
    )
}

/// Returns the error of rustls among the causes of `error`, if there is one.
pub(crate) fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    iter::successors(Some(error), |error| cause_of(*error)).find_map(|cause| cause.downcast_ref())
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
