//! [`Diagnosis`]: finds out why a member breaks a new connection.
//!
//! A wrong scheme, a wrong port and a rejected client certificate all reach us as a broken pipe, like an outage. In
//! TLS 1.3, for example, the server rejects a certificate after the client's handshake is over, and the client's first
//! write usually fails before it has read the reason. So after such a failure, we open further connections and look at
//! what the server sends. They carry no login, and only a reply counts as evidence: a load balancer whose members are
//! down also closes connections without a word.

#[cfg(feature = "tls")]
use std::sync::Arc;

use contract::internal::Options;
use transport::port_probe::{is_tls_alert, reply_to, speaks_tls};

/// What a client of HTTP/2 sends first: the preface, and a `SETTINGS` frame without settings.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// A host and its port.
type Address<'a> = (&'a str, u16);

/// Looks for a permanent mistake.
pub(super) enum Diagnosis {
    Plain,
    #[cfg(feature = "tls")]
    Tls(Arc<rustls::ClientConfig>),
}

impl Diagnosis {
    #[cfg(not(feature = "tls"))]
    #[expect(clippy::unnecessary_wraps, reason = "there are no certificates")]
    pub(super) fn new(_scheme: &str, _options: &Options) -> Result<Self, String> {
        Ok(Self::Plain)
    }

    #[cfg(feature = "tls")]
    pub(super) fn new(scheme: &str, options: &Options) -> Result<Self, String> {
        if scheme != "etcds" {
            return Ok(Self::Plain);
        }
        tls::config(&options.certificates).map(Self::Tls)
    }

    /// Returns the mistake, if there is evidence of one. The timeout is the caller's job.
    pub(super) async fn find_mistake(&self, address: Address<'_>) -> Option<String> {
        match self {
            Self::Plain => mistake_without_tls(address).await.map(str::to_owned),
            #[cfg(feature = "tls")]
            Self::Tls(config) => tls::mistake(Arc::clone(config), address).await,
        }
    }
}

async fn mistake_without_tls(address: Address<'_>) -> Option<&'static str> {
    let reply = reply_to(HTTP2_PREFACE, address).await.unwrap_or_default();
    if is_tls_alert(&reply) || (reply.is_empty() && speaks_tls(address).await) {
        return Some("the server requires TLS; begin the URL with etcds://");
    }
    let is_foreign = !reply.is_empty() && !is_http2(&reply);
    is_foreign.then_some("the server is not etcd, or requires TLS; check the port and the scheme")
}

/// Whether a reply begins with a `SETTINGS` frame, as that of any HTTP/2 server does.
fn is_http2(reply: &[u8]) -> bool {
    matches!(reply, [0, _, _, 4, ..])
}

#[cfg(feature = "tls")]
mod tls {
    use std::io;
    use std::sync::Arc;

    use contract::internal::Certificates;
    use rustls::pki_types::ServerName;
    use rustls::{ClientConfig, ProtocolVersion};
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpStream;
    use tokio_rustls::TlsConnector;
    use transport::certificates::verifier::Roots;
    use transport::certificates::{check, client_config, roots_pem, system_roots, tls_error};
    use transport::port_probe::reply_to;
    use transport::rejects_certificate;

    use super::{Address, HTTP2_PREFACE, is_http2};

    /// Returns the same settings as those of the real connections, which tonic keeps to itself.
    pub(super) fn config(given: &Certificates) -> Result<Arc<ClientConfig>, String> {
        check(given)?;
        let roots = roots_pem(given).map_or_else(system_roots, |pem| pem.certificates())?;
        let mut config = client_config(given, Some(Roots::new(roots, true)))?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config))
    }

    pub(super) async fn mistake(config: Arc<ClientConfig>, address: Address<'_>) -> Option<String> {
        const NO_TLS: &str =
            "the server does not use TLS; check the port, or begin the URL with etcd://";
        let failure = handshake(config, address).await.err()?;
        match tls_error(&failure) {
            Some(error @ rustls::Error::AlertReceived(_)) if rejects_certificate(error) => {
                Some(format!("the server requires a client certificate that it trusts ({error})"))
            }
            Some(rustls::Error::InvalidMessage(_)) => Some(NO_TLS.to_owned()),
            Some(_) => None,
            // Without TLS, etcd closes the connection silently.
            None => {
                let reply = reply_to(HTTP2_PREFACE, address).await.ok()?;
                is_http2(&reply).then(|| NO_TLS.to_owned())
            }
        }
    }

    /// Shakes hands, and waits until the server has accepted the client's certificate.
    async fn handshake(config: Arc<ClientConfig>, address: Address<'_>) -> io::Result<()> {
        let name = ServerName::try_from(address.0.to_owned()).map_err(io::Error::other)?;
        let socket = TcpStream::connect(address).await?;
        let mut stream = TlsConnector::from(config).connect(name, socket).await?;
        // In TLS 1.3, a rejection follows the handshake. A write could fail first and hide it, so this only reads.
        if stream.get_ref().1.protocol_version() == Some(ProtocolVersion::TLSv1_3) {
            stream.read_u8().await?;
        }
        Ok(())
    }
}
