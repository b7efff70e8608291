//! Chooses the store by the scheme of a URL. No other file of this crate opens a backend. Which options of the builder
//! each one reads is listed in `Options::warn_about_ignored`, in the contract.
//!
//! The table lists every scheme in every build, so that the error for a store that was not compiled can name the
//! missing feature.

use std::sync::Arc;
use std::time::Duration;

use contract::Store;
use contract::internal::{Options, is_paused};

use crate::store::memory::MemoryStore;

/// Opens the store of a URL, without connecting.
type Open = fn(&str, &Options) -> Result<Arc<dyn Store>, String>;

/// One kind of URL.
struct Scheme {
    name: &'static str,
    /// The Cargo feature of its store. Empty for `memory://`, which is always there.
    feature: &'static str,
    /// For a URL with TLS in a build without it: the feature to turn on.
    missing_tls: Option<&'static str>,
    /// `None` without the feature of its store.
    open: Option<Open>,
}

impl Scheme {
    /// Returns the kind of server, by which [`Options::warn_about_ignored`] decides which options apply. etcd counts as
    /// two kinds, because only `etcds` reads certificates.
    fn family(&self) -> &'static str {
        match self.feature {
            "" | "etcd" => self.name,
            feature => feature,
        }
    }
}

/// Describes a kind of URL. Without its feature, the path to its store is not compiled. A URL with TLS
/// also names the feature for that.
macro_rules! scheme {
    ($name:literal, $feature:literal, $open:path $(, $tls:literal)?) => {
        Scheme {
            name: $name,
            feature: $feature,
            missing_tls: match () {
                $(() if !cfg!(any(feature = $tls, feature = "tls-no-provider")) => Some($tls),)?
                () => None,
            },
            #[cfg(feature = $feature)]
            open: Some($open),
            #[cfg(not(feature = $feature))]
            open: None,
        }
    };
}

/// All stores: a new one needs a line here, and a mention in the help text of [`open`].
const SCHEMES: &[Scheme] = &[
    Scheme { name: "memory", feature: "", missing_tls: None, open: Some(memory) },
    scheme!("etcd", "etcd", lock_runtime_etcd::open),
    scheme!("etcds", "etcd", lock_runtime_etcd::open, "etcd-tls"),
    scheme!("postgres", "postgres", lock_runtime_postgres::open),
    scheme!("postgresql", "postgres", lock_runtime_postgres::open),
    scheme!("redis", "redis", lock_runtime_redis::open_server),
    scheme!("rediss", "redis", lock_runtime_redis::open_server, "tls"),
    scheme!("redis+unix", "redis", lock_runtime_redis::open_server),
    scheme!("unix", "redis", lock_runtime_redis::open_server),
    scheme!("valkey", "redis", lock_runtime_redis::open_server),
    scheme!("valkeys", "redis", lock_runtime_redis::open_server, "tls"),
    scheme!("valkey+unix", "redis", lock_runtime_redis::open_server),
    scheme!("redis-sentinel", "redis", lock_runtime_redis::open_sentinel),
    scheme!("rediss-sentinel", "redis", lock_runtime_redis::open_sentinel, "tls"),
    scheme!("redis-cluster", "redis", lock_runtime_redis::open_cluster),
    scheme!("rediss-cluster", "redis", lock_runtime_redis::open_cluster, "tls"),
    scheme!("redlock", "redis", lock_runtime_redis::open_redlock),
    scheme!("redlocks", "redis", lock_runtime_redis::open_redlock, "tls"),
    scheme!("zookeeper", "zookeeper", lock_runtime_zookeeper::open),
];

/// Opens the store of a URL, without connecting. `options` gets the choices of the URL, and its `connect_timeout` if it has
/// none.
///
/// # Errors
///
/// Explains an invalid URL. The message quotes only the scheme, because the rest may be a password.
pub(crate) fn open(url: &str, options: &mut Options) -> Result<Arc<dyn Store>, String> {
    let url = options.choices.take_from(url)?;
    // That is often the service's URL with another host, and so has the same choices.
    if let Some(url) = &mut options.notifications {
        *url = options.choices.take_from(url)?;
    }
    let (name, rest) = url.split_once(':').unwrap_or_default();
    let name = name.to_ascii_lowercase();
    // The error for an unknown scheme quotes it. This check keeps `user:password@host` and the like out of there.
    let is_scheme = name.chars().all(|c| c.is_ascii_lowercase() || matches!(c, '+' | '-'));
    let has_host = rest.starts_with("//") || name == "memory";
    if name.is_empty() || !is_scheme || !has_host {
        return Err(explain_missing_scheme(&url).to_owned());
    }
    let Some(scheme) = SCHEMES.iter().find(|scheme| scheme.name == name) else {
        let help = "use redis://, redis-sentinel://, redis-cluster://, redlock://, etcd:// (with TLS: \
                    rediss://, rediss-sentinel://, rediss-cluster://, redlocks://, etcds://), \
                    redis+unix://, postgres://, zookeeper:// or memory://";
        return Err(format!("unknown URL scheme {name}://; {help}"));
    };
    let (Some(open), None) = (scheme.open, scheme.missing_tls) else {
        let feature = scheme.missing_tls.unwrap_or(scheme.feature);
        return Err(format!("{name}:// needs the feature `{feature}` of lock-runtime"));
    };
    // A paused clock jumps to the next timer whenever the runtime is idle, as it is while it waits for a server.
    if !scheme.feature.is_empty() && is_paused() {
        return Err(format!(
            "{name}:// does not work while Tokio's clock is paused, because every timeout ends at once; \
             use memory://, or call `tokio::time::resume()`"
        ));
    }
    let url = format!("{name}:{rest}");
    options.connect_timeout = options.connect_timeout.or_else(|| connect_timeout(&url));
    let store = open(&url, options)?;
    options.warn_about_ignored(scheme.family());
    Ok(store)
}

/// Opens the store of a client of the `redis` crate, which an application may pass instead of a URL.
#[cfg(feature = "redis")]
pub(crate) fn open_client(
    client: &redis::Client,
    options: &Options,
) -> Result<Arc<dyn Store>, String> {
    options.warn_about_ignored("redis");
    lock_runtime_redis::open_client(client, options)
}

/// Returns the error for a text that does not begin with a scheme, with advice for the store that it seems to name. It
/// quotes nothing, because any part may be a password.
fn explain_missing_scheme(text: &str) -> &'static str {
    let text = text.to_ascii_lowercase();
    // The settings of libpq are separated by spaces, and those of Npgsql by semicolons.
    let has_settings = text.contains('=')
        && text
            .split([' ', ';', '='])
            .any(|word| matches!(word, "host" | "hostaddr" | "dbname" | "database" | "service"));
    if text.starts_with("jdbc:postgresql:") {
        "this is a URL for JDBC; remove `jdbc:`, as in postgresql://user:password@host:5432/database"
    } else if has_settings || text.starts_with("postgres") && text.contains("://") {
        "this looks like a connection string for PostgreSQL; write it as \
         postgres://user:password@host:5432/database"
    } else {
        "the URL has no scheme; use a form such as redis://localhost:6379/0 or \
         postgres://localhost:5432/database"
    }
}

/// Returns the limit for connecting that a URL sets. Only PostgreSQL URLs have this option.
///
/// `Builder::connect_timeout_for` passes the URL as the application gave it. So it is cleaned here too, or a URL in
/// quotes or with a `key_prefix` could report another limit than `Builder::connect` uses.
#[cfg(feature = "postgres")]
pub(crate) fn connect_timeout(url: &str) -> Option<Duration> {
    lock_runtime_postgres::connect_timeout(
        &contract::internal::Choices::default().take_from(url).ok()?,
    )
}

#[cfg(not(feature = "postgres"))]
pub(crate) fn connect_timeout(_url: &str) -> Option<Duration> {
    None
}

fn memory(url: &str, options: &Options) -> Result<Arc<dyn Store>, String> {
    options.refuse_replicas("memory://")?;
    if url.contains('?') {
        return Err("unknown option in the URL: memory:// takes `key_prefix`".to_owned());
    }
    let name = url.trim_start_matches("memory:").trim_matches('/');
    Ok(if name.is_empty() { Arc::new(MemoryStore::default()) } else { MemoryStore::named(name) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_problem_without_the_password() {
        let mut options = Options::new(Duration::from_secs(1));
        for (url, problem) in [
            ("", "has no scheme"),
            ("localhost:6379", "has no scheme"),
            ("REDIS//:hunter2@a", "has no scheme"),
            ("redis:hunter2", "has no scheme"),
            ("a:6379,password=hunter2", "redis://localhost:6379/0"),
            ("host=a dbname=shop password=hunter2", "write it as postgres://"),
            ("password='hunter2://' host = a", "write it as postgres://"),
            ("Server=a;Database=shop;Password=hunter2", "write it as postgres://"),
            ("jdbc:postgresql://a/shop?password=hunter2", "remove `jdbc:`"),
            ("JDBC:mysql://a/shop?password=hunter2", "has no scheme"),
            ("postgresql+psycopg2://app:hunter2@a", "write it as postgres://"),
            ("redis-clusters://:hunter2@a", "unknown URL scheme redis-clusters://"),
            ("HTTP://:hunter2@a", "unknown URL scheme http://"),
        ] {
            let error = open(url, &mut options).err().unwrap();
            assert!(error.contains(problem), "{url}: {error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
        for url in ["memory://", "MEMORY://", " memory://\n", "'memory://'", "\"memory://\"\n"] {
            assert!(open(url, &mut options).is_ok(), "{url:?}");
            assert!(open(&format!("\u{feff}{url}"), &mut options).is_ok(), "{url:?}");
        }
    }

    #[cfg(not(any(feature = "redis", feature = "tls-no-provider")))]
    #[test]
    fn names_the_missing_feature() {
        let mut options = Options::new(Duration::from_secs(1));
        let error = open("redlocks://a,b,c", &mut options).err().unwrap();
        assert!(error.contains("needs the feature `tls`"), "{error}");
        let error = open("redis://a", &mut options).err().unwrap();
        assert!(error.contains("needs the feature `redis`"), "{error}");
    }
}
