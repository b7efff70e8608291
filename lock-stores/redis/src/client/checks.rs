//! Checks whether a server can keep locks. `connect` calls [`verify`], so that a wrong setup stops a service at its
//! start. Each request for a lock calls [`require_approval`], for the servers that `connect` has not seen: those of a
//! lazy manager, promoted replicas, and new nodes. No other request waits for the checks, so that a refused server can
//! still renew and release the locks that it has.
//!
//! Users with few permissions and proxies refuse some of these commands, and work well nevertheless. So a check that
//! cannot be made is skipped, except that of eviction: a server that evicts gives no other sign of it. The same goes
//! for the append-only file, which only `once` needs.
//!
//! **A failover does not stop a service that has been working.** Replicas copy neither users nor settings, so an operator
//! may have granted `+info` or set `appendonly yes` only on the old master. A server that replaces one that has passed is
//! therefore accepted without those two, with an error in the log. Harm would take a further accident, while a refusal is
//! a certain outage.

use std::sync::atomic::Ordering;

use contract::StoreError;
use contract::internal::{ForbiddenCommand, StoreErrorExt as _, Unfit, events};
use redis::Value;
use transport::Purpose;

use super::connection::Connection;
use super::error::{Cause, ErrorReply as _, Reply, SEE_PERMISSIONS, unexpected};
use super::eval::{CHECK, check_args, refused_commands};
use super::script::Call;

/// The commands without which not even a plain lock can be taken, renewed and released.
const ESSENTIAL: [&str; 4] = ["SET", "GET", "DEL", "PEXPIRE"];

/// Why `once` is refused. A replica is no help, because it copies a master that has restarted without its data.
const NO_FILE: &str = "the server shows no append-only file, so after a crash, `once` would repeat finished work, and a \
    replica is not enough; set `appendonly yes` on every server, or, if your provider has its own durability or you \
    accept the risk, write `.allow_no_persistence(true)`, or `?allow_no_persistence=true` in the URL";

/// The keys of a script that runs at the start. Like the keys of a lock, they share a slot, and a user with
/// the documented permissions may use them. A proxy needs keys to find a server.
pub(crate) const KEYS: [&str; 3] = [
    "lock-runtime:fence:{start}",
    "lock-runtime:fence:{start}:queue",
    "lock-runtime:fence:{start}:waiting",
];

/// The role that a server plays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// It keeps all keys.
    Standalone,
    /// It keeps the keys of its slots.
    ClusterNode,
    /// It is one of the independent servers of Redlock.
    Voter,
}

/// Checks a server, and that it has the required replicas.
pub(crate) async fn verify(
    connection: &Connection,
    store: &str,
    role: Role,
) -> Result<(), StoreError> {
    let (approved, acknowledgement) =
        tokio::join!(approve(connection, store, role), connection.acknowledged(None));
    approved.and(acknowledgement.check_at_start())
}

/// Fails unless the server has passed the checks, now or earlier.
///
/// The replicas are not counted here, because each grant waits for them anyway. A master that has just been promoted
/// lacks them for a moment, which is an outage and no reason to refuse it.
pub(crate) async fn require_approval(
    connection: &Connection,
    store: &str,
    role: Role,
) -> Result<(), StoreError> {
    let approval = &connection.state().approval;
    if approval.passed.for_locks.load(Ordering::Relaxed) {
        return Ok(());
    }
    let check = || {
        let (connection, store) = (connection.clone(), store.to_owned());
        async move { approve(&connection, &store, role).await }
    };
    let limit = connection.latency().growing(Purpose::SetUp);
    // Boxed, because this would be part of the future of every lock.
    let approved = Box::pin(approval.checking.run(limit, check)).await;
    match approved {
        Err(error) if error.is_refused() => {
            // After a failover, the same host name leads to another server, but this connection stays open.
            connection.ask_for_replacement();
            Err(error.with_cause(Unfit))
        }
        approved => approved,
    }
}

/// Approves a server that replies, is a Redis server, accepts writes, permits the commands of a lock and evicts no keys.
/// Warns of commands that only some locks would miss.
async fn approve(connection: &Connection, store: &str, role: Role) -> Result<(), StoreError> {
    let mut requests = redis::pipe();
    // The script is sent in both forms, because permissions and proxies may allow only one of `EVAL` and `EVALSHA`.
    let call = Call { keys: &KEYS, args: check_args(connection) };
    requests
        .cmd("PING")
        .add_command(CHECK.in_full(call))
        .add_command(CHECK.by_hash(call))
        .cmd("INFO");
    let replies = connection.send(&requests).await?;
    let Ok([pong, in_full, by_hash, info]) = <[_; 4]>::try_from(replies) else {
        return Err(unexpected(&Value::Nil));
    };
    match pong? {
        Value::SimpleString(pong) if pong == "PONG" => {}
        other => return Err(unexpected(&other)),
    }
    let refused = in_full.as_ref().map(refused_commands).unwrap_or_default();
    let check = |script: Reply| match script {
        // The user may be limited to the keys of some locks.
        Err(error) if error.is(&Cause::ForbiddenKey) => Ok(()),
        // `EVALSHA` is allowed. The script is missing if the `EVAL` before it was refused, or went to another server.
        Err(error) if error.is(&Cause::NoScript) => Ok(()),
        // Every node is checked with the same keys, so all but one reply with a redirection.
        Err(error) if role == Role::ClusterNode && !error.is_refused() => Ok(()),
        script => script.map(drop),
    };
    // Without permission for `INFO`, all of its fields count as missing.
    let info = info.unwrap_or(Value::Nil);
    // First, because a wrong role also fails the script, and these errors explain it better.
    check_role(&info, role)?;
    check(in_full).and(check(by_hash))?;
    let state = connection.state();
    if role == Role::Standalone {
        state.config.approvals.note_master(connection.address());
    }
    check_eviction(&info, connection, store)?;
    check_commands(&refused, store, role)?;
    // Redlock outlasts a crash and a failover, and has no `once`.
    if role != Role::Voter {
        log_risks(&info, connection, store);
        if !approve_for_once(&info, connection, store)
            && state.config.no_persistence_warning.allows()
        {
            let server = connection.address();
            tracing::warn!(name: events::NO_PERSISTENCE, store, server, "calls with `once` will be refused: {NO_FILE}");
        }
    }
    state.approval.passed.for_locks.store(true, Ordering::Relaxed);
    Ok(())
}

fn check_role(info: &Value, role: Role) -> Result<(), StoreError> {
    let field = |name| info_field(info, name);
    // Envoy reports `cluster_enabled:1` although clients use it as one server. Unlike a node, it has no process id.
    let is_node = field("cluster_enabled") == Some("1") && field("process_id").is_some();
    if is_node && role != Role::ClusterNode {
        return Err(StoreError::refused("this server is a cluster node; use redis-cluster://"));
    }
    if field("role") == Some("slave") && role != Role::ClusterNode {
        let what =
            "this server is a replica, which accepts no writes; use the address of its master";
        return Err(StoreError::refused(what));
    }
    Ok(())
}

/// Fails if the server deletes keys when it is full. Locks and records expire, so every such policy applies to them.
fn check_eviction(info: &Value, connection: &Connection, store: &str) -> Result<(), StoreError> {
    let problem = match info_field(info, "maxmemory_policy") {
        _ if connection.state().config.choices.allows_eviction() => return Ok(()),
        // Kvrocks has no policy, because it keeps its data on disk, and refuses writes when that is full.
        None if info_field(info, "kvrocks_version").is_some() => return Ok(()),
        None if connection.state().approval.inherited.for_locks.load(Ordering::Relaxed) => {
            tracing::error!(
                store,
                server = connection.address(),
                "the new master does not show whether it evicts keys; this instance goes on, but new ones will be \
                 refused until you grant `+info` on every server"
            );
            return Ok(());
        }
        None => "the server does not show whether it evicts locks and records, which would repeat finished work; \
                 grant `+info` to this user"
            .to_owned(),
        Some(policy) if policy == "noeviction" || info_field(info, "maxmemory") == Some("0") => {
            return Ok(());
        }
        Some(policy) => format!(
            "with `maxmemory-policy {policy}`, the server may evict locks and records, which would repeat finished \
             work; set `maxmemory-policy noeviction`"
        ),
    };
    let what = format!(
        "{problem}, or accept that risk with `.allow_eviction(true)`, or with `?allow_eviction=true` in the URL"
    );
    Err(StoreError::refused(what).with_cause(Unfit))
}

/// Whether the server shows that its latest data would survive a crash. Kvrocks keeps all of its data on disk.
fn is_durable(info: &Value) -> bool {
    info_field(info, "aof_enabled") == Some("1") || info_field(info, "kvrocks_version").is_some()
}

/// Returns whether the server may keep the records of `once`, and remembers it if so.
fn approve_for_once(info: &Value, connection: &Connection, store: &str) -> bool {
    let state = connection.state();
    if !is_durable(info) && !state.config.choices.allows_no_persistence() {
        if !state.approval.inherited.for_once.load(Ordering::Relaxed) {
            return false;
        }
        tracing::error!(
            store,
            server = connection.address(),
            "the new master shows no append-only file; this instance goes on, but `once` will be refused on new ones \
             until you set `appendonly yes` on every server"
        );
    }
    state.approval.passed.for_once.store(true, Ordering::Relaxed);
    true
}

/// Fails if a crash of the server would lose the records of `once`, unless the application accepts that.
pub(crate) async fn check_persistence(
    connection: &Connection,
    store: &str,
) -> Result<(), StoreError> {
    if connection.state().approval.passed.for_once.load(Ordering::Relaxed) {
        return Ok(());
    }
    // Asked again, because an operator may have mended the server. If `INFO` is forbidden, its fields count as missing.
    let info = connection.send(redis::pipe().cmd("INFO")).await?.pop().and_then(Result::ok);
    if approve_for_once(&info.unwrap_or(Value::Nil), connection, store) {
        return Ok(());
    }
    Err(StoreError::refused(NO_FILE).with_cause(Unfit))
}

/// Logs what a crash or a failover would lose, for `lockctl check`.
fn log_risks(info: &Value, connection: &Connection, store: &str) {
    if !is_durable(info) {
        tracing::debug!(name: events::NO_APPEND_ONLY_FILE, store, "the server shows no append-only file");
    }
    let replicas = info_field(info, "connected_slaves").and_then(|count| count.parse().ok());
    if replicas > Some(connection.replication().replicas) {
        tracing::debug!(name: events::UNAWAITED_REPLICAS, store, "grants do not wait for all replicas");
    }
}

/// Fails if scripts may not run a command that every lock needs, and warns of any other.
fn check_commands(refused: &[String], store: &str, role: Role) -> Result<(), StoreError> {
    // Redlock draws its fences from the clock.
    let is_essential =
        |command: &str| ESSENTIAL.contains(&command) || role == Role::Voter && command == "TIME";
    if let Some(command) = refused.iter().find(|command| is_essential(command)) {
        let command = command.to_ascii_lowercase();
        let what = format!(
            "NOPERM this user has no permissions to run the '{command}' command; {SEE_PERMISSIONS}"
        );
        return Err(StoreError::refused(what).with_cause(ForbiddenCommand));
    }
    if !refused.is_empty() {
        tracing::warn!(
            name: events::PARTLY_FORBIDDEN,
            store,
            commands = refused.join(", "),
            "scripts may not run some commands, so calls that need them will fail, such as those with \
             `wait`, a fence, `permits` or `shared`; {SEE_PERMISSIONS}"
        );
    }
    Ok(())
}

/// Checks that the server that the sentinels reported is a master; during a failover, it may still be a replica.
/// Without permission for `INFO`, the first write shows it by a `READONLY`.
pub(super) async fn require_master(connection: &Connection) -> Result<(), StoreError> {
    let request = redis::cmd("INFO").arg("replication").take();
    match connection.call(&request).await {
        Ok(info) if info_field(&info, "role").is_some_and(|role| role != "master") => {
            let address = connection.address();
            Err(StoreError::not_executed(format!("{address} is not a master yet")))
        }
        Err(error) if !connection.is_healthy() => {
            Err(StoreError::not_executed(error.to_string()).timeout_if(error.is_timeout()))
        }
        _ => Ok(()),
    }
}

/// Returns a field of a reply to `INFO` or `CLUSTER INFO`.
pub(crate) fn info_field<'a>(info: &'a Value, name: &str) -> Option<&'a str> {
    let text = match info {
        Value::BulkString(text) => std::str::from_utf8(text).ok()?,
        Value::VerbatimString { text, .. } => text,
        _ => return None,
    };
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    /// Returns the commands that the scripts below a folder call.
    fn commands(folder: &Path) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                found.extend(commands(&path));
            } else if path.extension().is_some_and(|extension| extension == "lua") {
                let script = fs::read_to_string(path).unwrap();
                let calls = script.split("call('").skip(1);
                found.extend(calls.map(|call| call.split('\'').next().unwrap().to_owned()));
            }
        }
        found
    }

    #[test]
    fn checks_each_command_of_the_scripts() {
        let checks = concat!(include_str!("lua/check.lua"), include_str!("lua/trial.lua"));
        let mut used = commands(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
        assert!(used.contains("ZPOPMIN"));
        used.retain(|command| !checks.contains(&format!("'{command}'")));
        assert_eq!(used, BTreeSet::new());
    }
}
