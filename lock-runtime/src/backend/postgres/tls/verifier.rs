//! [`Verifier`]: checks as much of a server's certificate as `sslmode` requires.
//!
//! The verifier of rustls always checks both the chain and the name. libpq also has modes that check only the chain
//! (`verify-ca`) or nothing (`require`), and the URLs of many providers rely on them.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    verify_server_cert_signed_by_trust_anchor as verify_chain, verify_server_name,
};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

#[derive(Debug)]
pub(super) struct Verifier {
    /// The sets of trusted certificates. One set has to accept the server's certificate. Without any set, the
    /// connection is encrypted, but the server is not verified.
    pub(super) roots: Vec<Roots>,
    /// Whether the URL has `channel_binding=require`. The login then relies on the certificate to identify the server,
    /// so the handshake's signature has to be checked even without `roots`.
    pub(super) binds_channel: bool,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

/// Trusted certificates.
#[derive(Debug, Clone)]
pub(super) struct Roots {
    certificates: Arc<[CertificateDer<'static>]>,
    store: Arc<RootCertStore>,
    /// Whether the certificate also has to name the host: with `verify-full`, and always with the system's roots.
    checks_name: bool,
}

impl Roots {
    pub(super) fn new(certificates: Vec<CertificateDer<'static>>, checks_name: bool) -> Self {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(certificates.iter().cloned());
        Self { certificates: certificates.into(), store: store.into(), checks_name }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.certificates.is_empty()
    }
}

impl Verifier {
    /// Skips the check of the handshake's signature if rustls cannot parse the certificate, and neither `roots` nor
    /// channel binding relies on it. rustls cannot parse X.509 version 1, which `openssl x509 -req` can produce.
    fn accept_unreadable(
        &self,
        certificate: &CertificateDer<'_>,
    ) -> Option<HandshakeSignatureValid> {
        let is_unused = self.roots.is_empty() && !self.binds_channel;
        (is_unused && ParsedCertificate::try_from(certificate).is_err())
            .then(HandshakeSignatureValid::assertion)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify = |roots: &Roots| {
            let parsed = ParsedCertificate::try_from(certificate)?;
            match verify_chain(&parsed, &roots.store, intermediates, now, self.algorithms.all) {
                // The server presents a trusted CA certificate as its own, as with a self-signed one. libpq accepts
                // that. rustls refuses it, but only after it has checked the dates.
                Err(Error::InvalidCertificate(CertificateError::Other(_)))
                    if roots.certificates.contains(certificate) => {}
                verified => verified?,
            }
            if roots.checks_name { verify_server_name(&parsed, name) } else { Ok(()) }
        };
        let verified = self.roots.iter().map(verify).reduce(|first, next| next.or(first));
        verified.unwrap_or(Ok(())).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
            .or_else(|error| self.accept_unreadable(certificate).ok_or(error))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
            .or_else(|error| self.accept_unreadable(certificate).ok_or(error))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
