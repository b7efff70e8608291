//! The contenders: this project, a lock written by hand, and other crates.

mod async_redis_lock;
mod attribute;
mod distkit;
mod distributed_lock_redis;
mod etcd;
mod lock;
mod postgres;
mod raw;
mod raw_cluster;
mod raw_redlock;
mod redis_lock;
mod rlock;
mod rslock;
mod this;
mod zookeeper;

use std::sync::Arc;

use anyhow::Result;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

pub(crate) use lock::{Lock, Settings};
pub(crate) use raw::connect as connect_raw;

/// One way to lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Contender {
    Raw,
    RawNodelay,
    RawNative,
    This,
    Attribute,
    Rslock,
    AsyncRedisLock,
    Rlock,
    Distkit,
    DistributedLockRedis,
    RedisLock,
    Sqlx,
    ZookeeperClient,
}

impl Contender {
    pub(crate) const OF_REDIS: &[Self] = &[
        Self::Raw,
        Self::RawNodelay,
        Self::RawNative,
        Self::This,
        Self::Attribute,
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
            Self::Raw => "raw",
            Self::RawNodelay => "raw, NODELAY",
            Self::RawNative => "raw, native release",
            Self::This => "this",
            Self::Attribute => "this, attribute",
            _ => self.package(),
        }
    }

    /// Returns the package whose version is reported.
    pub(crate) fn package(self) -> &'static str {
        match self {
            Self::Raw | Self::RawNodelay | Self::RawNative => "redis",
            Self::This | Self::Attribute => "lock-runtime",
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
                Err("`acquire` tries a single server once, and fails at once when the lock is held")
            }
            _ => Ok(()),
        }
    }

    /// Fails with the reason if leases are not renewed while the body runs.
    pub(crate) fn check_renews(self) -> Result<(), &'static str> {
        match self {
            Self::Raw => Err("does not renew: it is the floor of acquire and release"),
            Self::RedisLock => Err("does not renew"),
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
            Self::This => Arc::new(this::This::connect(url, settings).await?),
            Self::Attribute => Arc::new(attribute::Attribute::connect(url, settings).await?),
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
