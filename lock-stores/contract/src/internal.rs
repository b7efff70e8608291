//! What the runtime, the built-in stores and `lockctl` share. Any version may change it.
//!
//! | part | job |
//! | --- | --- |
//! | [`patience`], [`retry`] | when a caller gives up, and how long it waits before a retry |
//! | `clock` | the clocks of timers and of leases |
//! | [`events`] | the names of the log events that `lockctl` looks for |
//! | `options` | carries the settings of a builder to a store |
//! | `store`, `send_report`, `backpressure` | what a built-in store tells the manager beyond the public trait |
//! | `background`, `backoff`, `jitter`, `sync`, `text` | small tools for tasks, delays, mutexes and logs |
//!
//! The traits whose names end in `Ext` add methods to the public types. As inherent methods, even hidden ones, they
//! would be callable in every application, and would take precedence over its own methods of the same names.

pub(crate) mod background;
pub(crate) mod backoff;
pub(crate) mod backpressure;
pub(crate) mod choices;
pub(crate) mod clock;
pub mod events;
pub(crate) mod jitter;
pub(crate) mod options;
pub mod patience;
pub mod retry;
pub(crate) mod send_report;
#[cfg(feature = "internals")]
pub(crate) mod simulated;
pub(crate) mod store;
pub(crate) mod sync;
pub(crate) mod text;

pub use self::background::{
    IS_MANAGER_THREAD, Throttle, catch_panic, log_panic, panic_text, restart_after_panic,
};
pub use self::backoff::Backoff;
pub use self::backpressure::Backpressure;
pub use self::choices::Choices;
pub use self::clock::lease::{Clock, Moment};
pub use self::clock::{is_paused, noting_polls, now, runtime_with_timers, timed_out};
pub use self::jitter::Jitter;
pub use self::options::{Certificates, Credentials, Options};
pub use self::send_report::SendReport;
#[cfg(feature = "internals")]
pub use self::simulated::seed_random_bits;
pub use self::store::{ClaimInternals, StoreInternals};
pub use self::sync::{OnDrop, lock, wait_for};
pub use self::text::{SHOWN, printable, quoted};
pub use crate::claim::{ClaimExt, busy};
pub use crate::error::{ForbiddenCommand, StoreErrorExt, Unfit, Variant};
pub use crate::key::KeyExt;
pub use crate::key::escaping::{KeyParts, escape};
pub use crate::token::names::{
    connection_name, connection_name_of, named_connection_of, process_label,
};
pub use crate::token::{LEN as TOKEN_LEN, TokenExt};
