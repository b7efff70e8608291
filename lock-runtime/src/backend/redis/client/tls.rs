//! TLS for connections to Redis.

use redis::{Client, ClientTlsConfig, ConnectionAddr, ConnectionInfo, TlsCertificates};

use crate::backend::options::Certificates;
use crate::backend::remote::certificates::provider;

/// Adds certificates to the settings of a server, or explains why they cannot be used.
pub(crate) fn apply(
    certificates: &Certificates,
    server: ConnectionInfo,
) -> Result<ConnectionInfo, String> {
    certificates.check()?;
    if certificates.is_empty() {
        return Ok(server);
    }
    if !matches!(server.addr(), ConnectionAddr::TcpTls { .. }) {
        return Err("certificates need TLS; write the URL as in rediss://host:6379/0".into());
    }
    let Certificates { roots, client } = certificates.clone();
    let client =
        client.map(|(client_cert, client_key)| ClientTlsConfig { client_cert, client_key });
    let certificates = TlsCertificates { client_tls: client, root_cert: roots };
    let client = Client::build_with_tls(server, certificates);
    let client = client.map_err(|error| format!("the certificates cannot be used ({error})"))?;
    Ok(client.get_connection_info().clone())
}

/// Installs a crypto provider for the process, unless the application has. The `redis` crate uses the process-wide
/// provider, and rustls panics if none is installed and the build has several. This is done as late as possible, and
/// only for TLS, because the application's own call to install one would fail afterwards.
pub(crate) fn install_provider(address: &ConnectionAddr) {
    let is_encrypted = matches!(address, ConnectionAddr::TcpTls { .. });
    if is_encrypted && rustls::crypto::CryptoProvider::get_default().is_none() {
        // An error means that another thread has just installed one, which is as good.
        let _ = provider().install_default();
    }
}
