//! What every topology has: users, passwords, TLS, load and late requests.

mod load;
mod mistakes;
mod permissions;
mod queued_requests;
mod refusals;
mod tls;
