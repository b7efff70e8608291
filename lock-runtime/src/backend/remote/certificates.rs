//! What the TLS connections of all stores share: a check of the certificates, and the algorithms.

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::backend::options::Certificates;

impl Certificates {
    /// Fails if a PEM text contains no certificate.
    pub(crate) fn check(&self) -> Result<(), String> {
        let client = self.client.as_ref().map(|(certificate, _)| certificate);
        for pem in self.roots.iter().chain(client) {
            if CertificateDer::pem_slice_iter(pem).next().is_none() {
                return Err("the given PEM contains no certificate".into());
            }
        }
        Ok(())
    }
}

/// Returns the algorithms of TLS connections.
#[allow(deprecated, reason = "`ring` lacks post-quantum algorithms, but is a much smaller build")]
pub(crate) fn provider() -> CryptoProvider {
    ring::default_provider()
}
