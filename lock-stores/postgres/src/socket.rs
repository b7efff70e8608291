//! [`Route`]: opens the socket to one host, and lets the driver log in on it.
//!
//! The driver could do both, but it keeps its socket to itself, and a connection that is given up has to be
//! [reset](transport::socket). So the options of a URL that concern the socket are applied here, as is
//! `target_session_attrs`.

mod await_close;

use std::io;
use std::net::SocketAddr;

use contract::internal::Jitter;
use socket2::TcpKeepalive;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_postgres::config::{Host, LoadBalanceHosts, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{CancelToken, Client, Config, SimpleQueryMessage};
use tokio_util::either::Either;
use transport::socket::{self, Socket, Sockets};
use transport::{ReplyTimer, first_to_succeed, resolve};

use self::await_close::AwaitClose;
use super::tls::Tls;

/// A TCP socket or a Unix socket.
#[cfg(unix)]
type Stream = Either<Socket, tokio::net::UnixStream>;
#[cfg(not(unix))]
type Stream = Either<Socket, Socket>;

/// The half of a connection that has to be polled.
pub(super) type Driver =
    tokio_postgres::Connection<Stream, <Tls as MakeTlsConnect<Stream>>::Stream>;

/// A connection that has logged in.
pub(super) struct Opened {
    pub(super) client: Client,
    pub(super) driver: Driver,
    pub(super) sockets: Sockets,
    pub(super) route: Route,
}

/// Why a host cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum OpenError {
    /// There is no socket, or the server does not have the role that the URL asks for.
    #[error(transparent)]
    Host(#[from] io::Error),
    #[error(transparent)]
    Login(#[from] tokio_postgres::Error),
}

/// The way to one server. A cancellation has to take it too, because the name of a host may lead to several servers.
pub(super) struct Route {
    host: Config,
    tls: Tls,
    /// `None` for a Unix socket.
    address: Option<SocketAddr>,
}

/// Connects to the only host of these settings, at the first of its addresses that works.
pub(super) async fn open(
    host: &Config,
    tls: &Tls,
    timer: &ReplyTimer,
) -> Result<Opened, OpenError> {
    // The name of a pooler often has several addresses that all work. With a shorter head start, a client far from
    // the server would log in at every address each time that it connects.
    let head_start = host.get_connect_timeout().copied().unwrap_or_default();
    let attempt = |address| {
        (Route { host: host.clone(), tls: Tls::clone(tls), address }.log_in(timer), head_start)
    };
    let attempts = addresses(host).await?.into_iter().map(attempt).collect();
    first_to_succeed(attempts, OpenError::is_from_server).await
}

async fn addresses(host: &Config) -> io::Result<Vec<Option<SocketAddr>>> {
    let port = host.get_ports()[0];
    let mut addresses: Vec<_> = match (host.get_hostaddrs(), host.get_hosts()) {
        ([address], _) => vec![Some((*address, port).into())],
        (_, [Host::Tcp(name)]) => resolve((&**name, port)).await?.into_iter().map(Some).collect(),
        _ => vec![None],
    };
    if host.get_load_balance_hosts() == LoadBalanceHosts::Random {
        addresses.sort_by_cached_key(|_| Jitter::random().number());
    }
    Ok(addresses)
}

impl Route {
    async fn log_in(self, timer: &ReplyTimer) -> Result<Opened, OpenError> {
        let sockets = Sockets::default();
        let stream = self.connect(&sockets).await?;
        let (client, mut driver) =
            sockets.timing(timer, self.host.connect_raw(stream, self.secure()?)).await?;
        sockets
            .timing(timer, check_role(&client, &mut driver, self.host.get_target_session_attrs()))
            .await?;
        Ok(Opened { client, driver, sockets, route: self })
    }

    /// Asks the server to cancel the statement that a connection is running. Returns when the server has dealt with
    /// the request.
    pub(super) async fn cancel(&self, statement: &CancelToken) -> Result<(), OpenError> {
        let stream = self.connect(&Sockets::default()).await?;
        Ok(statement.cancel_query_raw(AwaitClose(stream), AwaitClose(self.secure()?)).await?)
    }

    /// Returns what turns a socket into a TLS connection to this host.
    fn secure(&self) -> io::Result<<Tls as MakeTlsConnect<Stream>>::TlsConnect> {
        let name = if let [Host::Tcp(name)] = self.host.get_hosts() { name.as_str() } else { "" };
        MakeTlsConnect::<Stream>::make_tls_connect(&mut Tls::clone(&self.tls), name)
            .map_err(io::Error::other)
    }

    async fn connect(&self, sockets: &Sockets) -> io::Result<Stream> {
        let connecting = async {
            let stream: Stream = match (self.address, self.host.get_hosts()) {
                (Some(address), _) => Either::Left(sockets.open(self.connect_tcp(address)).await?),
                #[cfg(unix)]
                (None, [Host::Unix(folder)]) => {
                    let path = folder.join(format!(".s.PGSQL.{}", self.host.get_ports()[0]));
                    Either::Right(tokio::net::UnixStream::connect(path).await?)
                }
                (None, _) => return Err(io::ErrorKind::Unsupported.into()),
            };
            io::Result::Ok(stream)
        };
        match self.host.get_connect_timeout() {
            Some(limit) => timeout(*limit, connecting).await?,
            None => connecting.await,
        }
    }

    async fn connect_tcp(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(address).await?;
        #[cfg(target_os = "linux")]
        socket::set_user_timeout(&stream, self.host.get_tcp_user_timeout().copied())?;
        let keep_alive = self.host.get_keepalives().then(|| self.keep_alive());
        socket::configure(&stream, keep_alive.as_ref())?;
        Ok(stream)
    }

    fn keep_alive(&self) -> TcpKeepalive {
        let keep_alive = TcpKeepalive::new().with_time(self.host.get_keepalives_idle());
        // Not all systems have these two settings.
        #[cfg(any(target_os = "linux", target_os = "macos", target_os = "freebsd", windows))]
        let keep_alive = {
            let interval = self.host.get_keepalives_interval().into_iter();
            let retries = self.host.get_keepalives_retries().into_iter();
            let keep_alive = interval.fold(keep_alive, TcpKeepalive::with_interval);
            retries.fold(keep_alive, TcpKeepalive::with_retries)
        };
        keep_alive
    }
}

/// Fails unless the server has the role that `target_session_attrs` asks for.
async fn check_role(
    client: &Client,
    driver: &mut Driver,
    role: TargetSessionAttrs,
) -> Result<(), OpenError> {
    let (wrong, problem) = match role {
        TargetSessionAttrs::ReadWrite => ("on", "database does not allow writes"),
        TargetSessionAttrs::ReadOnly => ("off", "database is not read only"),
        _ => return Ok(()),
    };
    let reply = tokio::select! {
        biased;
        reply = client.simple_query("SHOW transaction_read_only") => reply?,
        ended = driver => {
            ended?;
            return Err(io::Error::other("connection closed").into());
        }
    };
    let is_wrong = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => row.try_get(0).is_ok_and(|value| value == Some(wrong)),
        _ => false,
    };
    if reply.iter().any(is_wrong) {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, problem).into());
    }
    Ok(())
}

impl OpenError {
    pub(super) fn is_from_server(&self) -> bool {
        self.code().is_some()
    }

    /// Returns the code of the error, if a server has sent it.
    pub(super) fn code(&self) -> Option<&SqlState> {
        match self {
            Self::Host(_) => None,
            Self::Login(error) => error.code(),
        }
    }
}
