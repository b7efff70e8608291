//! [`Route`]: opens the socket to one server, and lets the `redis` crate speak on it.
//!
//! The crate could do both, but it keeps its socket to itself. A connection that is given up has to be
//! [reset](transport::socket), and one that ends in order must not be. Redlock awaits only a majority of
//! its releases, so a reset would discard the release of a slower server, which would keep its vote for a ttl.
//!
//! The crate still opens Unix sockets, which cannot deliver late, and TLS connections whose settings only it can read.

use std::future::ready;
use std::net::SocketAddr;
use std::time::Duration;
use std::{io, iter};

use redis::aio::MultiplexedConnection;
use redis::io::AsyncDNSResolver;
use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, RedisError, RedisFuture,
    RedisResult,
};
use socket2::TcpKeepalive;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;
use transport::socket::{self, Socket};
use transport::{KEEP_ALIVE, first_to_succeed, resolve};

use super::error::{is_closed, is_refusal, is_resp3_unknown};
use super::state::ConnectionState;

/// The task that reads and writes a socket of ours. It has to be aborted with its connection, or it could wait for a
/// silent server for ever, and keep the socket open. The crate does the same for its own sockets.
pub(super) type Driver = Option<AbortOnDropHandle<()>>;

/// The head start of each address of a name over the next. A handshake costs Redis little, so this is short.
const HEAD_START: Duration = Duration::from_millis(20);

/// Runs `open` for the addresses of a server, and returns the first connection. A Unix socket has no address.
pub(crate) async fn at_any_address<C, F: Future<Output = RedisResult<C>>>(
    server: &ConnectionAddr,
    open: impl Fn(Option<SocketAddr>) -> F,
) -> RedisResult<C> {
    let (ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. }) = server
    else {
        return open(None).await;
    };
    let attempt = |address| {
        let opening = open(Some(address));
        // A refusal, or the lack of RESP3, is wrapped in `Ok`, so that the search ends at once. Otherwise, it would go
        // on waiting for an address that drops packets, and a wrong password would be reported as a timeout.
        let decided = async {
            match opening.await {
                Err(error)
                    if !error.is_io_error() && (is_refusal(&error) || is_resp3_unknown(&error)) =>
                {
                    Ok(Err(error))
                }
                opened => opened.map(Ok),
            }
        };
        (decided, HEAD_START)
    };
    let attempts = resolve((host.as_str(), *port)).await?.into_iter().map(attempt).collect();
    let is_from_server =
        |error: &RedisError| !error.is_io_error() || is_refusal(error) || is_closed(error);
    first_to_succeed(attempts, is_from_server).await?
}

/// The way to one server.
pub(super) struct Route<'a> {
    /// With TLS, its host is the name to look for in the certificate.
    pub(super) info: &'a ConnectionInfo,
    /// `None` for a Unix socket.
    pub(super) address: Option<SocketAddr>,
    pub(super) state: &'a ConnectionState,
}

impl Route<'_> {
    /// Connects, and adds the socket to those of the state if it is ours.
    pub(super) async fn open(
        &self,
        config: AsyncConnectionConfig,
    ) -> RedisResult<(MultiplexedConnection, Driver)> {
        if let (ConnectionAddr::Tcp(..), Some(address)) = (self.info.addr(), self.address) {
            return self.speak(self.connect(address).await?, config).await;
        }
        #[cfg(feature = "tls")]
        super::tls::install_provider(self.info.addr());
        #[cfg(feature = "tls")]
        if let ConnectionAddr::TcpTls { host, insecure, .. } = self.info.addr()
            && let (Some(tls), Some(address)) = (&self.state.config.tls, self.address)
            && let Some(tls) = &tls.connector(*insecure)?
        {
            let name = rustls::pki_types::ServerName::try_from(host.clone())?;
            let stream = tls.connect(name, self.connect(address).await?).await?;
            return self.speak(Box::new(stream), config).await;
        }
        Ok((open_by_crate(self.info, self.address, config).await?, None))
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

/// Lets the crate open the socket. Its linger time cannot be changed later, so it is zero from the start, and even an
/// orderly end is a reset. That loses no release whose reply was awaited.
pub(crate) async fn open_by_crate(
    info: &ConnectionInfo,
    address: Option<SocketAddr>,
    mut config: AsyncConnectionConfig,
) -> RedisResult<MultiplexedConnection> {
    #[cfg(feature = "tls")]
    super::tls::install_provider(info.addr());
    if let Some(address) = address {
        config = config.set_dns_resolver(FixedAddress(address));
    }
    let tcp = info.tcp_settings().clone().set_nodelay(true).set_keepalive(keep_alive(info));
    let client = Client::open(info.clone().set_tcp_settings(tcp.set_linger_time(Duration::ZERO)))?;
    client.get_multiplexed_async_connection_with_config(&config).await
}

/// Resolves every name to one address. The crate has no other way to connect to an address, and to check the
/// certificate against a name.
struct FixedAddress(SocketAddr);

impl AsyncDNSResolver for FixedAddress {
    fn resolve<'a, 'b: 'a>(
        &'a self,
        _host: &'b str,
        _port: u16,
    ) -> RedisFuture<'a, Box<dyn Iterator<Item = SocketAddr> + Send + 'a>> {
        Box::pin(ready(Ok(Box::new(iter::once(self.0)) as _)))
    }
}

/// Returns the keep-alive that the application has configured, or else ours.
fn keep_alive(info: &ConnectionInfo) -> TcpKeepalive {
    info.tcp_settings().keepalive().cloned().unwrap_or(TcpKeepalive::new().with_time(KEEP_ALIVE))
}
