//! What the examples share.

mod signals;
#[path = "sqlite/store.rs"]
pub mod sqlite_store;
#[path = "wallet/service.rs"]
pub mod wallet;

pub use self::signals::terminated;

/// The examples of the project's README and of the pages in `docs`, as doc tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
#[doc = include_str!("../docs/guide/first-lock.md")]
#[doc = include_str!("../docs/guide/frameworks.md")]
#[doc = include_str!("../docs/guide/keys-and-time.md")]
#[doc = include_str!("../docs/guide/loss.md")]
#[doc = include_str!("../docs/guide/production.md")]
#[doc = include_str!("../docs/operators/metrics.md")]
#[doc = include_str!("../docs/operators/operations.md")]
#[doc = include_str!("../docs/reference/connecting.md")]
#[doc = include_str!("../docs/reference/fences.md")]
#[doc = include_str!("../docs/reference/jobs.md")]
#[doc = include_str!("../docs/reference/moving.md")]
struct Guide;
