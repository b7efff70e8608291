//! What every topology has: users, passwords, TLS, load and late requests.

mod late_acquires;
mod load;
mod mistakes;
mod permissions;
mod tls;
