//! [`Certificates`]: those that an application trusts and shows instead of the system's.

use std::fmt;

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

/// The certificates of TLS connections, in PEM.
#[derive(Clone, Default)]
pub(crate) struct Certificates {
    pub(crate) roots: Option<Vec<u8>>,
    /// The certificate of this client, and its private key.
    pub(crate) client: Option<(Vec<u8>, Vec<u8>)>,
}

/// Omits the certificates, which include a private key.
impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificates").finish_non_exhaustive()
    }
}

impl Certificates {
    pub(crate) fn is_empty(&self) -> bool {
        self.roots.is_none() && self.client.is_none()
    }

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
