//! Checks whether a server can keep locks, so that a wrong setup fails at `connect` and not at the first lock.
//!
//! Users with few permissions and proxies refuse some of these commands, and work well nevertheless. So a check that
//! cannot be made is skipped.

use contract::StoreError;
use contract::internal::{ForbiddenCommand, StoreErrorExt as _, events};
use redis::Value;

use super::connection::Connection;
use super::error::{Cause, ErrorReply as _, Reply, SEE_PERMISSIONS, unexpected};
use super::eval::{CHECK, check_args, refused_commands};
use super::script::Call;

/// The commands without which not even a plain lock can be taken, renewed and released.
const ESSENTIAL: [&str; 4] = ["SET", "GET", "DEL", "PEXPIRE"];

/// The keys of a script that runs at the start. Like the keys of a lock, they share a slot, and a user with
/// the documented permissions may use them. A proxy needs keys to find a server.
pub(super) const KEYS: [&str; 3] = [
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

/// Checks that a server replies, is a Redis server, accepts writes, permits the commands of a lock and has
/// the required replicas. Warns of settings that let it evict keys, and of commands that only some locks would miss.
pub(crate) async fn verify(
    connection: &Connection,
    store: &str,
    role: Role,
) -> Result<(), StoreError> {
    let mut requests = redis::pipe();
    // The script is sent in both forms, because permissions and proxies may allow only one of `EVAL` and `EVALSHA`.
    let call = Call { keys: &KEYS, args: check_args(connection) };
    requests
        .cmd("PING")
        .add_command(CHECK.in_full(call))
        .add_command(CHECK.by_hash(call))
        .cmd("INFO");
    let (replies, acknowledgement) =
        tokio::join!(connection.send(&requests), connection.acknowledged(None));
    let replies = replies?;
    acknowledgement.check_at_start()?;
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
    let script =
        check(in_full).and(check(by_hash)).and_then(|()| check_commands(&refused, store, role));
    if info.as_ref().ok().and_then(|info| info_field(info, "maxmemory_policy")).is_none() {
        tracing::debug!(name: events::EVICTION_UNKNOWN, store, "whether the server may evict locks is unknown");
    }
    // Without permission for `INFO`, the remaining checks are skipped.
    let Ok(info) = info else { return script };
    let field = |name| info_field(&info, name);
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
    // Only now, because a wrong role also fails the script, and the errors above explain it better.
    script?;
    let policy = field("maxmemory_policy").filter(|policy| *policy != "noeviction");
    if let Some(policy) = policy
        && field("maxmemory") != Some("0")
    {
        tracing::warn!(
            name: events::SETUP,
            store,
            policy,
            "the server may evict locks, and records of `once`, when its memory is full; \
             set `maxmemory-policy noeviction`"
        );
    }
    Ok(())
}

/// Fails if scripts may not run a command that every lock needs, and warns of any other.
fn check_commands(refused: &[String], store: &str, role: Role) -> Result<(), StoreError> {
    // Redlock draws its fences from the clock, and so does every vote of a process of 0.1.2 that shares the user.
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
