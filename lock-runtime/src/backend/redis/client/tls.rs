//! TLS for connections to Redis: [`Tls`] for the [sockets](super::socket) that we open, and [`apply`] for those that
//! the `redis` crate opens.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use redis::{
    Client, ClientTlsConfig, ConnectionAddr, ConnectionInfo, ErrorKind, RedisResult,
    TlsCertificates,
};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio_rustls::TlsConnector;

use crate::backend::options::Certificates;
use crate::backend::remote::certificates::{provider, system_roots};
use crate::sync::lock;

const UNUSABLE: &str = "the certificates cannot be used";

/// How long the authorities are used before they are read again. The system has more than a hundred, which are too many
/// to parse for each attempt to connect during an outage.
const KEEP_ROOTS: Duration = Duration::from_secs(60);

/// The TLS settings of a manager. [`apply`] checks the certificates before the first connection.
pub(crate) struct Tls {
    certificates: Certificates,
    /// The authorities, and when they were read.
    roots: Mutex<Option<(Instant, Arc<RootCertStore>)>>,
}

impl Tls {
    pub(crate) fn new(certificates: Certificates) -> Self {
        Self { certificates, roots: Mutex::default() }
    }

    /// Returns what turns a socket into a TLS connection.
    ///
    /// Returns `None` if we know no authority, as in an empty container. The `redis` crate may then have its own, from
    /// its feature `tls-rustls-webpki-roots`.
    pub(super) fn connector(&self, is_insecure: bool) -> RedisResult<Option<TlsConnector>> {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| {
                (ErrorKind::InvalidClientConfig, "TLS cannot be set up", error.to_string())
            })?;
        let builder = if is_insecure {
            let algorithms = builder.crypto_provider().signature_verification_algorithms;
            let verifier = Arc::new(Unverified(algorithms.supported_schemes()));
            builder.dangerous().with_custom_certificate_verifier(verifier)
        } else {
            let Some(roots) = self.roots() else { return Ok(None) };
            builder.with_root_certificates(roots)
        };
        let unusable = |why: String| (ErrorKind::InvalidClientConfig, UNUSABLE, why);
        let mut config = match self.certificates.client_pem() {
            Some((client, key)) => {
                let chain = client.certificates().map_err(unusable)?;
                builder
                    .with_client_auth_cert(chain, key.private_key().map_err(unusable)?)
                    .map_err(|error| unusable(key.explain_rejected_key(&error)))?
            }
            None => builder.with_no_client_auth(),
        };
        // As in the crate, so that a URL reaches the same server as it does with the application's client.
        config.enable_sni = !is_insecure;
        Ok(Some(Arc::new(config).into()))
    }

    fn roots(&self) -> Option<Arc<RootCertStore>> {
        let kept = lock(&self.roots).clone();
        if let Some((_, roots)) = kept.filter(|(at, _)| at.elapsed() < KEEP_ROOTS) {
            return Some(roots);
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match self.certificates.roots_pem() {
            Some(pem) => pem.certificates().ok()?, // `apply` has checked them
            None => system_roots().ok()?,
        });
        let roots = (!roots.is_empty()).then(|| Arc::new(roots))?;
        *lock(&self.roots) = Some((Instant::now(), Arc::clone(&roots)));
        Some(roots)
    }
}

/// Whether a handshake has failed because we do not trust the authority of the server's certificate.
pub(super) fn has_unknown_issuer(error: &std::io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(
        cause,
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer))
    )
}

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
    let roots = certificates.roots_pem();
    let root_cert = roots.as_ref().map(|roots| roots.text().into());
    let client_tls = certificates.client_pem().map(|(client, key)| ClientTlsConfig {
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
    if is_encrypted && CryptoProvider::get_default().is_none() {
        // An error means that another thread has just installed one, which is as good.
        let _ = Arc::unwrap_or_clone(provider()).install_default();
    }
}

/// Accepts any server, for a URL that ends in `#insecure`. A signature by an unverified key proves nothing, and
/// checking it would only reject the certificates that rustls cannot parse.
#[derive(Debug)]
struct Unverified(Vec<SignatureScheme>);

impl ServerCertVerifier for Unverified {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}
