//! What every topology has: users, passwords, TLS and load.

mod load;
mod mistakes;
mod permissions;
mod tls;
