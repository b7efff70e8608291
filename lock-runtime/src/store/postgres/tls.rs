//! TLS for connections to PostgreSQL.

use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::store::remote::certificates::{Certificates, provider};

/// Returns what makes TLS connections with these certificates, or explains why it cannot.
pub(super) fn connector(certificates: &Certificates) -> Result<MakeRustlsConnect, String> {
    certificates.check()?;
    let invalid =
        |error: &dyn std::fmt::Display| format!("the certificates cannot be used ({error})");
    let mut roots = RootCertStore::empty();
    match &certificates.roots {
        Some(pem) => {
            let given = CertificateDer::pem_slice_iter(pem).filter_map(Result::ok);
            roots.add_parsable_certificates(given);
        }
        None => {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
    }
    let provider = Arc::new(provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| invalid(&error))?
        .with_root_certificates(roots);
    let config = match &certificates.client {
        None => config.with_no_client_auth(),
        Some((pem, key)) => {
            let chain = CertificateDer::pem_slice_iter(pem).filter_map(Result::ok).collect();
            let key = PrivateKeyDer::from_pem_slice(key).map_err(|error| invalid(&error))?;
            config.with_client_auth_cert(chain, key).map_err(|error| invalid(&error))?
        }
    };
    Ok(MakeRustlsConnect::new(config))
}
