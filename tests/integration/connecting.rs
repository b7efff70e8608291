//! From a URL to a connection.

mod libpq;
mod limits;
mod managed;
#[cfg(target_os = "linux")]
mod socket_options;
