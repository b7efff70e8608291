//! [`Cluster`]: finds the node of a Redis Cluster that owns a key.
//!
//! The slot map is a cache, and may be out of date. Mostly that is harmless, because a node redirects a request for a
//! slot that it does not own. `MOVED` corrects that one slot. The whole map is refreshed if a slot has no owner, or if
//! a node is unreachable or cannot execute a request, since a replica may have taken over.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fmt, mem};

use contract::StoreError;
use contract::internal::{Backoff, StoreErrorExt as _, Throttle, Unfit, lock};
use futures_util::future::join_all;
use redis::{Cmd, ConnectionInfo, Value, from_redis_value};
use tokio::time::{sleep, sleep_until, timeout};
use transport::{Lane, Latency, Need, Purpose, current_runtime};

use super::slot::Slot;
use super::slot_map::SlotMap;
use crate::client::config::Config;
use crate::client::connection::Connection;
use crate::client::connector::Connector;
use crate::client::error::{Cause, unexpected, with_address};
use crate::client::{Pool, SingleFlight};
use crate::client::{checks, fan_out, url};

/// The delay after `TRYAGAIN`, which means that the slot is moving and the node lacks a key of the request. With
/// the router's 50 redirections, the move gets about a second to finish.
const TRY_AGAIN_DELAY: Duration = Duration::from_millis(20);
/// The shortest time between two refreshes of the slot map. While a node is down, every failed request asks for one.
const REFRESH_BACKOFF: Backoff = Backoff::constant(Duration::from_millis(100));
/// How often a caller that waits for a connection looks whether its slot has another owner.
const OWNER_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The nodes of a cluster, and the slot map.
pub(crate) struct Cluster {
    /// The nodes that the URL names. All nodes are reached with the settings of the first.
    seeds: Vec<ConnectionInfo>,
    config: Arc<Config>,
    /// Shared by all nodes, because a refresh of the slot map waits for several of them.
    pub(super) latency: Latency,
    map: Mutex<SlotMap>,
    refreshing: SingleFlight<()>,
    failed_refreshes: Throttle,
    /// Grows whenever a node may have received a slot. Fences contain the epoch of their node, which can change then,
    /// so this tells the protocol to read it again.
    version: AtomicUsize,
}

/// The owners of ranges of slots, as one node reports them: first slot, last slot, address.
type Ranges = Vec<(u16, u16, Arc<str>)>;

impl Cluster {
    pub(super) fn new(seeds: Vec<ConnectionInfo>, config: Arc<Config>) -> Arc<Self> {
        Arc::new(Self {
            seeds,
            latency: Latency::new("cluster", config.limits),
            config,
            map: Mutex::new(SlotMap::default()),
            refreshing: SingleFlight::default(),
            failed_refreshes: Throttle::default(),
            version: AtomicUsize::new(0),
        })
    }

    /// Returns a connection to the node that owns the slot of `key`, as far as is known. If the node cannot
    /// be reached, a replica may have taken over, which a new slot map shows.
    pub(super) async fn connection(
        self: &Arc<Self>,
        key: &str,
        need: Need,
    ) -> Result<Connection, StoreError> {
        let slot = Slot::of(key);
        let owner = || lock(&self.map).owner(slot).cloned();
        let known = if let Some(owner) = owner() {
            owner
        } else {
            self.refresh().await?;
            let number = slot.number();
            owner().ok_or_else(|| {
                StoreError::not_executed(format!("no node of the cluster owns slot {number}"))
            })?
        };
        let connection = tokio::select! {
            biased;
            connection = self.connection_to(&known, need) => connection,
            successor = self.successor(slot, &known) => self.connection_to(&successor, need).await,
        };
        if connection.is_err() {
            // The error may be that there is no runtime, in which case `timeout` would panic.
            current_runtime()?;
            // Only briefly, because the caller may have waited a whole timeout already.
            let _ = timeout(self.latency.limit(Purpose::PartOfRequest), self.refresh()).await;
            if let Some(successor) = owner().filter(|owner| *owner != known) {
                return self.connection_to(&successor, need).await;
            }
        }
        connection
    }

    /// Refreshes the slot map until another node owns the slot. A silent master refuses no connection, so its callers
    /// would otherwise sit out their timeout although its replica has taken over.
    async fn successor(self: &Arc<Self>, slot: Slot, owner: &Arc<str>) -> Arc<str> {
        loop {
            sleep(OWNER_CHECK_INTERVAL).await;
            let current = lock(&self.map).owner(slot).cloned();
            match current.filter(|current| current != owner) {
                Some(successor) => return successor,
                None => self.refresh_soon(),
            }
        }
    }

    /// Refreshes the slot map while a connection is suspect. The requests that wait there for a late reply would
    /// otherwise not learn that a replica has taken over. Runs on the manager's own thread, until it ends.
    pub(super) async fn follow(self: &Arc<Self>) {
        let has_suspect = || lock(&self.map).nodes.values().any(|pool| pool.has_suspect());
        loop {
            self.config.suspected.notified().await;
            // The connection of a runtime that no longer runs stays suspect for ever.
            let until = Instant::now() + self.latency.limit(Purpose::KeepConnection);
            while has_suspect() && Instant::now() < until {
                self.refresh_soon();
                sleep(OWNER_CHECK_INTERVAL).await;
            }
        }
    }

    /// Refreshes the slot map unless each node still serves one of its slots. A demoted master keeps its connections
    /// open, so without this request, the failover would show only at the next renewal.
    pub(super) async fn check_owners(self: &Arc<Self>) {
        let serves = |(owner, slot): (Arc<str>, Slot)| async move {
            // Any key of the slot gets the redirection. This one is covered by the documented permissions.
            let request = Cmd::exists(format!("lock-runtime:fence:{{{}}}", slot.tag()));
            self.node(&owner).connection().await?.request(Lane::Renewal, request).await
        };
        let owners = lock(&self.map).owners();
        let replies = join_all(owners.into_iter().map(serves)).await;
        if replies.into_iter().filter_map(Result::err).any(|error| !error.is_refused()) {
            let _ = self.refresh().await;
        }
    }

    async fn connection_to(
        self: &Arc<Self>,
        owner: &Arc<str>,
        need: Need,
    ) -> Result<Connection, StoreError> {
        let connection = self.node(owner).connection_for(need).await;
        connection.map_err(|error| {
            self.refresh_soon(); // a replica may have taken over
            with_address(error, owner)
        })
    }

    /// Returns the connection for another try of a request about `key`, if the error on
    /// `connection` redirects it.
    pub(super) async fn redirected(
        self: &Arc<Self>,
        key: &str,
        connection: &Connection,
        error: &StoreError,
    ) -> Result<Option<Connection>, StoreError> {
        match error.find_cause() {
            Some(Cause::Moved(address)) => {
                let address = complete(address, connection.address());
                lock(&self.map).set_owner(Slot::of(key), Arc::clone(&address));
                self.new_owner(connection, &address).connection().await.map(Some)
            }
            // The slot is still being moved, and its other keys may be on the old node. So the map stays as it is.
            Some(Cause::Ask(address)) => {
                let address = complete(address, connection.address());
                Ok(Some(self.new_owner(connection, &address).connection().await?.asking()))
            }
            Some(Cause::TryAgain) => {
                sleep(TRY_AGAIN_DELAY).await;
                self.connection(key, Need::Ordinary).await.map(Some)
            }
            _ if matches!(error, StoreError::NotExecuted(_))
                || error.find_cause::<Unfit>().is_some() =>
            {
                // The node may no longer own the slot. One that is refused gets no request that it could redirect.
                self.refresh_soon();
                Ok(None)
            }
            _ => Ok(None),
        }
    }

    /// Identifies the owner of the slot of `key`.
    pub(super) fn shard(&self, key: &str) -> u64 {
        let map = lock(&self.map);
        let owner = map.owner(Slot::of(key));
        owner.and_then(|owner| map.nodes.keys().position(|address| address == owner)).unwrap_or(0)
            as u64
    }

    /// Changes whenever a node may have received a slot.
    pub(super) fn version(&self) -> usize {
        self.version.load(Ordering::Acquire)
    }

    /// Returns a connection to each node that owns slots, or an error in its place. Slots without an owner are an
    /// error as well.
    pub(super) async fn connections(self: &Arc<Self>) -> Vec<Result<Connection, StoreError>> {
        if lock(&self.map).gap().is_some()
            && let Err(error) = self.refresh().await
        {
            return vec![Err(error)];
        }
        let (gap, owners) = {
            let map = lock(&self.map);
            (map.gap(), map.owners())
        };
        let gap = gap.map(|(first, last)| {
            let slots = if first == last {
                format!("slot {first}")
            } else {
                format!("the slots {first} to {last}")
            };
            Err(StoreError::not_executed(format!("no node of the cluster owns {slots}")))
        });
        let connections =
            join_all(owners.keys().map(|owner| self.connection_to(owner, Need::Ordinary))).await;
        gap.into_iter().chain(connections).collect()
    }

    /// Returns the pool of the node at an address, which is created on first use.
    fn node(&self, address: &Arc<str>) -> Arc<Pool> {
        let new = || {
            let (host, port) = split(address).unwrap_or((address, 6_379));
            let info = url::at(&self.seeds[0], host, port);
            let latency = self.latency.of_shard(address);
            Arc::new(Pool::new(Connector::new(info, Arc::clone(&self.config), latency)))
        };
        let mut map = lock(&self.map);
        let pool = Arc::clone(map.nodes.entry(Arc::clone(address)).or_insert_with(new));
        if map.is_closed {
            pool.close();
        }
        pool
    }

    /// Closes the connections to all nodes for good.
    pub(super) fn close(&self) {
        let mut map = lock(&self.map);
        map.is_closed = true;
        map.ranges.clear();
        map.nodes.values().for_each(|pool| pool.close());
    }

    /// Like [`node`](Self::node), for a node that may have just received a slot from that of the `old` connection.
    fn new_owner(&self, old: &Connection, address: &Arc<str>) -> Arc<Pool> {
        self.config.approvals.note_successor(old.address(), address);
        self.version.fetch_add(1, Ordering::AcqRel);
        self.node(address)
    }

    /// Refreshes the slot map in the background.
    fn refresh_soon(self: &Arc<Self>) {
        let this = Arc::clone(self);
        self.refreshing
            .start(self.latency.growing(Purpose::RoundTrips(3)), || this.refresh_after_backoff());
    }

    /// Waits for a refresh of the slot map.
    pub(super) async fn refresh(self: &Arc<Self>) -> Result<(), StoreError> {
        let this = Arc::clone(self);
        self.refreshing
            .run(self.latency.growing(Purpose::RoundTrips(3)), || this.refresh_after_backoff())
            .await
    }

    /// Rebuilds the slot map, as soon as the last refresh is long enough ago.
    async fn refresh_after_backoff(self: Arc<Self>) -> Result<(), StoreError> {
        let last = lock(&self.map).refreshed;
        if let Some(last) = last {
            sleep_until((last + REFRESH_BACKOFF.jittered(0)).into()).await;
        }
        let known: Vec<_> = {
            let mut map = lock(&self.map);
            map.refreshed = Some(Instant::now());
            map.nodes.keys().cloned().collect()
        };
        let refreshed = self.query_nodes(known).await;
        if refreshed.is_ok() {
            return refreshed;
        }
        // The seeds come last, because the address of a seed may be another name of a known node.
        let seeds = self.seeds.iter().map(|seed| seed.addr().to_string().into()).collect();
        let refreshed = self.query_nodes(seeds).await;
        // Most refreshes have no caller that would get this error. The first one always has.
        if let Err(error) = &refreshed
            && !lock(&self.map).ranges.is_empty()
            && self.failed_refreshes.allows()
        {
            tracing::warn!(%error, "the slot map of the cluster cannot be refreshed");
        }
        refreshed
    }

    /// Rebuilds the slot map from the replies of these nodes. It waits for a majority: a single node may have missed a
    /// failover, and waiting for all would let one dead node delay every refresh.
    async fn query_nodes(&self, addresses: Vec<Arc<str>>) -> Result<(), StoreError> {
        let queries =
            addresses.iter().map(|address| query(Arc::clone(address), self.node(address)));
        let (replies, errors) = fan_out::collect(queries, addresses.len() / 2 + 1).await;
        // A node that is cut off from the others knows an older epoch.
        let Some((_, ranges)) = replies.into_iter().max_by_key(|(epoch, _)| *epoch) else {
            let no_reply = || StoreError::not_executed("no node of the cluster replies");
            // A refusal comes first. A node that is down fails sooner, and would make a wrong password look like an
            // outage.
            let error = errors.into_iter().min_by_key(|error| !error.is_refused());
            return Err(error.unwrap_or_else(no_reply));
        };
        let in_use = |address: &Arc<str>| ranges.iter().any(|(_, _, owner)| owner == address);
        let mut map = lock(&self.map);
        for (first, _, new) in &ranges {
            if let Some(old) = map.owner(Slot::numbered(*first)).filter(|old| *old != new) {
                self.config.approvals.note_successor(old, new);
            }
        }
        // Drops the connections to nodes that own nothing, or every later refresh would still query them.
        let unused: BTreeMap<_, _>;
        (map.nodes, unused) =
            mem::take(&mut map.nodes).into_iter().partition(|(address, _)| in_use(address));
        map.ranges =
            ranges.into_iter().map(|(first, last, owner)| (first, (last, owner))).collect();
        self.version.fetch_add(1, Ordering::AcqRel);
        drop(map);
        for pool in unused.values() {
            pool.abandon();
        }
        Ok(())
    }
}

/// Omits the settings, which include the password.
impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("map", &self.map).finish_non_exhaustive()
    }
}

/// Queries a node for the epoch of the cluster and the owners of its slots. A node that knows that
/// it is cut off counts as epoch 0.
async fn query(address: Arc<str>, node: Arc<Pool>) -> Result<(u64, Ranges), StoreError> {
    let queried = async {
        let connection = node.connection().await?;
        let mut requests = redis::pipe();
        requests.cmd("CLUSTER").arg("INFO").cmd("CLUSTER").arg("SLOTS");
        let Ok([info, slots]) = <[_; 2]>::try_from(connection.send(&requests).await?) else {
            return Err(unexpected(&Value::Nil));
        };
        let info = info?;
        let is_ok = checks::info_field(&info, "cluster_state") == Some("ok");
        let epoch = checks::info_field(&info, "cluster_current_epoch");
        let epoch = epoch.and_then(|epoch| epoch.parse().ok()).filter(|_| is_ok).unwrap_or(0);
        let ranges: Vec<Vec<Value>> =
            from_redis_value(slots?).map_err(|error| StoreError::unknown(error.to_string()))?;
        Ok((epoch, ranges.into_iter().filter_map(|range| self::range(range, &address)).collect()))
    };
    queried.await.map_err(|error: StoreError| with_address(error, &address))
}

/// The first slot, the last slot and their owner, from the reply of the node `from` to
/// `CLUSTER SLOTS`.
fn range(parts: Vec<Value>, from: &str) -> Option<(u16, u16, Arc<str>)> {
    let mut parts = parts.into_iter();
    let first = from_redis_value(parts.next()?).ok()?;
    let last = from_redis_value(parts.next()?).ok()?;
    let mut owner = from_redis_value::<Vec<Value>>(parts.next()?).ok()?.into_iter();
    let host: Option<String> = from_redis_value(owner.next()?).ok()?;
    let port: u16 = from_redis_value(owner.next()?).ok()?;
    let host = host.unwrap_or_default();
    if port == 0 {
        return None; // the address of the owner is unknown
    }
    Some((first, last, complete(&format!("{host}:{port}"), from)))
}

/// Completes an address such as `:7001`, by which a node means "on the host on which you reached me".
fn complete(address: &str, from: &str) -> Arc<str> {
    match (split(address), split(from)) {
        (Some(("", port)), Some((host, _))) => format!("{host}:{port}").into(),
        _ => address.into(),
    }
}

/// Returns host and port. Redis writes an IPv6 host without brackets, and other servers may write them.
fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']), port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completes_addresses_without_a_host() {
        assert_eq!(&*complete(":7001", "10.0.0.1:7000"), "10.0.0.1:7001");
        assert_eq!(&*complete("b:7001", "10.0.0.1:7000"), "b:7001");
        assert_eq!(&*complete("::1:7001", "10.0.0.1:7000"), "::1:7001");
        assert_eq!(&*complete(":7001", "::1:7000"), "::1:7001");
        assert_eq!(["::1:7000", "[::1]:7000"].map(split), [Some(("::1", 7_000)); 2]);
    }
}
