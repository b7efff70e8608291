//! Connects to one sentinel, and asks it for the master.

use std::collections::BTreeMap;
use std::io;

use contract::internal::timed_out;
use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, ConnectionInfo, ProtocolVersion, RedisError, Value, from_redis_value,
};
use transport::{Latency, Purpose, reply_timer};

use super::known::Master;
use crate::client::socket::{at_any_address, open_by_crate};
use crate::client::tls_mismatch;

/// What one sentinel reports about the service.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) master: Master,
    /// Whether an operator has ordered a failover of this master, and the sentinel does not report the new one yet.
    pub(super) is_being_replaced: bool,
    /// How many sentinels monitor the service, as far as this one knows. It counts itself.
    pub(super) sentinels: usize,
}

/// Queries a sentinel for the master of a service, if it knows the service.
///
/// During a failover, a sentinel reports the address of the new master as soon as it has raised the
/// epoch, so the two belong together.
pub(super) async fn query(
    mut connection: MultiplexedConnection,
    service: &str,
) -> Result<Option<Report>, RedisError> {
    let mut requests = redis::pipe();
    requests.cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(service);
    requests.cmd("SENTINEL").arg("MASTER").arg(service);
    let replies = connection.send_packed_commands(&requests, 0, 2).await?;
    let Ok([address, details]) = <[Value; 2]>::try_from(replies) else { return Ok(None) };
    let Some((host, port)) = from_redis_value::<Option<(String, u16)>>(address.extract_error()?)?
    else {
        return Ok(None);
    };
    let details: BTreeMap<String, String> = from_redis_value(details.extract_error()?)?;
    let epoch = details.get("config-epoch").and_then(|epoch| epoch.parse().ok()).unwrap_or(0);
    let has = |field: &str, word: &str| {
        details.get(field).is_some_and(|list| list.split(',').any(|each| each == word))
    };
    if details.get("name").is_some_and(|name| name != service) {
        return Ok(None);
    }
    // The sentinels of Redis 6.0 do not show `force_failover`. So a failover also counts as planned if its master is
    // not down.
    let is_planned = has("flags", "force_failover")
        || has("flags", "failover_in_progress") && !has("flags", "s_down");
    // The flags stay while the other replicas are reconfigured, which can take minutes. In that time, the details still
    // have the address of the old master, and the first reply has the new one.
    let is_being_replaced = is_planned && has("ip", &host) && has("port", &port.to_string());
    let others = details.get("num-other-sentinels").and_then(|count| count.parse::<usize>().ok());
    let sentinels = others.unwrap_or(0).saturating_add(1);
    Ok(Some(Report { master: Master { host, port, epoch }, is_being_replaced, sentinels }))
}

/// Connects to a sentinel. It has to speak RESP3, because `listen` sends commands on a subscribed connection.
///
/// Its name may have several addresses, which are tried side by side. `configure` returns the settings for one attempt,
/// and a value that belongs to it, such as the receiver of its push messages. Each attempt needs its own receiver, or
/// the disconnect of an abandoned attempt would be taken for that of the connection in use.
pub(super) async fn connect<T: Send + 'static>(
    sentinel: &ConnectionInfo,
    configure: impl Fn() -> (AsyncConnectionConfig, T) + Send + Sync + 'static,
    latency: &Latency,
) -> Result<(MultiplexedConnection, T), RedisError> {
    // Without the name of the client, the login is the only command, and its reply is reported even if the
    // sentinel closes the connection after it.
    let settings = sentinel.redis_settings().clone().set_skip_set_lib_name();
    let info = sentinel.clone().set_redis_settings(settings.set_protocol(ProtocolVersion::RESP3));
    let connecting = async move {
        let (info, configure) = (&info, &configure);
        let open = |address| async move {
            let (config, attached) = configure();
            let config = config.set_connection_timeout(None).set_response_timeout(None);
            Ok((open_by_crate(info, address, config).await?, attached))
        };
        at_any_address(info.addr(), open).await
    };
    tls_mismatch::explain(sentinel.addr(), latency.limits(), in_time(latency, connecting)).await
}

/// Awaits a reply for the limit of the sentinels. A timeout becomes an error that `RedisError::is_timeout` recognises.
pub(super) async fn in_time<T: Send + 'static>(
    latency: &Latency,
    reply: impl Future<Output = Result<T, RedisError>> + Send + 'static,
) -> Result<T, RedisError> {
    let measured = latency.clone();
    let mut reply = Box::pin(async move { reply_timer::measure(&measured, reply).await });
    if let Ok(reply) = reply_timer::timeout(latency.growing(Purpose::Reply), &mut reply).await {
        return reply;
    }
    latency.keep_measuring(reply);
    Err(io::Error::new(io::ErrorKind::TimedOut, timed_out("no reply")).into())
}
