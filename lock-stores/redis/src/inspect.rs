//! Look-ups on one server: the holder of a lock, its waiters, and the lists of locks, records and connections.
//!
//! They run against production servers, where any key may belong to the application. So they write nothing, read only
//! the beginning of a key, and use `SCAN` in pages.

use std::time::Duration;

use contract::internal::StoreErrorExt as _;
use contract::{Key, StoreError};
use redis::{Cmd, FromRedisValue, Value, from_redis_value};
use transport::Lane;

use super::client::connection::Connection;
use super::client::error::{Cause, ErrorReply as _};
use super::client::script::{Call, Script};
use super::keys::{Keys, recorded_lock};

static CONTENT: Script = Script::new(include_str!("lua/content.lua"));

/// The index of the last byte of a key that is read. Any lock is shorter, but a key of the application may be huge.
const LAST: isize = 255;

/// The beginning of what a key holds, and how long until it expires, if it does.
pub(super) type Content = (String, Option<Duration>);

/// Returns the content of a lock's key on one server; `None` if there is no key.
pub(super) async fn query(
    connection: &Connection,
    key: &Key,
) -> Result<Option<Content>, StoreError> {
    let mut requests = redis::pipe();
    requests.getrange(key.as_str(), 0, LAST).pttl(key.as_str());
    let mut replies = connection.send(&requests).await?.into_iter();
    let mut next = || replies.next().unwrap_or_else(|| Err(StoreError::no_reply()));
    let (content, left): (Vec<u8>, i64) = match (next(), next()) {
        // `PTTL` says that there is no key. `GETRANGE` cannot tell that from an empty string.
        (_, Ok(Value::Int(-2))) => return Ok(None),
        (Ok(Value::BulkString(content)), Ok(Value::Int(left))) if !content.is_empty() => {
            (content, left)
        }
        (Err(error), _) if error.is(&Cause::WrongType) => {
            return Err(StoreError::refused(
                "the key holds something other than a lock (WRONGTYPE)",
            ));
        }
        (Err(error), _) | (_, Err(error)) if !error.is_rejection() => return Err(error),
        // `GETRANGE` is not permitted, or the lock was taken between the two commands. The script reads both in one
        // step, and needs only the permissions of a lock.
        _ => {
            let length = (LAST + 1).to_string();
            let call = Call { keys: &[key.as_str()], args: &[length.as_bytes()] };
            parse(CONTENT.call(connection, Lane::Other, call).await?.reply)?
        }
    };
    let expires_in = left.try_into().ok().map(Duration::from_millis);
    Ok((left != -2).then(|| (String::from_utf8_lossy(&content).into_owned(), expires_in)))
}

/// Returns the live members of a lock's queue, in order. It reads the last member first. If that fails `is_waiter`, the
/// key belongs to the application and may be huge, so it is not read further.
pub(super) async fn queue(
    connection: &Connection,
    keys: &Keys,
    is_waiter: fn(&str) -> bool,
) -> Result<Vec<String>, StoreError> {
    let from = async |first: isize| match listing(connection, Cmd::zrange(keys.queue(), first, -1))
        .await
    {
        Err(error) if error.is(&Cause::WrongType) => Ok(Vec::new()),
        members => parse(members?).map(texts),
    };
    if !from(-1).await?.iter().any(|last| is_waiter(last)) {
        return Ok(Vec::new());
    }
    let members = from(0).await?;
    match alive(connection, keys, &members).await {
        // A user or a proxy may lack these commands, and the hash may have moved to another node ahead of the queue.
        // A list with dead waiters is then better than none.
        Err(error) if error.is_rejection() || error.is_slot_moving() => Ok(members),
        alive => alive,
    }
}

/// Returns the members of a queue that have polled recently. Only a hand-over removes the others, so behind a lock that
/// is held for days, they stay for as long as any waiter polls. `queue/lua/queue.lua` describes the entries.
async fn alive(
    connection: &Connection,
    keys: &Keys,
    members: &[String],
) -> Result<Vec<String>, StoreError> {
    if members.is_empty() {
        return Ok(Vec::new());
    }
    // The time comes first, so that a slow reply makes no waiter look dead.
    let (seconds, micros): (u64, u64) = parse(connection.call(&redis::cmd("TIME")).await?)?;
    let now = seconds.saturating_mul(1_000).saturating_add(micros / 1_000);
    let request = redis::cmd("HMGET").arg(keys.waiting()).arg(members).take();
    let entries: Vec<Option<String>> = parse(listing(connection, request).await?)?;
    let alive_until = |entry: Option<String>| entry?.split(' ').next()?.parse::<u64>().ok();
    let are_alive =
        entries.into_iter().map(|entry| alive_until(entry).is_some_and(|until| until > now));
    Ok(members
        .iter()
        .zip(are_alive)
        .filter(|(_, is_alive)| *is_alive)
        .map(|(member, _)| member.clone())
        .collect())
}

/// Finds the connection with this name in `CLIENT LIST`, and returns what follows `prefix` in one of its fields. Any
/// failure gives `None`, because this is optional detail, and the Redis user may lack the permission.
pub(super) async fn client_field(
    connection: &Connection,
    name: &str,
    prefix: &str,
) -> Option<Box<str>> {
    let list = client_list(connection).await?;
    let name = format!("name={name}");
    let client = list.lines().find(|client| client.split(' ').any(|field| field == name))?;
    client.split(' ').find_map(|field| field.strip_prefix(prefix)).map(Into::into)
}

/// Returns the names of the connections to a master; `None` after any failure.
pub(super) async fn client_names(connection: &Connection) -> Option<Vec<String>> {
    let list = client_list(connection).await?;
    let values = |name| list.split([' ', '\n']).filter_map(move |field| field.strip_prefix(name));
    // The flag `M` marks the link to a master, so this server is a replica. Holders do not connect to it.
    let is_replica = values("flags=").any(|flags| flags.contains('M'));
    (!is_replica).then(|| values("name=").map(str::to_owned).collect())
}

async fn client_list(connection: &Connection) -> Option<String> {
    from_redis_value(listing(connection, redis::cmd("CLIENT").arg("LIST").take()).await.ok()?).ok()
}

/// How many keys a server looks at in one request.
const PAGE: usize = 1_000;

/// The result of a scan of one server.
#[derive(Debug, Default)]
pub(super) struct ScanResult {
    pub(super) locks: Vec<Key>,
    /// Keys of any kind, about which another node of the cluster has to be asked.
    pub(super) redirected: Vec<String>,
}

/// Returns the keys on one server that begin with `prefix` and hold a lock, as `is_lock` recognizes it by the
/// beginning of its content.
pub(super) async fn keys(
    connection: &Connection,
    prefix: &str,
    is_lock: fn(&str) -> bool,
) -> Result<ScanResult, StoreError> {
    let mut cursor = "0".to_owned();
    let mut found = ScanResult::default();
    let pattern = starting_with(prefix);
    loop {
        let names = scan(connection, &pattern, &mut cursor).await?;
        for (name, verdict) in locks_among(connection, names, is_lock).await? {
            match verdict {
                Ok(()) => found.locks.push(name.into()),
                Err(error)
                    if matches!(error.find_cause(), Some(Cause::Moved(_) | Cause::Ask(_))) =>
                {
                    found.redirected.push(name);
                }
                Err(error) => return Err(error),
            }
        }
        if cursor == "0" {
            return Ok(found);
        }
    }
}

/// Returns the locks that begin with `prefix` and have a record on one server, each with the record's time to live.
///
/// The time is `None` if `PTTL` has not returned one: the key has moved to another node, is forbidden for this user, or
/// has no expiry. The caller then reads that record as `once` does, which handles each of these cases.
pub(super) async fn records(
    connection: &Connection,
    prefix: &str,
) -> Result<Vec<(Key, Option<Duration>)>, StoreError> {
    let pattern = format!("lock-runtime:done:{{*}}:{}", starting_with(prefix));
    let mut cursor = "0".to_owned();
    let mut found = Vec::new();
    loop {
        let mut keys = Vec::new();
        let mut requests = redis::pipe();
        for name in scan(connection, &pattern, &mut cursor).await? {
            // The `*` for the hash tag may have matched a part of the lock's key as well.
            if let Some(key) = recorded_lock(&name).filter(|key| key.as_str().starts_with(prefix)) {
                keys.push(key);
                requests.pttl(name);
            }
        }
        let mut replies = connection.send(&requests).await?.into_iter();
        found.extend(keys.into_iter().map(|key| match replies.next() {
            Some(Ok(Value::Int(left @ 0..))) => {
                (key, Some(Duration::from_millis(left.unsigned_abs())))
            }
            _ => (key, None),
        }));
        if cursor == "0" {
            return Ok(found);
        }
    }
}

/// Returns the next page of the keys that match a pattern, and advances the cursor. It is "0" after the last page.
async fn scan(
    connection: &Connection,
    pattern: &str,
    cursor: &mut String,
) -> Result<Vec<String>, StoreError> {
    let mut scan = redis::cmd("SCAN");
    scan.arg(&*cursor).arg("MATCH").arg(pattern).arg("COUNT").arg(PAGE);
    let names;
    (*cursor, names) = parse(listing(connection, scan).await?)?;
    Ok(texts(names))
}

/// Whether one key holds a lock, as in [`keys`].
pub(super) async fn holds_lock(
    connection: &Connection,
    name: &str,
    is_lock: fn(&str) -> bool,
) -> Result<bool, StoreError> {
    let found = locks_among(connection, vec![name.to_owned()], is_lock).await?.pop();
    found.map_or(Ok(false), |(_, verdict)| verdict.map(|()| true))
}

/// Keys that may hold locks. An error means that the key could not be checked.
type Candidates = Vec<(String, Result<(), StoreError>)>;

/// Drops the keys that hold no lock. Expiry and type are checked before the content, because reading a key counts as a
/// use for eviction: a listing would otherwise make all keys of a cache look recently used.
async fn locks_among(
    connection: &Connection,
    names: Vec<String>,
    is_lock: fn(&str) -> bool,
) -> Result<Candidates, StoreError> {
    let mut keys = names.into_iter().map(|name| (name, Ok(()))).collect();
    narrow(connection, &mut keys, |key| Cmd::pttl(key), |left: i64| left >= 0).await?;
    narrow(connection, &mut keys, |key| Cmd::key_type(key), |kind: String| kind == "string")
        .await?;
    let is_lock = |content: Vec<u8>| std::str::from_utf8(&content).is_ok_and(is_lock);
    narrow(connection, &mut keys, |key| Cmd::getrange(key, 0, LAST), is_lock).await?;
    Ok(keys)
}

/// Sends a command for each key, and drops the keys whose replies do not pass.
async fn narrow<T: FromRedisValue>(
    connection: &Connection,
    keys: &mut Candidates,
    command: fn(&str) -> Cmd,
    passes: impl Fn(T) -> bool,
) -> Result<(), StoreError> {
    let mut requests = redis::pipe();
    for (key, _) in &*keys {
        requests.add_command(command(key));
    }
    let mut replies = connection.send(&requests).await?.into_iter();
    keys.retain_mut(|(_, verdict)| {
        match replies.next().unwrap_or_else(|| Err(StoreError::no_reply())).and_then(parse) {
            Ok(reply) => passes(reply),
            // No lock, or none that this user may see.
            Err(error) if error.is(&Cause::WrongType) || error.is(&Cause::ForbiddenKey) => false,
            Err(error) => {
                *verdict = Err(error);
                true
            }
        }
    });
    Ok(())
}

/// Sends a command whose reply may be long.
async fn listing(connection: &Connection, command: Cmd) -> Result<Value, StoreError> {
    Ok(connection.request(Lane::Listing, command).await?.reply)
}

pub(super) fn parse<T: FromRedisValue>(reply: Value) -> Result<T, StoreError> {
    from_redis_value(reply).map_err(|error| StoreError::unknown(error.to_string()))
}

/// Drops the names that are not UTF-8, which no key or token of a lock can be.
fn texts(all: Vec<Vec<u8>>) -> Vec<String> {
    all.into_iter().filter_map(|bytes| String::from_utf8(bytes).ok()).collect()
}

/// Returns the pattern for all keys that begin with `prefix`, in which the wildcards of `SCAN` are escaped.
fn starting_with(prefix: &str) -> String {
    let mut pattern = String::with_capacity(prefix.len() + 1);
    for c in prefix.chars() {
        if matches!(c, '*' | '?' | '[' | ']' | '\\') {
            pattern.push('\\');
        }
        pattern.push(c);
    }
    pattern + "*"
}
