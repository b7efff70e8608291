//! [`Route`]: opens the socket to one server, and lets the `redis` crate speak on it.
//!
//! The crate could do both, but it keeps its socket to itself. A connection that is given up has to be
//! [reset](crate::backend::remote::socket), and one that ends in order must not be. Redlock awaits only a majority of
//! its releases, so a reset would discard the release of a slower server, which would keep its vote for a ttl.
//!
//! The crate still opens Unix sockets, which cannot deliver late, and TLS connections whose settings only it can read.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::select_ok;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, RedisResult};
use socket2::TcpKeepalive;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio_util::task::AbortOnDropHandle;

use super::certificate_names::FixedAddress;
use super::state::ConnectionState;
use crate::backend::remote::KEEP_ALIVE;
use crate::backend::remote::socket::{self, Socket};

/// The task that reads and writes a socket of ours. It has to be aborted with its connection, or it could wait for a
/// silent server for ever, and keep the socket open. The crate does the same for its own sockets.
pub(super) type Driver = Option<AbortOnDropHandle<()>>;

/// The way to one server.
pub(super) struct Route<'a> {
    pub(super) info: &'a ConnectionInfo,
    /// The address to connect to, if the host of `info` is only the name to look for in the certificate.
    pub(super) address: Option<IpAddr>,
    pub(super) state: &'a ConnectionState,
}

impl Route<'_> {
    /// Connects, and adds the socket to those of the state if it is ours.
    pub(super) async fn open(
        &self,
        mut config: AsyncConnectionConfig,
    ) -> RedisResult<(MultiplexedConnection, Driver)> {
        // All addresses of a name are tried at once, so that a silent one does not hide the others.
        if let ConnectionAddr::Tcp(host, port) = self.info.addr() {
            let addresses = self.addresses(host, *port).await?.into_iter();
            let socket = select_ok(addresses.map(|to| Box::pin(self.connect(to)))).await?.0;
            return self.speak(socket, config).await;
        }
        #[cfg(feature = "tls")]
        super::tls::install_provider(self.info.addr());
        #[cfg(feature = "tls")]
        if let ConnectionAddr::TcpTls { host, port, insecure, .. } = self.info.addr()
            && let Some(tls) = &self.state.config.tls
            && let Some(tls) = &tls.connector(*insecure)?
        {
            let name = &rustls::pki_types::ServerName::try_from(host.clone())?;
            let secure = |to| async move {
                match tls.connect(name.clone(), self.connect(to).await?).await {
                    // The crate may know further authorities, from its feature `tls-rustls-webpki-roots`. This is not
                    // returned as an error, because another address that fails later, or stays silent, would hide it.
                    Err(error) if super::tls::has_unknown_issuer(&error) => Ok(None),
                    stream => stream.map(|stream| Some(Box::new(stream))),
                }
            };
            let addresses = self.addresses(host, *port).await?.into_iter();
            let stream = select_ok(addresses.map(|to| Box::pin(secure(to)))).await?.0;
            if let Some(stream) = stream {
                return self.speak(stream, config).await;
            }
        }
        if let Some(address) = self.address {
            config = config.set_dns_resolver(FixedAddress(address));
        }
        let client = Client::open(with_tcp_settings(self.info))?;
        Ok((client.get_multiplexed_async_connection_with_config(&config).await?, None))
    }

    /// Returns at least one address, because `select_ok` panics without any.
    async fn addresses(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let addresses = match self.address {
            Some(address) => vec![(address, port).into()],
            None => lookup_host((host, port)).await?.collect(),
        };
        if addresses.is_empty() {
            return Err(io::Error::other(format!("no address found for host {host}")));
        }
        Ok(addresses)
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<Socket> {
        let connecting = async {
            let stream = TcpStream::connect(address).await?;
            #[cfg(any(target_os = "android", target_os = "fuchsia", target_os = "linux"))]
            socket::set_user_timeout(&stream, self.info.tcp_settings().user_timeout())?;
            socket::configure(&stream, Some(&keep_alive(self.info)))?;
            Ok(stream)
        };
        self.state.sockets.open(connecting).await
    }

    async fn speak(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        config: AsyncConnectionConfig,
    ) -> RedisResult<(MultiplexedConnection, Driver)> {
        let login = self.info.redis_settings();
        let (multiplexed, driver) =
            MultiplexedConnection::new_with_config(login, stream, config).await?;
        Ok((multiplexed, Some(AbortOnDropHandle::new(tokio::spawn(driver)))))
    }
}

/// Returns the settings for a socket that the crate opens. Its linger time cannot be changed later, so it is zero from
/// the start, and even an orderly end is a reset. That loses no release whose reply was awaited.
pub(crate) fn with_tcp_settings(info: &ConnectionInfo) -> ConnectionInfo {
    let tcp = info.tcp_settings().clone().set_nodelay(true).set_keepalive(keep_alive(info));
    info.clone().set_tcp_settings(tcp.set_linger_time(Duration::ZERO))
}

/// Returns the keep-alive that the application has configured, or else ours.
fn keep_alive(info: &ConnectionInfo) -> TcpKeepalive {
    info.tcp_settings().keepalive().cloned().unwrap_or(TcpKeepalive::new().with_time(KEEP_ALIVE))
}
