//! The contract between `lock-runtime` and whatever keeps its locks. Applications and custom stores get these types
//! from `lock-runtime`, whose module `store` has the rules that a store has to follow.
//!
//! | part | job |
//! | --- | --- |
//! | [`Store`] | the trait; start here |
//! | [`Claim`], [`Renewal`], [`Release`] | the requests that take, renew and free a lock |
//! | [`Acquired`], [`Owned`], [`StoreError`] | their outcomes |
//! | [`Key`], [`Token`], [`Fence`] | which lock, which holder, and which grant |
//! | [`Holder`], [`Record`] | what a lookup finds |
//! | `internal` | what only the runtime and the built-in stores share, such as clocks and time limits |

#![allow(
    clippy::must_use_candidate,
    clippy::return_self_not_must_use,
    reason = "most functions are only for our own crates"
)]

mod claim;
mod error;
mod fence;
mod holder;
#[doc(hidden)]
pub mod internal;
mod key;
mod lease;
mod record;
mod store;
mod token;
mod value;

pub use self::claim::{Acquired, Claim};
pub use self::error::StoreError;
pub use self::fence::Fence;
pub use self::holder::{Holder, Limit};
pub use self::key::Key;
pub use self::key::privacy::{hide_keys, show_keys};
pub use self::lease::{Batching, Owned, Release, Renewal, Renewed, Report, Standing};
pub use self::record::Record;
pub use self::store::{Alarm, BoxFuture, Store};
pub use self::token::Token;
pub use self::value::RecordValue;
