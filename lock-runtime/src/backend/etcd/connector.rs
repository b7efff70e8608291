//! [`Connector`]: how to find a member of the cluster that works.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use tonic::transport::Endpoint;

use super::client::Client;
use super::error::{deepest, explain};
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

const SHORTEST_PING_INTERVAL: Duration = Duration::from_secs(6);

/// Connects to one of the members.
pub(super) struct Connector {
    members: Vec<Endpoint>,
    login: Option<(String, String)>,
    credentials: Option<Credentials>,
    timeout: Duration,
    limit: Duration,
    /// How often a connection has failed.
    failures: Arc<AtomicU64>,
}

/// Omits the login.
impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").field("members", &self.members).finish_non_exhaustive()
    }
}

impl Connector {
    pub(super) fn new(scheme: &str, group: &ServerList, options: &Options) -> Result<Self, String> {
        let member = |(host, port): &(String, u16)| {
            let protocol = if scheme == "etcds" { "https" } else { "http" };
            let endpoint = format!("{protocol}://{}", authority(host, *port));
            let endpoint = Endpoint::from_shared(endpoint);
            let endpoint = endpoint
                .map_err(|error| error.to_string())?
                .connect_timeout(options.timeout)
                .tcp_keepalive(Some(KEEP_ALIVE))
                // Finds out that a member no longer replies to streams. etcd closes connections with more than
                // one ping in five seconds.
                .http2_keep_alive_interval((options.timeout * 2).max(SHORTEST_PING_INTERVAL))
                .keep_alive_timeout(options.timeout);
            secure(scheme, endpoint, options)
        };
        Ok(Self {
            members: group.hosts.iter().map(member).collect::<Result<_, String>>()?,
            login: group.login.clone(),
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
        patience: &ReplyTimer,
    ) -> Result<Arc<Client>, StoreError> {
        let began = now();
        let mut grpc = Grpc::new(member.connect().await.map_err(|error| {
            let cause = deepest(&error);
            if rejects_certificate(&cause) {
                return StoreError::refused(cause);
            }
            if now() - began >= self.timeout {
                return StoreError::no_connection().map_message(|text| format!("{text}: {cause}"));
            }
            StoreError::not_executed(cause)
        })?);
        patience.restart();
        if let Some(login) = login {
            grpc = log_in(grpc, login.clone()).await?;
            patience.restart();
        }
        // Only a member with a leader can reply to this.
        let read = grpc.unary::<_, RangeResponse>(RANGE, RangeRequest::one("lock-runtime"));
        match read.await.map_err(|status| explain(&status)) {
            Err(error) if !error.is_refused() => return Err(error),
            _ => {} // the user may read the prefix only
        }
        let watches = grpc.on(member.connect_lazy());
        Ok(Arc::new(Client::new(grpc, watches, Arc::clone(&self.failures), self.timeout)))
    }
}

async fn log_in(grpc: Grpc, (name, password): (String, String)) -> Result<Grpc, StoreError> {
    let request = AuthenticateRequest { name, password };
    let response = grpc.unary("/etcdserverpb.Auth/Authenticate", request).await;
    let AuthenticateResponse { token } = match response.map_err(|status| explain(&status)) {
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

    /// Tries all members at once, in random order, and takes the first connection that works.
    async fn connect(&self, patience: &ReplyTimer) -> Result<Arc<Client>, StoreError> {
        let login = &match &self.credentials {
            Some(provider) => Some(patience.suspend(provider.provide(self.timeout)).await?),
            None => self.login.clone(),
        };
        let random = Jitter::random().up_to(Duration::from_secs(1)).as_millis();
        let (first, count) = (usize::try_from(random).unwrap_or(0), self.members.len());
        let attempts = (0..count).map(|place| {
            let member = &self.members[(first + place) % count];
            Box::pin(async move {
                // The first member has an advantage, so that clients spread over all of them.
                tokio::time::sleep(Duration::from_millis(20) * u32::try_from(place).unwrap_or(0))
                    .await;
                self.connect_to(member, login.as_ref(), patience).await
            })
        });
        futures_util::future::select_ok(attempts).await.map(|(client, _)| client)
    }

    fn is_healthy(client: &Arc<Client>) -> bool {
        client.is_healthy()
    }
}
