//! The contenders: this project, a lock written by hand, and other crates.

mod async_redis_lock;
mod attribute;
mod distkit;
mod distributed_lock_redis;
mod etcd;
mod guard;
mod lock;
mod postgres;
mod raw;
mod raw_cluster;
mod raw_redlock;
mod redis_lock;
mod rlock;
mod rslock;
mod zookeeper;

use std::sync::Arc;

use anyhow::Result;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

pub(crate) use lock::{Lock, Retry, Settings, token};
pub(crate) use raw::connect as connect_raw;

/// The name of this project in tables. The names of all of its rows begin with it.
pub(crate) const OURS: &str = "redis_lock";

/// The name of the lock by hand in tables, with which the names of its variants begin.
pub(crate) const BY_HAND: &str = "by hand";

/// Whether a row of a table belongs to this project.
pub(crate) fn is_ours(row: &str) -> bool {
    row.starts_with(OURS)
}

/// One way to lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Contender {
    /// A lock by hand
    Raw,
    /// The same, with Nagle's algorithm off
    RawNodelay,
    /// The same, released by a command instead of a script
    RawNative,
    /// The guard API of this project
    Guard,
    /// The attribute of this project
    Attribute,
    /// The same with `hot`
    Hot,
    /// The same with `on_cancel = "finish"`
    Finish,
    Rslock,
    AsyncRedisLock,
    Rlock,
    Distkit,
    DistributedLockRedis,
    /// The crate of that name, which is not this project
    RedisLock,
    Sqlx,
    ZookeeperClient,
}

impl Contender {
    pub(crate) const OF_REDIS: &[Self] = &[
        Self::Attribute,
        Self::Finish,
        Self::Guard,
        Self::Raw,
        Self::RawNodelay,
        Self::RawNative,
        Self::Rslock,
        Self::AsyncRedisLock,
        Self::Rlock,
        Self::Distkit,
        Self::DistributedLockRedis,
        Self::RedisLock,
    ];

    /// Returns the name for tables.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Raw => BY_HAND,
            Self::RawNodelay => "by hand, TCP_NODELAY",
            Self::RawNative => "by hand, without a script",
            Self::Guard => "redis_lock, guard API",
            Self::Attribute => OURS,
            Self::Hot => "redis_lock with hot",
            Self::Finish => "redis_lock with on_cancel finish",
            Self::RedisLock => "unrelated crate redis-lock",
            Self::Sqlx => "sqlx advisory lock",
            _ => self.package(),
        }
    }

    /// Returns the name with the pause between two tries for a held lock, or `None` if the contender does not poll.
    /// The defaults are those in the sources of the crates.
    pub(crate) fn name_at(self, retry: Retry) -> Option<String> {
        let (default, short) = match self {
            Self::Raw => ("50–150", "1"),
            Self::Rslock => ("0–200", "0–2"),
            Self::AsyncRedisLock | Self::Rlock | Self::RedisLock => ("100", "1"),
            Self::Distkit => ("50", "1"),
            _ => return None,
        };
        Some(match retry {
            Retry::Default => format!("{}, default retry {default} ms", self.name()),
            Retry::Short => format!("{}, retry {short} ms", self.name()),
        })
    }

    /// Returns the package whose version is reported.
    pub(crate) fn package(self) -> &'static str {
        match self {
            Self::Raw | Self::RawNodelay | Self::RawNative => "redis",
            Self::Guard | Self::Attribute | Self::Hot | Self::Finish => "lock-runtime",
            Self::Rslock => "rslock",
            Self::AsyncRedisLock => "async-redis-lock",
            Self::Rlock => "rlock",
            Self::Distkit => "distkit",
            Self::DistributedLockRedis => "distributed-lock-redis",
            Self::RedisLock => "redis-lock",
            Self::Sqlx => "sqlx",
            Self::ZookeeperClient => "zookeeper-client",
        }
    }

    /// Returns the name for the command line.
    pub(crate) fn option(self) -> String {
        let value = self.to_possible_value().expect("no variant is hidden");
        value.get_name().to_owned()
    }

    /// Fails with the reason if a call does not wait for a held lock.
    pub(crate) fn check_waits(self) -> Result<(), &'static str> {
        match self {
            Self::DistributedLockRedis => {
                Err("with a single server, its `acquire` does not wait for a lock that is held")
            }
            _ => Ok(()),
        }
    }

    /// Fails with the reason if leases are not renewed while the body runs.
    pub(crate) fn check_renews(self) -> Result<(), &'static str> {
        match self {
            Self::Raw | Self::RedisLock => Err("it does not renew"),
            _ => Ok(()),
        }
    }

    pub(crate) async fn connect(self, url: &str, settings: Settings) -> Result<Arc<dyn Lock>> {
        Ok(match self {
            Self::Raw => match url.split_once("://") {
                Some(("redis-cluster", hosts)) => {
                    Arc::new(raw_cluster::RawCluster::connect(hosts, settings).await?)
                }
                Some(("redlock", hosts)) => {
                    Arc::new(raw_redlock::RawRedlock::connect(hosts, settings).await?)
                }
                Some(("postgres", _)) => Arc::new(postgres::Raw::connect(url).await?),
                Some(("etcd", _)) => Arc::new(etcd::Raw::connect(url).await?),
                Some(("zookeeper", _)) => {
                    Arc::new(zookeeper::Raw(zookeeper::connect(url, settings).await?))
                }
                _ => Arc::new(raw::Raw::connect(url, settings).await?),
            },
            Self::RawNodelay => Arc::new(raw::Raw::connect_nodelay(url, settings).await?),
            Self::RawNative => Arc::new(raw::Raw::connect_native(url, settings).await?),
            Self::Guard => Arc::new(guard::Guard::connect(url, settings).await?),
            Self::Attribute => Arc::new(attribute::Attribute::connect(url, settings).await?),
            Self::Hot => {
                Arc::new(attribute::Hot(attribute::Attribute::connect(url, settings).await?))
            }
            Self::Finish => {
                Arc::new(attribute::Finish(attribute::Attribute::connect(url, settings).await?))
            }
            Self::Rslock => Arc::new(rslock::Rslock::new(url, settings)),
            Self::AsyncRedisLock => {
                Arc::new(async_redis_lock::AsyncRedisLock::connect(url, settings).await?)
            }
            Self::Rlock => Arc::new(rlock::Rlock::connect(url, settings).await?),
            Self::Distkit => Arc::new(distkit::Distkit::connect(url, settings).await?),
            Self::DistributedLockRedis => Arc::new(
                distributed_lock_redis::DistributedLockRedis::connect(url, settings).await?,
            ),
            Self::RedisLock => Arc::new(redis_lock::RedisLock::connect(url, settings).await?),
            Self::Sqlx => Arc::new(postgres::Advisory::connect(url).await?),
            Self::ZookeeperClient => {
                Arc::new(zookeeper::Recipe(zookeeper::connect(url, settings).await?))
            }
        })
    }
}

impl Retry {
    /// Returns the retry interval of a row that [`Contender::name_at`] has named.
    pub(crate) fn of(row: &str) -> Option<Self> {
        let has_row = |&retry: &Self| {
            Contender::OF_REDIS.iter().any(|it| it.name_at(retry).is_some_and(|name| name == row))
        };
        [Self::Default, Self::Short].into_iter().find(has_row)
    }
}
