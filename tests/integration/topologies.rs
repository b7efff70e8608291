//! What every topology has: users, passwords, TLS and load.

mod load;
mod permissions;
mod tls;
