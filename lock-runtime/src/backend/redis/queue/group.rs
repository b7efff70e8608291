//! Groups: holders that share a lock. `lua/group/members.lua` describes how they are kept.

use std::time::Duration;

use super::lua;
use super::word::Word;
use crate::backend::redis::client::connection::Connection;
use crate::backend::redis::client::script::{Call, Script, millis};
use crate::backend::redis::leases::{self, RenewReply};
use crate::backend::redis::{inspect, keys};
use crate::backend::remote::sender::Lane;
use crate::key::Key;
use crate::store::{Holder, Limit, Renewal, StoreError};

pub(super) static ACQUIRE: Script = Script::new(lua::GROUP_ACQUIRE);
pub(super) static RELEASE: Script = Script::new(lua::GROUP_RELEASE);
pub(super) static UNLOCK: Script = Script::new(lua::GROUP_UNLOCK);
static RENEW: Script = Script::new(lua::GROUP_RENEW);
static LIST: Script = Script::new(lua::GROUP_LIST);

/// How the word of a group begins: `GROUP` of `lua/word.lua`.
const PREFIX: &str = "w1000000000000-";

/// Returns a limit as an argument of the scripts.
pub(super) fn argument(limit: Limit) -> String {
    limit.permits().unwrap_or(u32::MAX).to_string()
}

/// Renews the leases of members with one request, and returns the result of each.
pub(super) async fn renew(
    connection: &Connection,
    leases: &[Renewal],
) -> Result<Vec<RenewReply>, StoreError> {
    let texts: Vec<_> = leases
        .iter()
        .map(|lease| {
            (&lease.key, keys::members(&lease.key), Word::of(lease.token), millis(lease.ttl))
        })
        .collect();
    let parts: Vec<_> = texts
        .iter()
        .map(|(key, members, word, ttl)| ([key.as_str(), members], [word.as_ref(), ttl.as_bytes()]))
        .collect();
    let calls: Vec<_> = parts.iter().map(|(keys, args)| Call { keys, args }).collect();
    leases::send(connection, &RENEW, &calls, 1, leases::patience(leases)).await
}

/// Returns the members of the group that holds a lock. Reads the word first, because a user of plain locks need not
/// have access to the key of the members.
pub(super) async fn members(connection: &Connection, key: &Key) -> Result<Vec<Holder>, StoreError> {
    if inspect::query(connection, key).await?.is_none_or(|(word, _)| !word.starts_with(PREFIX)) {
        return Ok(Vec::new());
    }
    let call = Call { keys: &[key.as_str(), &keys::members(key)], args: &[] };
    let members: Vec<(String, u64, u32)> =
        inspect::parse(LIST.call(connection, Lane::Other, call).await?.reply)?;
    let holder = |(token, left, limit)| {
        let limit = Limit::of(limit).unwrap_or(Limit::SHARED);
        Holder::new(token, Some(Duration::from_millis(left))).with_limit(limit)
    };
    Ok(members.into_iter().map(holder).collect())
}
