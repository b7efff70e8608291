//! From a URL to a connection.

#[cfg(target_os = "linux")]
mod addresses;
mod causes;
mod libpq;
mod limits;
mod managed;
mod secrets;
#[cfg(target_os = "linux")]
mod socket_options;
mod trust;
