//! [`Connector`]: opens a connection to one server.
//!
//! It finds the address (through the sentinels, if there are any), asks the application for credentials, connects with
//! RESP3 or else RESP2, and runs the [`handshake()`]. RESP3 comes first, because it carries push messages on the same
//! connection as commands, and because the `redis` crate then reports a disconnect at once.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use contract::internal::StoreErrorExt as _;
use contract::{BoxFuture, StoreError};
use redis::aio::SendError;
use redis::{
    AsyncConnectionConfig, ConnectionInfo, ProtocolVersion, PushInfo, PushKind,
    RedisConnectionInfo, RedisError,
};
use transport::{Connect, Latency, Progress, ReplyTimer, is_for_another_name, trust_advice};

use super::certificate_names;
use super::checks;
use super::config::{Config, Epoch, PushHandler};
use super::connection::Connection;
use super::error::{self, while_connecting};
use super::handshake::{TRIAL, handshake};
use super::pubsub;
use super::socket::{Route, at_any_address};
use super::state::ConnectionState;
use super::tls_mismatch;

/// Finds the current master for each new connection. The sentinels implement it, so the client need not know them.
pub(crate) trait Resolver: Send + Sync {
    /// Finds how to connect to the server now, and its failover epoch.
    fn resolve(&self) -> BoxFuture<'_, Result<(ConnectionInfo, Epoch), StoreError>>;
}

/// Connects to a server.
pub(crate) struct Connector {
    /// The settings of the server. With a `resolver`, the address in them is a placeholder.
    info: ConnectionInfo,
    resolver: Option<Arc<dyn Resolver>>,
    config: Arc<Config>,
    latency: Latency,
    /// Whether to use RESP3; cleared when the server turns out not to support it.
    resp3: AtomicBool,
}

/// Omits the settings, which include the password.
impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").field("config", &self.config).finish_non_exhaustive()
    }
}

impl Connect for Connector {
    type Connection = Connection;

    fn latency(&self) -> &Latency {
        &self.latency
    }

    async fn connect(&self, timer: &ReplyTimer) -> Result<Connection, StoreError> {
        let Some(resolver) = &self.resolver else {
            return self.connect_to(&self.info, Epoch::default(), timer).await;
        };
        // The resolver has timeouts of its own.
        let (info, epoch) = timer.suspend(resolver.resolve()).await?;
        // The name of the store has only the addresses of the sentinels, which have just replied.
        let master = format!(
            "; this error is from the master at {}, whose address the sentinels have given",
            info.addr()
        );
        timer.set_timeout_suffix(&master);
        let mut newest_epoch = self.config.newest_epoch.clone();
        let replaced = async { newest_epoch.wait_for(|new| *new != epoch).await.is_ok() };
        let connection = tokio::select! {
            biased;
            connection = self.connect_to(&info, epoch, timer) => {
                connection.map_err(|error| error.map_message(|message| message + &master))?
            }
            // A silent master would keep the callers waiting, although another has taken its place. This kind
            // of error makes them try again at once.
            true = replaced => {
                let address = info.addr();
                return Err(StoreError::disconnected(format!("{address} is no longer the master")));
            }
        };
        checks::require_master(&connection).await.map(|()| connection)
    }

    fn progress(connection: &Connection) -> &Arc<Progress> {
        connection.progress()
    }

    fn is_usable(connection: &Connection) -> bool {
        connection.is_usable()
    }
}

impl Connector {
    pub(crate) fn new(info: ConnectionInfo, config: Arc<Config>, latency: Latency) -> Self {
        let resp3 = AtomicBool::new(info.redis_settings().protocol().supports_resp3());
        Self { info, resolver: None, config, latency, resp3 }
    }

    /// Connects to wherever `resolver` finds the server, which then has to be a master.
    pub(crate) fn with_resolver(self, resolver: Arc<dyn Resolver>) -> Self {
        Self { resolver: Some(resolver), ..self }
    }

    /// Connects to an address. Credentials are requested anew each time, because the tokens of cloud services expire.
    async fn connect_to(
        &self,
        info: &ConnectionInfo,
        epoch: Epoch,
        timer: &ReplyTimer,
    ) -> Result<Connection, StoreError> {
        let info = &match &self.config.credentials {
            Some(credentials) => {
                let (user, password) = timer.ask(credentials).await?;
                let user = if user.is_empty() { "default" } else { &user };
                let settings =
                    info.redis_settings().clone().set_username(user).set_password(password);
                info.clone().set_redis_settings(settings)
            }
            None => info.clone(),
        };
        let connecting = self.negotiate(info, epoch, timer);
        let connected = tls_mismatch::explain(info.addr(), self.latency.limits(), connecting).await;
        connected.map_err(|error| {
            let advice = trust_advice(&error, self.config.has_own_roots);
            while_connecting(&error, info).map_message(|message| message + &advice)
        })
    }

    /// Connects with RESP3, or with RESP2 if the server does not know it, or fails the handshake's trial of it.
    async fn negotiate(
        &self,
        info: &ConnectionInfo,
        epoch: Epoch,
        timer: &ReplyTimer,
    ) -> Result<Connection, RedisError> {
        if self.resp3.load(Ordering::Relaxed) {
            match self.connect_with(ProtocolVersion::RESP3, info, epoch, timer).await {
                Err(error) if error::is_resp3_unknown(&error) => {
                    tracing::info!("the server does not support RESP3, using RESP2");
                    self.resp3.store(false, Ordering::Relaxed);
                    timer.restart();
                }
                connected => return connected,
            }
        }
        self.connect_with(ProtocolVersion::RESP2, info, epoch, timer).await
    }

    /// Connects with one protocol.
    async fn connect_with(
        &self,
        protocol: ProtocolVersion,
        info: &ConnectionInfo,
        epoch: Epoch,
        timer: &ReplyTimer,
    ) -> Result<Connection, RedisError> {
        let state = || {
            let address = info.addr().to_string();
            ConnectionState::new(
                Arc::clone(&self.config),
                address,
                epoch,
                protocol.supports_resp3(),
            )
        };
        let mut opened =
            at_any_address(info.addr(), |address| self.open(info, address, state(), timer)).await;
        // The address was tried first, because a server may have its own certificate for it. Now try the names in the
        // URL.
        for name in &self.config.names_in_url {
            if !opened.as_ref().is_err_and(|error| is_for_another_name(error)) {
                break;
            }
            let Some(named) = certificate_names::under_name(name, info) else { break };
            timer.restart();
            let open = |address| self.open(&named, address, state(), timer);
            opened = at_any_address(info.addr(), open).await;
        }
        opened
    }

    /// Opens a socket, and runs the handshake.
    async fn open(
        &self,
        info: &ConnectionInfo,
        address: Option<SocketAddr>,
        state: ConnectionState,
        timer: &ReplyTimer,
    ) -> Result<Connection, RedisError> {
        let state = Arc::new(state);
        let resp3 = state.is_resp3;
        // The crate's own timeouts are off, because they would take a busy runtime for a silent server.
        let mut config = AsyncConnectionConfig::new()
            .set_connection_timeout(None)
            .set_response_timeout(None)
            // So large that it never fills. A full buffer gives its next free slot to the request that has waited
            // longest, and if that future is not polled, all others hang. Memory is allocated only as it is used.
            .set_pipeline_buffer_size(1 << 20);
        if resp3 {
            let receiver = push_receiver(Arc::clone(&state), Arc::clone(&self.config.on_push));
            config = config.set_push_sender(receiver);
        }
        // The crate may send `HELLO` and nothing else; our handshake does the rest. A server that has reached
        // `maxclients` sends one error and closes the connection. If several commands were pipelined, the crate would
        // report only the disconnect, and the operator would never see the reason.
        let settings = info.redis_settings();
        let login = settings.clone().set_db(0).set_protocol(ProtocolVersion::RESP3);
        let login = if resp3 { login } else { RedisConnectionInfo::default() };
        let info = &info.clone().set_redis_settings(login.set_skip_set_lib_name());
        let route = Route { info, address, state: &state };
        let (multiplexed, driver) =
            state.sockets.timing(timer, Box::pin(route.open(config))).await?;
        timer.restart();
        handshake(multiplexed.clone(), settings, &state, timer).await?;
        Ok(Connection::new(multiplexed, driver, state, &self.latency))
    }
}

/// Receives the push messages of one connection, and the report of its end.
fn push_receiver(
    state: Arc<ConnectionState>,
    on_push: Arc<PushHandler>,
) -> impl Fn(PushInfo) -> Result<(), SendError> {
    move |push| {
        if push.kind == PushKind::Disconnection {
            state.disconnect();
        } else if let Some((channel, payload)) = pubsub::message(&push) {
            if payload == TRIAL {
                state.trial_arrived.notify_one();
            } else {
                on_push(channel, payload);
            }
        }
        Ok(())
    }
}
