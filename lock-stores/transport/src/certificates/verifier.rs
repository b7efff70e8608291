//! [`Verifier`]: checks as much of a server's certificate as its URL requires.
//!
//! The verifier of rustls always checks both the chain and the name. libpq also has modes that check only the chain
//! (`verify-ca`) or nothing (`require`), and the URLs of many providers rely on them. A URL of Redis that ends in
//! `#insecure` checks nothing either.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use contract::internal::lock;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    verify_server_cert_signed_by_trust_anchor as verify_chain, verify_server_name,
};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::system_roots;

#[derive(Debug)]
pub struct Verifier {
    /// The sets of trusted certificates. One set has to accept the server's certificate. Without any set, the
    /// connection is encrypted, but the server is not verified.
    pub roots: Vec<Roots>,
    pub check: SignatureCheck,
    pub algorithms: WebPkiSupportedAlgorithms,
}

/// When the signature of the handshake has to be valid.
#[derive(Debug)]
pub enum SignatureCheck {
    Always,
    /// Unless rustls cannot parse the certificate, as with X.509 version 1, which `openssl x509 -req` can produce.
    IfReadable,
    /// A signature by an unverified key proves nothing, and checking it would only reject unusual certificates.
    Never,
}

/// Trusted certificates.
#[derive(Debug, Clone)]
pub struct Roots {
    certificates: Arc<[CertificateDer<'static>]>,
    pub store: Arc<RootCertStore>,
    /// Whether the certificate also has to name the host: with `verify-full`, and always with the system's roots.
    checks_name: bool,
}

impl Roots {
    pub fn new(certificates: Vec<CertificateDer<'static>>, checks_name: bool) -> Self {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(certificates.iter().cloned());
        Self { certificates: certificates.into(), store: store.into(), checks_name }
    }

    pub fn is_empty(&self) -> bool {
        self.certificates.is_empty()
    }
}

/// How long the system's authorities are used before they are read again.
const KEEP_SYSTEM_ROOTS: Duration = Duration::from_secs(60);

/// The system's authorities, and when they were read. Reading them parses more than a hundred certificates on the
/// runtime's thread, which is too much for each of the many attempts to connect during an outage.
#[derive(Default)]
pub struct SystemRoots(Mutex<Option<(Instant, Roots)>>);

impl SystemRoots {
    pub fn get(&self) -> Roots {
        let kept = lock(&self.0).clone();
        if let Some((_, roots)) = kept.filter(|(at, _)| at.elapsed() < KEEP_SYSTEM_ROOTS) {
            return roots;
        }
        // A public authority signs certificates for any customer, so its signature proves nothing without the name.
        let roots = Roots::new(system_roots().unwrap_or_default(), true);
        // An empty list is not kept, because the files may just be in the middle of an update.
        *lock(&self.0) = (!roots.is_empty()).then(|| (Instant::now(), roots.clone()));
        roots
    }
}

impl Verifier {
    /// Accepts a signature that has failed its check, if [`Self::check`] does not require it.
    fn waive(&self, certificate: &CertificateDer<'_>) -> Option<HandshakeSignatureValid> {
        let is_waived = match self.check {
            SignatureCheck::Always => false,
            SignatureCheck::IfReadable => ParsedCertificate::try_from(certificate).is_err(),
            SignatureCheck::Never => true,
        };
        is_waived.then(HandshakeSignatureValid::assertion)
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
            .or_else(|error| self.waive(certificate).ok_or(error))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
            .or_else(|error| self.waive(certificate).ok_or(error))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
