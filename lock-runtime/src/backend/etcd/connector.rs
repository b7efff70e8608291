//! [`Connector`]: finds a member of the cluster that works.
//!
//! A connection counts only after the member has accepted the login and has answered a read. A member that is cut off
//! from the others still accepts TCP connections, but cannot serve any lock.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Endpoint;

use super::batches::Batches;
use super::client::Client;
use super::diagnosis::Diagnosis;
use super::error::{BrokenConnection, are_logins_off, classify, is_denied, root_cause};
use super::grpc::{Grpc, RANGE};
use super::messages::{
    AuthenticateRequest, AuthenticateResponse, RangeRequest, RangeResponse, StatusResponse,
};
use super::socket::SocketOpener;
use super::version::VersionCheck;
use crate::backend::options::Credentials;
use crate::backend::options::Options;
use crate::backend::remote::address::ServerList;
use crate::backend::remote::members::{first_to_connect, in_order};
use crate::backend::remote::pool::Connect;
use crate::backend::remote::reply_timer::{ReplyTimer, timeout};
use crate::backend::remote::silence::{Silence, SilenceWatch};
use crate::backend::remote::socket::Sockets;
use crate::backend::remote::{authority, rejects_certificate};
use crate::clock::now;
use crate::jitter::Jitter;
use crate::store::StoreError;

/// etcd closes a connection that pings more often than once in five seconds.
const SHORTEST_PING_INTERVAL: Duration = Duration::from_secs(6);
/// The delay between the attempts to connect to one member and to the next. It gives the randomly chosen first member a
/// head start. Without it, all clients would pick the fastest member.
const STAGGER: Duration = Duration::from_millis(20);

/// Connects to one of the members.
pub(super) struct Connector {
    members: Vec<Member>,
    /// Whether etcd may know the client as a user: by a password, or by the name in its certificate.
    pub(super) has_login: bool,
    login: Option<(String, String)>,
    credentials: Option<Credentials>,
    timeout: Duration,
    limit: Duration,
    /// Counts failures of connections, for all clients of this connector; see [`Client`].
    failures: Arc<AtomicU64>,
    diagnosis: Diagnosis,
    versions: VersionCheck,
}

#[derive(Debug)]
struct Member {
    host: String,
    port: u16,
    endpoint: Endpoint,
    silence: Arc<Silence>,
}

/// Omits the login.
impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").field("members", &self.members).finish_non_exhaustive()
    }
}

impl Connector {
    pub(super) fn new(
        scheme: &str,
        servers: &ServerList,
        options: &Options,
    ) -> Result<Self, String> {
        let member = |(host, port): &(String, u16)| {
            let protocol = if scheme == "etcds" { "https" } else { "http" };
            let endpoint = format!("{protocol}://{}", authority(host, *port));
            let endpoint = Endpoint::from_shared(endpoint).map_err(|error| error.to_string())?;
            Ok(Member {
                host: host.clone(),
                port: *port,
                endpoint: secure(scheme, endpoint, options)?,
                silence: Arc::default(),
            })
        };
        Ok(Self {
            members: servers.hosts.iter().map(member).collect::<Result<_, String>>()?,
            has_login: servers.login.is_some()
                || options.credentials.is_some()
                || options.certificates.client.is_some(),
            login: servers.login.clone(),
            credentials: options.credentials.clone(),
            timeout: options.timeout,
            limit: options.connect_limit(),
            failures: Arc::default(),
            diagnosis: Diagnosis::new(scheme, options)?,
            versions: VersionCheck::new(servers.name(scheme)),
        })
    }

    /// Turns the failure to connect to a member into a refusal, if a permanent mistake is behind it.
    async fn explain(&self, member: &Member, error: StoreError) -> StoreError {
        if error.find_cause::<BrokenConnection>().is_none() {
            return error;
        }
        let mistake = self.diagnosis.find_mistake((&member.host, member.port));
        timeout(self.timeout / 2, mistake).await.ok().flatten().map_or(error, StoreError::refused)
    }

    async fn connect_to(
        &self,
        member: &Member,
        login: Option<&(String, String)>,
        timer: &ReplyTimer,
    ) -> Result<Arc<Client>, StoreError> {
        let began = now();
        let sockets = Sockets::default();
        let opener = SocketOpener::new(sockets.clone(), self.timeout);
        let channel = member.endpoint.connect_with_connector(opener.clone()).await;
        let mut grpc = Grpc::new(channel.map_err(|error| {
            let cause = root_cause(&error);
            if rejects_certificate(&error) {
                return StoreError::refused(cause);
            }
            // The time shows that the connect timeout has run out. It is reported as a timeout, which
            // `Builder::connect` retries.
            if now() - began >= self.timeout {
                return StoreError::no_connection().map_message(|text| format!("{text}: {cause}"));
            }
            StoreError::not_executed(cause).with_cause(BrokenConnection)
        })?);
        timer.restart();
        // etcd takes the password once, and returns a token that all later requests carry. That token expires, so each
        // new connection logs in again.
        let mut has_unused_login = false;
        if let Some(login) = login {
            match log_in(&grpc, login.clone()).await {
                // The login has to be in the URL before an operator can turn authentication on.
                Err(error) if are_logins_off(&error) => has_unused_login = true,
                token => grpc = grpc.with_token(token?),
            }
            timer.restart();
        }
        // Only a member with a leader can answer this read. The key does not matter.
        let read = grpc.unary::<_, RangeResponse>(RANGE, RangeRequest::one("lock-runtime"));
        let (read, status) = tokio::join!(read, grpc.unary("/etcdserverpb.Maintenance/Status", ()));
        match read.map_err(|status| classify(&status)) {
            Err(error) if !is_denied(&error) => return Err(error),
            // This is no reason to reject the member: the user may have access to another prefix only.
            _ => {}
        }
        match status.map_err(|status| classify(&status)) {
            Ok(StatusResponse { version }) => self.versions.check(&version)?,
            // Some versions show their status only to root.
            Err(error) if !error.is_disconnected() => {}
            Err(error) => return Err(error),
        }
        // Watches have no timeout, so only pings reveal that their member no longer replies. The first connection must
        // not have them: a failed ping closes the socket without a reset, and an acquire in it could still arrive.
        let interval = (self.timeout * 2).max(SHORTEST_PING_INTERVAL);
        let pinged = member.endpoint.clone().http2_keep_alive_interval(interval);
        // Lazy, so that the second connection is opened only when something is watched.
        let watches =
            grpc.on(pinged.keep_alive_timeout(self.timeout).connect_with_connector_lazy(opener));
        Ok(Arc::new(Client::new(
            Batches { grpc, sockets, silence: SilenceWatch::connected(&member.silence) },
            watches,
            Arc::clone(&self.failures),
            self.timeout,
            has_unused_login,
        )))
    }
}

/// Returns the token of a login.
async fn log_in(
    grpc: &Grpc,
    (name, password): (String, String),
) -> Result<AsciiMetadataValue, StoreError> {
    let request = AuthenticateRequest { name, password };
    let response = grpc.unary("/etcdserverpb.Auth/Authenticate", request).await;
    let AuthenticateResponse { token } = match response.map_err(|status| classify(&status)) {
        Err(error) if error.is_refused() => {
            let advice = "check the user and the password of the URL";
            return Err(StoreError::refused(format!("{error}; {advice}")));
        }
        response => response?,
    };
    token.parse().map_err(|_| StoreError::unknown("invalid token"))
}

#[cfg(feature = "etcd-tls")]
fn secure(scheme: &str, endpoint: Endpoint, options: &Options) -> Result<Endpoint, String> {
    use tonic::transport::{Certificate, ClientTlsConfig, Identity};

    if scheme != "etcds" {
        return Ok(endpoint);
    }
    options.certificates.check()?;
    let tls = match &options.certificates.roots {
        Some(pem) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem)),
        None => ClientTlsConfig::new().with_native_roots(),
    };
    let tls = match &options.certificates.client {
        Some((pem, key)) => tls.identity(Identity::from_pem(pem, key)),
        None => tls,
    };
    endpoint.tls_config(tls).map_err(|error| format!("the certificates cannot be used ({error})"))
}

#[cfg(not(feature = "etcd-tls"))]
#[expect(clippy::unnecessary_wraps, reason = "there are no certificates")]
fn secure(_scheme: &str, endpoint: Endpoint, _options: &Options) -> Result<Endpoint, String> {
    Ok(endpoint)
}

impl Connect for Connector {
    type Connection = Arc<Client>;

    fn timeout(&self) -> Duration {
        self.timeout
    }

    fn limit(&self) -> Duration {
        self.limit
    }

    /// Tries all members concurrently, beginning with a random one, and takes the first connection that works. If they
    /// were tried one after another, a silent member would use up the timeout.
    async fn connect(&self, timer: &ReplyTimer) -> Result<Arc<Client>, StoreError> {
        let login = &match &self.credentials {
            Some(provider) => Some(provider.provide(timer).await?),
            None => self.login.clone(),
        };
        let random = Jitter::random().up_to(Duration::from_secs(1)).as_millis();
        let first = usize::try_from(random).unwrap_or(0);
        let is_silent = |member: usize| self.members[member].silence.is_known();
        let order = in_order(first, self.members.len(), is_silent);
        let attempts = order.into_iter().zip(0..).map(|(member, offset)| {
            let member = &self.members[member];
            async move {
                tokio::time::sleep(STAGGER * offset).await;
                match self.connect_to(member, login.as_ref(), timer).await {
                    Err(error) => Err(self.explain(member, error).await),
                    connected => connected,
                }
            }
        });
        first_to_connect(attempts, self.timeout / 4).await
    }

    fn is_healthy(client: &Arc<Client>) -> bool {
        client.is_healthy()
    }
}
