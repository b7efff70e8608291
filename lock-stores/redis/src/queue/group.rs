//! Groups: the holders of a lock with `permits` or `shared`. `lua/group/members.lua` describes how they are stored.
//!
//! A member acquires and releases through the same code as a plain holder, only with the scripts named here. This file
//! has what differs: the renewal, and the look-up of the members.

use std::time::Duration;

use contract::{Holder, Key, Limit, Renewal, StoreError};
use transport::Lane;

use super::lua;
use super::value::LockValue;
use crate::client::connection::Connection;
use crate::client::script::{Call, Script, millis};
use crate::leases::{self, RenewReply};
use crate::{inspect, keys};

pub(super) static ACQUIRE: Script = Script::new(lua::GROUP_ACQUIRE);
pub(super) static RELEASE: Script = Script::new(lua::GROUP_RELEASE);
pub(super) static UNLOCK: Script = Script::new(lua::GROUP_UNLOCK);
static RENEW: Script = Script::new(lua::GROUP_RENEW);
static LIST: Script = Script::new(lua::GROUP_LIST);

/// How the value of a group begins. It has to equal `GROUP` in `lua/value.lua`.
const PREFIX: &str = "w1000000000000-";

/// Returns a limit as an argument of the scripts. `shared` becomes a number that no group reaches.
pub(super) fn argument(limit: Limit) -> String {
    limit.permits().unwrap_or(u32::MAX).to_string()
}

/// Renews the leases of members in one round trip, with one script each, and returns the result of each.
pub(super) async fn renew(
    connection: &Connection,
    leases: &[Renewal],
) -> Result<Vec<RenewReply>, StoreError> {
    let texts: Vec<_> = leases
        .iter()
        .map(|lease| {
            (&lease.key, keys::members(&lease.key), LockValue::of(lease.token), millis(lease.ttl))
        })
        .collect();
    let parts: Vec<_> = texts
        .iter()
        .map(|(key, members, value, ttl)| {
            ([key.as_str(), members], [value.as_ref(), ttl.as_bytes()])
        })
        .collect();
    let calls: Vec<_> = parts.iter().map(|(keys, args)| Call { keys, args }).collect();
    leases::send(connection, &RENEW, &calls, 1).await
}

/// Returns the members of the group that holds a lock. It reads the lock's value first, because a Redis user who has
/// only plain locks may lack the permission for the key of the members.
pub(super) async fn members(connection: &Connection, key: &Key) -> Result<Vec<Holder>, StoreError> {
    if inspect::query(connection, key).await?.is_none_or(|(value, _)| !value.starts_with(PREFIX)) {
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
