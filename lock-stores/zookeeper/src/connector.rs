//! [`Connector`]: opens a connection, either to begin a session or to resume one.
//!
//! A server that is starting accepts connections, but is silent until it has loaded its data. So the servers are tried
//! side by side, and a new session takes the first that answers.
//!
//! A session cannot be resumed in that way. The leader assigns it to the server that has seen its handshake last, and
//! rejects its writes from any other. A silent server may still read a handshake after we have closed the connection,
//! and would take the session from the one in use. So the servers are only *asked for their state* side by side, and
//! those that reply get the handshake one at a time.

use std::fmt;
use std::future::pending;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use contract::StoreError;
use contract::internal::{Backoff, Credentials, Jitter, Options, StoreErrorExt as _, lock, now};
use futures_util::future::select_all;
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use transport::address::ServerList;
use transport::reply_timer::timeout;
use transport::{
    Health, Latency, Progress, Purpose, Silence, TimeLimit, authority, first_to_connect,
    first_to_succeed, in_order, resolve, with_server_address,
};

use super::connection::Connection;
use super::diagnosis::{diagnose, may_be_serving};
use super::error::{Error, classify};
use super::socket::{Socket, Ticket};
use super::tree::Tree;

/// How many round trips it takes to connect. Each of them may take a timeout.
const ROUND_TRIPS: u32 = 3;
/// The delay between two attempts to connect. It does not grow, because a session runs out while it is disconnected.
pub(super) const RECONNECT_BACKOFF: Backoff = Backoff::constant(Duration::from_millis(100));
/// The head start of each server over the next, when a session is resumed. Without it, all sessions would move to the
/// fastest server.
const RESUME_STAGGER: Duration = Duration::from_millis(20);

/// Connects to the servers of an ensemble.
pub(super) struct Connector {
    hosts: Vec<String>,
    /// For each host, whether a session has found it silent.
    silences: Vec<Arc<Silence>>,
    /// The index of the host that accepted the last connection. It begins at random, so that clients spread.
    preferred: AtomicUsize,
    /// The most recent connection of any session, and its `stop`. While it is healthy, the servers are known to be
    /// alive.
    latest: Mutex<Option<(Arc<Progress>, CancellationToken)>>,
    login: Option<(String, String)>,
    credentials: Option<Credentials>,
    pub(super) latency: Latency,
    /// How long it took to connect for the last new session, including the DNS lookup.
    last_connect_time: Mutex<Duration>,
    pub(super) tree: Arc<Tree>,
}

/// Omits the login.
impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").field("hosts", &self.hosts).finish_non_exhaustive()
    }
}

impl Connector {
    pub(super) fn new(servers: &ServerList, root: String, options: &Options) -> Self {
        let login = servers.login.clone();
        let credentials = options.credentials.clone();
        Self {
            hosts: servers.hosts.iter().map(|(host, port)| authority(host, *port)).collect(),
            silences: servers.hosts.iter().map(|_| Arc::default()).collect(),
            preferred: AtomicUsize::new(Jitter::random().number().into()),
            latest: Mutex::default(),
            tree: Arc::new(Tree::new(root, login.is_some() || credentials.is_some())),
            login,
            credentials,
            latency: Latency::new(&servers.name("zookeeper"), options.into()),
            last_connect_time: Mutex::default(),
        }
    }

    /// Returns the current login, as `user:password`. The application has `limit` to provide it.
    pub(super) async fn login(&self, limit: Duration) -> Result<Option<String>, StoreError> {
        let login = match &self.credentials {
            Some(credentials) => {
                // The callback is cancelled, because there is no pool in which the attempt could go on.
                let login = timeout(limit, credentials.ask()).await;
                Some(login.map_err(|_| StoreError::not_executed(Credentials::TOO_SLOW))??)
            }
            None => self.login.clone(),
        };
        Ok(login.map(|(user, password)| format!("{user}:{password}")))
    }

    /// Begins a session, whose length the server clamps to its limits. The time allowed is one timeout plus what
    /// connecting took last time, so that distant servers can be reached, and near ones still fail fast. It grows while
    /// the servers are slow.
    pub(super) async fn begin(self: &Arc<Self>, ticket: Ticket) -> Result<Connection, StoreError> {
        let limits = self.latency.limits();
        let expected = limits.timeout + lock(&self.last_connect_time).max(limits.allowance);
        let min_wait = expected.min(limits.of(Purpose::SessionHandshake));
        self.begin_within(self.latency.scale(min_wait), ticket).await
    }

    /// Begins a session, and gives up after `min_wait`, or somewhat later if the servers are only busy.
    pub(super) async fn begin_within(
        self: &Arc<Self>,
        min_wait: TimeLimit,
        ticket: Ticket,
    ) -> Result<Connection, StoreError> {
        let (began, longest) = (now(), self.latency.growing(Purpose::SessionHandshake));
        let logins = Vec::from_iter(self.login(min_wait.get().max(longest.get())).await?);
        // Why the last server has failed, for the message of a timeout.
        let cause = Arc::new(Mutex::new(String::new()));
        let mut beginning =
            Box::pin(Arc::clone(self).begin_at_any(ticket, logins, Arc::clone(&cause)));
        let expired = async {
            tokio::join!(
                timeout(min_wait, pending::<()>()),
                timeout(longest, self.wait_while_alive())
            )
        };
        tokio::select! {
            biased;
            connected = &mut beginning => {
                return connected.inspect_err(|_| self.latency.record_unreachable(began));
            }
            _ = expired => {}
        }
        self.latency.record_unreachable(began);
        self.latency.keep_measuring(beginning);
        Err(StoreError::no_connection().map_message(|message| message + &lock(&cause)))
    }

    /// Tries the servers side by side, each a little later than the one before, so that a silent one does not use up
    /// the time.
    async fn begin_at_any(
        self: Arc<Self>,
        ticket: Ticket,
        logins: Vec<String>,
        cause: Arc<Mutex<String>>,
    ) -> Result<Connection, StoreError> {
        let (this, ticket, logins, cause) = (&*self, &ticket, &logins, &*cause);
        let first = self.preferred.load(Ordering::Relaxed);
        let attempts = self.hosts_from(first).zip(0..).map(|(host, offset)| async move {
            sleep(this.latency.limit(Purpose::HeadStart) * offset).await;
            tokio::select! {
                biased;
                connected = this.begin_at(host, ticket, logins) => connected,
                refusal = this.find_mistake(host, cause) => Err(refusal),
            }
        });
        first_to_connect(attempts, self.latency.limit(Purpose::BeforeDiagnosis)).await
    }

    /// Waits until any server has begun a session, which is closed again at once. That takes a commit, so it shows that
    /// a session whose server is silent would be better off on a new connection.
    pub(super) async fn await_working_server(&self, ticket: &Ticket, logins: &[String]) {
        let ticket = &Ticket::for_new_session(ticket.length, Duration::ZERO);
        let attempts = self.hosts_from(0).zip(0..).map(|(host, offset)| {
            Box::pin(async move {
                sleep(RESUME_STAGGER * offset).await;
                while !self.try_session(host, ticket, logins).await {
                    sleep(RECONNECT_BACKOFF.jittered(0)).await;
                }
            })
        });
        select_all(attempts).await;
    }

    /// Asks one server for a trial session, and returns whether it has replied in time.
    async fn try_session(&self, host: usize, ticket: &Ticket, logins: &[String]) -> bool {
        let began = now();
        // The handshake must not count as a reply of the silent server on the session's own connection.
        let silence = Arc::default();
        let open = |address, _| Socket::open(address, ticket, logins, &silence, &self.latency);
        let mut opened = pin!(self.at_any_address(host, open));
        let limit = self.latency.limit(Purpose::Reply) + *lock(&self.last_connect_time);
        match timeout(limit, &mut opened).await {
            Ok(Ok(_) | Err(Error::AuthFailed)) => {
                // After a slow commit, the overdue reply may be just as slow, or even wait for the same flush.
                sleep(now() - began).await;
                true
            }
            Ok(Err(_)) => false,
            Err(_) => {
                self.latency.record_unreachable(began);
                // Wait for the late reply before another trial begins. Otherwise, a stalled server would wake up to a
                // pile of connections, each of which costs it a commit. Like any late reply, this one raises the
                // server's limit. The wait is bounded, because the handshake may have been lost.
                let rest = self.latency.limit(Purpose::SessionHandshake).saturating_sub(limit);
                let _ = timeout(rest, opened).await;
                false
            }
        }
    }

    /// Begins a session with `open`, at the first address of a host that works. `open` is told whether the name of the
    /// host stands for several servers.
    async fn at_any_address<C, F: Future<Output = Result<C, Error>>>(
        &self,
        host: usize,
        open: impl Fn(SocketAddr, bool) -> F,
    ) -> Result<C, Error> {
        let addresses = resolve(&self.hosts[host]).await.map_err(|_| Error::NoSession)?;
        // A single server may have one address for IPv4 and one for IPv6, as `localhost` does.
        let ipv4 = addresses.iter().filter(|address| address.is_ipv4()).count();
        let is_ensemble = ipv4.max(addresses.len() - ipv4) > 1;
        let attempts = addresses
            .into_iter()
            .map(|address| (open(address, is_ensemble), self.latency.limit(Purpose::HeadStart)));
        first_to_succeed(attempts.collect(), |error| !matches!(error, Error::NoSession)).await
    }

    /// Returns the indices of the hosts in the order in which to try them.
    fn hosts_from(&self, first: usize) -> impl Iterator<Item = usize> + use<> {
        in_order(first, self.hosts.len(), |host| self.silences[host].is_known()).into_iter()
    }

    /// Begins a session at one server.
    async fn begin_at(
        &self,
        host: usize,
        ticket: &Ticket,
        logins: &[String],
    ) -> Result<Connection, StoreError> {
        // An ensemble rejects connections while it elects a leader, so each of its servers is tried again. A standalone
        // server has no elections, and its error is reported at once.
        let connect = |address, is_ensemble| async move {
            loop {
                match self.connect(ticket, host, address, logins).await {
                    Err(Error::NoSession) if is_ensemble => {
                        sleep(RECONNECT_BACKOFF.jittered(0)).await;
                    }
                    connected => return connected,
                }
            }
        };
        loop {
            let began = now();
            match self.at_any_address(host, connect).await {
                Err(Error::NoSession) if self.hosts.len() > 1 => {
                    sleep(RECONNECT_BACKOFF.jittered(0)).await;
                }
                Err(error @ Error::NoSession) => {
                    let found =
                        timeout(self.latency.limit(Purpose::Diagnosis), diagnose(&self.hosts[0]))
                            .await;
                    return Err(found.ok().flatten().unwrap_or_else(|| classify(error)));
                }
                Err(error) => return Err(classify(error)),
                Ok(connection) => {
                    *lock(&self.last_connect_time) = now() - began;
                    return Ok(connection);
                }
            }
        }
    }

    /// Examines a server that is slow to begin a session. Completes only if it finds a permanent mistake, and notes any
    /// other finding in `cause`.
    async fn find_mistake(&self, host: usize, cause: &Mutex<String>) -> StoreError {
        sleep(self.latency.limit(Purpose::BeforeDiagnosis)).await;
        let address = &self.hosts[host];
        match diagnose(address)
            .await
            .map(|error| with_server_address(error, address, self.hosts.len()))
        {
            Some(error) if error.is_refused() => return error,
            Some(error) => *lock(cause) = format!(": {error}"),
            None => {}
        }
        pending().await
    }

    /// Waits for as long as the connection of another session shows that the servers are alive.
    async fn wait_while_alive(&self) {
        let latest = lock(&self.latest).clone();
        if let Some((progress, stop)) = latest {
            stop.run_until_cancelled(progress.leaves(Health::Healthy)).await;
        }
    }

    /// Resumes the session of a lost connection; `None` if it has ended. Goes on until a server accepts the session or
    /// reports its end.
    pub(super) async fn resume(&self, lost: &Connection) -> Option<Connection> {
        // Each password is another identity to ZooKeeper. The first login is sent again, because it may be the only one
        // with access to the session's older nodes. The current one is added for new nodes.
        let current = self.login(self.latency.timeout()).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "a session is resumed with its previous login");
            lost.logins.last().cloned()
        });
        let mut logins: Vec<_> = lost.logins.first().cloned().into_iter().chain(current).collect();
        logins.dedup();
        let logins = &logins;
        let turn = &AsyncMutex::new(());
        // The server that was lost comes last.
        let attempts = self.hosts_from(lost.host + 1).zip(0..).map(|(host, offset)| {
            Box::pin(async move {
                sleep(RESUME_STAGGER * offset).await;
                self.resume_at(host, &lost.socket, logins, turn).await
            })
        });
        select_all(attempts).await.0
    }

    /// Tries to resume a session at one server, again and again. Holds `turn` during each handshake.
    async fn resume_at(
        &self,
        host: usize,
        lost: &Socket,
        logins: &[String],
        turn: &AsyncMutex<()>,
    ) -> Option<Connection> {
        let (ticket, mut last_tried) = (&lost.ticket, lost.address);
        // With a long timeout, one handshake without a reply could otherwise use up the rest of the session.
        let step = self.latency.timeout().min(ticket.length / 2);
        let mut limit = step;
        loop {
            let serving = self.serving_address(host, last_tried);
            if let Ok(Some(address)) =
                timeout(self.latency.scale(step * ROUND_TRIPS), serving).await
            {
                last_tried = address;
                let _turn = turn.lock().await;
                match timeout(
                    self.latency.scale(limit),
                    self.connect(ticket, host, address, logins),
                )
                .await
                {
                    Ok(Ok(connection)) => return Some(connection),
                    Ok(Err(error @ (Error::SessionExpired | Error::AuthFailed))) => {
                        tracing::warn!(error = %classify(error), "a session cannot be resumed, its locks are lost");
                        return None;
                    }
                    Ok(Err(_)) => {}
                    // The server may only be slow, so its next handshake gets more time.
                    Err(_) => limit = (limit + step).min(step * ROUND_TRIPS),
                }
            }
            sleep(RECONNECT_BACKOFF.jittered(0)).await;
        }
    }

    /// Waits until an address of a host is worth a handshake. Returns `None` if the host has no address now.
    async fn serving_address(&self, host: usize, last_tried: SocketAddr) -> Option<SocketAddr> {
        let mut addresses = resolve(&self.hosts[host]).await.ok()?;
        // With a single server there is no choice to make, and asking would only cost two round trips.
        if let ([_], [address]) = (&self.hosts[..], &addresses[..]) {
            return Some(*address);
        }
        // Ask the address that has just failed after the others. If its server is cut off from the ensemble, it still
        // claims for a while to be serving, and would be chosen again.
        addresses.sort_by_key(|address| *address == last_tried);
        let asked = addresses.into_iter().zip(0..).map(|(address, offset)| {
            Box::pin(async move {
                sleep(RESUME_STAGGER * offset).await;
                while !may_be_serving(address).await {
                    sleep(RECONNECT_BACKOFF.jittered(0)).await;
                }
                address
            })
        });
        Some(select_all(asked).await.0)
    }

    async fn connect(
        &self,
        ticket: &Ticket,
        host: usize,
        address: SocketAddr,
        logins: &[String],
    ) -> Result<Connection, Error> {
        // With a single host, the other sessions usually have nowhere to go, so each keeps its own limit for a silence.
        let silence =
            if self.hosts.len() > 1 { Arc::clone(&self.silences[host]) } else { Arc::default() };
        let latency = self.latency.of_member(&self.hosts[host]);
        let socket = Socket::open(address, ticket, logins, &silence, &latency).await?;
        self.preferred.store(host, Ordering::Relaxed);
        latency.record_reached();
        let connection =
            Connection::new(socket, host, logins.to_vec(), Arc::clone(&self.tree), latency);
        *lock(&self.latest) =
            Some((Arc::clone(connection.progress()), connection.socket.stop.clone()));
        Ok(connection)
    }
}
