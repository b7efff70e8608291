//! A server or a network that fails while locks are in use: outages, lost data, error replies, slow
//! and stale connections. A body never starts without its lock, a holder stops by its deadline, and
//! the manager works again once the server does.

mod data_loss;
mod error_replies;
mod outage;
mod readme_example;
mod recovery;
mod slow_network;
mod stale_connections;
