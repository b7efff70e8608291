//! What every topology has: users, passwords, TLS and bursts.

mod bursts;
mod permissions;
mod tls;
