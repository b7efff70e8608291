//! [`Connector`]: finds a member of the cluster that works.
//!
//! A connection counts only after the member has accepted the login and has answered a read. A member that is cut off
//! from the others still accepts TCP connections, but cannot serve any lock.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use tonic::transport::Endpoint;

use super::client::Client;
use super::error::{classify, root_cause};
use super::grpc::{Grpc, RANGE};
use super::messages::{AuthenticateRequest, AuthenticateResponse, RangeRequest, RangeResponse};
use crate::backend::options::Credentials;
use crate::backend::options::Options;
use crate::backend::remote::address::ServerList;
use crate::backend::remote::pool::Connect;
use crate::backend::remote::reply_timer::ReplyTimer;
use crate::backend::remote::{KEEP_ALIVE, authority, rejects_certificate};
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
    members: Vec<Endpoint>,
    login: Option<(String, String)>,
    credentials: Option<Credentials>,
    timeout: Duration,
    limit: Duration,
    /// Counts failures of connections, for all clients of this connector; see [`Client`].
    failures: Arc<AtomicU64>,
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
            let endpoint = Endpoint::from_shared(endpoint);
            let endpoint = endpoint
                .map_err(|error| error.to_string())?
                .connect_timeout(options.timeout)
                .tcp_keepalive(Some(KEEP_ALIVE))
                // Watches have no timeout, so only pings reveal that their member no longer replies.
                .http2_keep_alive_interval((options.timeout * 2).max(SHORTEST_PING_INTERVAL))
                .keep_alive_timeout(options.timeout);
            secure(scheme, endpoint, options)
        };
        Ok(Self {
            members: servers.hosts.iter().map(member).collect::<Result<_, String>>()?,
            login: servers.login.clone(),
            credentials: options.credentials.clone(),
            timeout: options.timeout,
            limit: options.connect_limit(),
            failures: Arc::default(),
        })
    }

    async fn connect_to(
        &self,
        member: &Endpoint,
        login: Option<&(String, String)>,
        timer: &ReplyTimer,
    ) -> Result<Arc<Client>, StoreError> {
        let began = now();
        let mut grpc = Grpc::new(member.connect().await.map_err(|error| {
            let cause = root_cause(&error);
            if rejects_certificate(&error) {
                return StoreError::refused(cause);
            }
            // The time shows that the connect timeout has run out. It is reported as a timeout, which
            // `Builder::connect` retries.
            if now() - began >= self.timeout {
                return StoreError::no_connection().map_message(|text| format!("{text}: {cause}"));
            }
            StoreError::not_executed(cause)
        })?);
        timer.restart();
        // etcd takes the password once, and returns a token that all later requests carry. That token expires, so each
        // new connection logs in again.
        if let Some(login) = login {
            grpc = log_in(grpc, login.clone()).await?;
            timer.restart();
        }
        // Only a member with a leader can answer this read. The key does not matter.
        let read = grpc.unary::<_, RangeResponse>(RANGE, RangeRequest::one("lock-runtime"));
        match read.await.map_err(|status| classify(&status)) {
            Err(error) if !error.is_refused() => return Err(error),
            // A refusal is no reason to reject the member: the user may have access to another prefix only.
            _ => {}
        }
        // Lazy, so that the second connection is opened only when something is watched.
        let watches = grpc.on(member.connect_lazy());
        Ok(Arc::new(Client::new(grpc, watches, Arc::clone(&self.failures), self.timeout)))
    }
}

async fn log_in(grpc: Grpc, (name, password): (String, String)) -> Result<Grpc, StoreError> {
    let request = AuthenticateRequest { name, password };
    let response = grpc.unary("/etcdserverpb.Auth/Authenticate", request).await;
    let AuthenticateResponse { token } = match response.map_err(|status| classify(&status)) {
        Err(error) if error.is_refused() => {
            let advice = "check the user and the password of the URL";
            return Err(StoreError::refused(format!("{error}; {advice}")));
        }
        response => response?,
    };
    let token = token.parse().map_err(|_| StoreError::unknown("invalid token"))?;
    Ok(grpc.with_token(token))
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
            Some(provider) => Some(timer.suspend(provider.provide(self.timeout)).await?),
            None => self.login.clone(),
        };
        let random = Jitter::random().up_to(Duration::from_secs(1)).as_millis();
        let (first, count) = (usize::try_from(random).unwrap_or(0), self.members.len());
        let attempts = (0..count).map(|offset| {
            let member = &self.members[(first + offset) % count];
            Box::pin(async move {
                tokio::time::sleep(STAGGER * u32::try_from(offset).unwrap_or(0)).await;
                self.connect_to(member, login.as_ref(), timer).await
            })
        });
        futures_util::future::select_ok(attempts).await.map(|(client, _)| client)
    }

    fn is_healthy(client: &Arc<Client>) -> bool {
        client.is_healthy()
    }
}
