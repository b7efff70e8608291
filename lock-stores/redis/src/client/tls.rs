//! TLS for connections to Redis: [`Tls`] for the [sockets](super::socket) that we open, and [`apply`] for those that
//! the `redis` crate opens.

use std::sync::Arc;

use contract::internal::Certificates;
use redis::{
    Client, ClientTlsConfig, ConnectionAddr, ConnectionInfo, ErrorKind, RedisResult,
    TlsCertificates,
};
use rustls::crypto::CryptoProvider;
use tokio_rustls::TlsConnector;
use transport::certificates::verifier::{Roots, SystemRoots};
use transport::certificates::{check, client_config, client_pem, provider, roots_pem};

const UNUSABLE: &str = "the certificates cannot be used";

/// The TLS settings of a manager. [`apply`] checks the certificates before the first connection.
pub(crate) struct Tls {
    certificates: Certificates,
    /// The application's authorities, which replace the system's.
    own_roots: Option<Roots>,
    system_roots: SystemRoots,
}

impl Tls {
    pub(crate) fn new(certificates: Certificates) -> Self {
        let own_roots = roots_pem(&certificates)
            .map(|pem| Roots::new(pem.certificates().unwrap_or_default(), true));
        Self { certificates, own_roots, system_roots: SystemRoots::default() }
    }

    /// Returns what turns a socket into a TLS connection.
    ///
    /// Returns `None` if we know no authority, as in an empty container. The `redis` crate may then have its own, from
    /// its feature `tls-rustls-webpki-roots`.
    pub(super) fn connector(&self, is_insecure: bool) -> RedisResult<Option<TlsConnector>> {
        let trusted = || self.own_roots.clone().unwrap_or_else(|| self.system_roots.get());
        let roots = (!is_insecure).then(trusted);
        if roots.as_ref().is_some_and(|roots| roots.store.is_empty()) {
            return Ok(None);
        }
        let unusable = |why: String| (ErrorKind::InvalidClientConfig, UNUSABLE, why);
        let mut config = client_config(&self.certificates, roots).map_err(unusable)?;
        // As in the crate, so that a URL reaches the same server as it does with the application's client.
        config.enable_sni = !is_insecure;
        Ok(Some(Arc::new(config).into()))
    }
}

/// Adds certificates to the settings of a server, or explains why they cannot be used.
pub(crate) fn apply(
    certificates: &Certificates,
    server: ConnectionInfo,
) -> Result<ConnectionInfo, String> {
    check(certificates)?;
    let is_encrypted = matches!(server.addr(), ConnectionAddr::TcpTls { .. });
    if is_encrypted {
        // Without a provider, the `redis` crate would panic when it connects.
        provider()?;
    }
    if certificates.is_empty() {
        return Ok(server);
    }
    if !is_encrypted {
        return Err("certificates need TLS; write the URL as in rediss://host:6379/0".into());
    }
    let roots = roots_pem(certificates);
    let root_cert = roots.as_ref().map(|roots| roots.text().into());
    let client_tls = client_pem(certificates).map(|(client, key)| ClientTlsConfig {
        client_cert: client.text().into(),
        client_key: key.text().into(),
    });
    let client = Client::build_with_tls(server, TlsCertificates { client_tls, root_cert });
    // The crate's message may quote a key. All that it checks beyond `check` is the content of each authority.
    let client = client.map_err(|_| match roots {
        Some(roots) => roots.error("contains a damaged certificate"),
        None => UNUSABLE.to_owned(),
    })?;
    Ok(client.get_connection_info().clone())
}

/// Installs a crypto provider for the process, unless the application has. The `redis` crate uses the process-wide
/// provider, and rustls panics if none is installed and the build has several. This is done as late as possible, and
/// only for TLS, because the application's own call to install one would fail afterwards.
pub(crate) fn install_provider(address: &ConnectionAddr) {
    let is_encrypted = matches!(address, ConnectionAddr::TcpTls { .. });
    if is_encrypted
        && CryptoProvider::get_default().is_none()
        && let Ok(provider) = provider()
    {
        // An error means that another thread has just installed one, which is as good.
        let _ = Arc::unwrap_or_clone(provider).install_default();
    }
}
