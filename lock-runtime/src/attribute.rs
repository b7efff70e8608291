//! What a locked function needs at run time.

#[cfg(any(feature = "axum", feature = "actix-web"))]
mod http;
mod lease;
pub(crate) mod outcome;
#[doc(hidden)]
pub mod private;
mod probe;
mod run;
mod success;
