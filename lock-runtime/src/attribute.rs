//! What a function with `#[redis_lock]` needs at run time.
//!
//! The macro generates as little as it can: it builds a [`LockRequest`](crate::LockRequest), pins the body, and awaits
//! one function of this module. Everything else is ordinary code here, where it is type-checked and tested once.
//!
//! | part | job |
//! | --- | --- |
//! | [`private`] | the functions that generated code calls |
//! | [`run`] | the future behind them: acquire, poll the body while the lease lasts, release. Start reading here. |
//! | [`finish`] | moves that future into a task of its own, for `on_cancel = "finish"` |
//! | [`outcome`] | how a return type expresses a lock failure; `http` has that for web frameworks |
//! | [`output_probe`], [`success`] | whether the body's output is a failure, and whether `once` records it |
//! | [`conversion`] | turns an `impl IntoResponse` into a response, whose status `once` can read |
//! | [`hidden_status`] | refuses `once` for any other response whose status it cannot read |
//! | [`replay`] | records the output, and returns it to duplicates |
//! | [`lease`] | the value that `lease = name` binds |
//!
//! A macro sees how a type is spelled, but not what it is. So whatever depends on a type is decided by traits, and
//! several traits here exist only to give a wrong type a helpful compile error.

mod conversion;
mod finish;
mod hidden_status;
#[cfg(any(feature = "axum", feature = "actix-web"))]
mod http;
mod lease;
pub(crate) mod outcome;
mod output_probe;
#[doc(hidden)]
pub mod private;
mod replay;
mod run;
mod success;
