//! [`Connector`]: finds a member of the cluster that works.
//!
//! A connection counts only after the member has accepted the login and has answered a read. A member that is cut off
//! from the others still accepts TCP connections, but cannot serve any lock.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use contract::StoreError;
use contract::internal::{Credentials, Jitter, Options, StoreErrorExt as _, now};
use tonic::transport::Endpoint;
use transport::address::ServerList;
use transport::reply_timer::timeout;
use transport::socket::Sockets;
use transport::{
    Connect, Lane, Latency, NO_BACKEND, Progress, Purpose, ReplyTimer, Silence, SilenceWatch,
    authority, first_to_connect, first_to_succeed, in_order, is_hang_up, rejects_certificate,
    resolve, trust_advice, with_server_address,
};

use super::batches::Batches;
use super::client::{Client, random_lease_id};
use super::diagnosis::Diagnosis;
use super::error::{BrokenConnection, classify, is_denied, refuses_token, root_cause, stale_login};
use super::grpc::{Grpc, RANGE};
use super::login::{Login, Logins};
use super::messages::{RangeRequest, RangeResponse, StatusResponse};
use super::socket::SocketOpener;
use super::version::VersionCheck;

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
    /// Whether the application has replaced the system's CAs.
    has_own_roots: bool,
    login: Option<Login>,
    logins: Logins,
    credentials: Option<Credentials>,
    latency: Latency,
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
        // This checks the certificates and the crypto provider, so it comes first. tonic would not say which certificate
        // it rejects, and would panic without a provider.
        let diagnosis = Diagnosis::new(scheme, options)?;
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
            has_own_roots: options.certificates.roots.is_some(),
            login: servers.login.clone(),
            credentials: options.credentials.clone(),
            logins: Logins::new(options.into()),
            latency: Latency::new(&servers.name(scheme), options.into()),
            failures: Arc::default(),
            diagnosis,
            versions: VersionCheck::new(servers.name(scheme)),
        })
    }

    /// Turns the failure to connect to a member into a refusal, if a permanent mistake is behind it.
    async fn explain(&self, member: &Member, error: StoreError) -> StoreError {
        if error.find_cause::<BrokenConnection>().is_none() {
            return error;
        }
        let mistake = self.diagnosis.find_mistake((&member.host, member.port));
        timeout(self.latency.limit(Purpose::Diagnosis), mistake)
            .await
            .ok()
            .flatten()
            .map_or(error, StoreError::refused)
    }

    /// Connects to the first address of a member that works. Its name may stand for the whole cluster.
    async fn connect_to_any(
        &self,
        member: &Member,
        login: Option<&Login>,
        timer: &ReplyTimer,
    ) -> Result<Arc<Client>, StoreError> {
        let addresses = resolve((&*member.host, member.port)).await;
        let addresses = addresses.map_err(|error| StoreError::not_executed(error.to_string()))?;
        let attempt = |address| (self.connect_to(member, address, login, timer), STAGGER);
        first_to_succeed(addresses.into_iter().map(attempt).collect(), StoreError::is_refused).await
    }

    async fn connect_to(
        &self,
        member: &Member,
        address: SocketAddr,
        login: Option<&Login>,
        timer: &ReplyTimer,
    ) -> Result<Arc<Client>, StoreError> {
        let (began, limit) = (now(), self.latency.limit(Purpose::Reply));
        let sockets = Sockets::default();
        let opener = SocketOpener { address, sockets: sockets.clone(), limit };
        let channel = member.endpoint.connect_with_connector(opener.clone()).await;
        let anonymous = Grpc::new(channel.map_err(|error| {
            let cause = root_cause(&error);
            if rejects_certificate(&error) {
                return StoreError::refused(cause + &trust_advice(&error, self.has_own_roots));
            }
            // The time shows that the connect timeout has run out. It is reported as a timeout, which
            // `Builder::connect` retries.
            if now() - began >= limit {
                return StoreError::no_connection().map_message(|text| format!("{text}: {cause}"));
            }
            let cause = if is_hang_up(&error) { format!("{cause}; {NO_BACKEND}") } else { cause };
            StoreError::not_executed(cause).with_cause(BrokenConnection)
        })?);
        timer.restart();
        let mut token = login.and_then(|login| self.logins.token(login));
        // This comes before a login, so that a silent member cannot take the turn to log in from one that works.
        let with_token = anonymous.with_token(token.clone());
        let mut checked = tokio::select! {
            biased;
            checked = self.check(&with_token, timer) => checked,
            true = Box::pin(self.ignores_token(&anonymous, timer)), if token.is_some() => Err(stale_login()),
        };
        if let Some(login) = login
            && checked.as_ref().map_or_else(refuses_token, |()| token.is_none())
        {
            token = self.logins.renew(&anonymous, login, token.as_ref()).await?;
            timer.restart();
            checked = self.check(&anonymous.with_token(token.clone()), timer).await;
        }
        match checked {
            // The first request reports a missing login.
            Err(error) if is_denied(&error) => {}
            Err(error) if error.find_cause::<BrokenConnection>().is_some() => {
                return Err(error.map_message(|message| format!("{message}; {NO_BACKEND}")));
            }
            checked => checked?,
        }
        let has_unused_login = login.is_some() && token.is_none();
        let grpc = anonymous.with_token(token);
        // Watches have no timeout, so only pings reveal that their member no longer replies. The first connection must
        // not have them: a failed ping closes the socket without a reset, and an acquire in it could still arrive.
        let interval = self.latency.limit(Purpose::NextPing).max(SHORTEST_PING_INTERVAL);
        let pinged = member.endpoint.clone().http2_keep_alive_interval(interval);
        // Lazy, so that the second connection is opened only when something is watched.
        let watches = grpc.on(pinged
            .keep_alive_timeout(self.latency.limit(Purpose::Ping))
            .connect_with_connector_lazy(opener));
        Ok(Arc::new(Client::new(
            Batches { grpc, sockets, silence: SilenceWatch::connected(&member.silence) },
            watches,
            Arc::clone(&self.failures),
            self.latency.of_member(&authority(&member.host, member.port)),
            has_unused_login,
        )))
    }

    /// Returns whether a member answers a later read without a token, while the read with our token still waits.
    ///
    /// A token names a position in the cluster's log, and a member waits until it has reached that position. After a
    /// restore from a backup, that may never happen (<https://github.com/etcd-io/etcd/issues/11377>).
    async fn ignores_token(&self, anonymous: &Grpc, timer: &ReplyTimer) -> bool {
        tokio::time::sleep(self.latency.limit(Purpose::BeforeDiagnosis)).await;
        let checked = self.check(anonymous, timer).await;
        // After a stall, both replies arrive together, in any order.
        tokio::time::sleep(self.latency.limit(Purpose::Diagnosis)).await;
        checked.err().is_none_or(|error| is_denied(&error))
    }

    /// Checks that a member has a leader, accepts our token, and is recent enough.
    async fn check(&self, grpc: &Grpc, timer: &ReplyTimer) -> Result<(), StoreError> {
        // Only a member with a leader can answer this read. The key does not matter.
        let read = grpc.unary::<_, RangeResponse>(RANGE, RangeRequest::one("lock-runtime"));
        let (read, status) = tokio::join!(read, grpc.unary("/etcdserverpb.Maintenance/Status", ()));
        match read.map_err(|status| classify(&status)) {
            Err(error) if refuses_token(&error) => {
                timer.restart();
                return Err(error);
            }
            Err(error) if !is_denied(&error) => return Err(error),
            // This is no reason to reject the member: the user may have access to another prefix only.
            _ => timer.restart(),
        }
        match status.map_err(|status| classify(&status)) {
            Ok(StatusResponse { version }) => self.versions.check(&version),
            // Some versions show their status only to root.
            Err(error) if !error.is_disconnected() => Ok(()),
            Err(error) => Err(error),
        }
    }
}

#[cfg(feature = "tls")]
fn secure(scheme: &str, endpoint: Endpoint, options: &Options) -> Result<Endpoint, String> {
    use tonic::transport::{Certificate, ClientTlsConfig, Identity};
    use transport::certificates::{client_pem, roots_pem};

    if scheme != "etcds" {
        return Ok(endpoint);
    }
    let tls = match roots_pem(&options.certificates) {
        Some(pem) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem.text())),
        None => ClientTlsConfig::new().with_native_roots(),
    };
    let tls = match client_pem(&options.certificates) {
        Some((pem, key)) => tls.identity(Identity::from_pem(pem.text(), key.text())),
        None => tls,
    };
    endpoint.tls_config(tls).map_err(|error| format!("the certificates cannot be used ({error})"))
}

#[cfg(not(feature = "tls"))]
#[expect(clippy::unnecessary_wraps, reason = "there are no certificates")]
fn secure(_scheme: &str, endpoint: Endpoint, _options: &Options) -> Result<Endpoint, String> {
    Ok(endpoint)
}

impl Connect for Connector {
    type Connection = Arc<Client>;

    fn latency(&self) -> &Latency {
        &self.latency
    }

    /// Tries all members concurrently, beginning with a random one, and takes the first connection that works. If they
    /// were tried one after another, a silent member would use up the timeout.
    async fn connect(&self, timer: &ReplyTimer) -> Result<Arc<Client>, StoreError> {
        let login = &match &self.credentials {
            Some(provider) => Some(timer.ask(provider).await?),
            None => self.login.clone(),
        };
        let first = usize::from(Jitter::random().number());
        let is_silent = |member: usize| self.members[member].silence.is_known();
        let order = in_order(first, self.members.len(), is_silent);
        let attempts = order.into_iter().zip(0..).map(|(member, offset)| {
            let member = &self.members[member];
            async move {
                tokio::time::sleep(STAGGER * offset).await;
                match self.connect_to_any(member, login.as_ref(), timer).await {
                    Err(error) => {
                        let address = authority(&member.host, member.port);
                        Err(with_server_address(
                            self.explain(member, error).await,
                            &address,
                            self.members.len(),
                        ))
                    }
                    connected => connected,
                }
            }
        });
        let client =
            first_to_connect(attempts, self.latency.limit(Purpose::BeforeDiagnosis)).await?;
        self.logins.record_connection();
        Ok(client)
    }

    /// Creates a lease, which needs a commit but no permission, and expires by itself.
    async fn test_write(client: &Arc<Client>) {
        let _ = async { client.grant(Lane::Renewal, random_lease_id()?, 1).await }.await;
    }

    fn progress(client: &Arc<Client>) -> &Arc<Progress> {
        client.progress()
    }

    fn is_usable(client: &Arc<Client>) -> bool {
        client.is_usable()
    }

    fn should_move(client: &Arc<Client>) -> bool {
        client.silence.should_move()
    }
}
