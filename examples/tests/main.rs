//! The examples as users run them: processes that share a server.

mod cache;
mod fulfilment;
mod inventory;
mod leader;
mod nightly;
mod orders;
mod replay;
mod schedule;
mod sqlite_store;
mod support;
mod testing;
mod transfer;
mod wallet;
