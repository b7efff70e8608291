//! A gRPC service with tonic: withdrawals from an account take turns, and a client gets the status `ABORTED` if
//! it has waited for too long.
//!
//! ```text
//! cargo run -p examples --bin wallet
//! ```

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use clap::Parser;
use examples::wallet::{Balance, Wallet, WalletServer, Withdrawal};
use lock_runtime::{LockError, LockManager, RunToEnd, key, redis_lock};
use tokio::net::TcpListener;
use tokio::time::sleep;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

/// Serves withdrawals from accounts over gRPC
#[derive(Debug, Parser)]
struct Args {
    /// Port to listen on, 0 for a free one
    #[arg(long, default_value_t = 3002)]
    port: u16,

    /// Redis server that stores the locks, shared by all instances
    #[arg(long, env, hide_env_values = true, default_value = "memory://")]
    redis_url: String,
}

/// Accounts that all begin with 100, in the memory of this process. Several instances would keep them in a shared
/// database.
#[derive(Debug, Default)]
struct Accounts(Mutex<HashMap<String, u64>>);

#[tonic::async_trait]
impl Wallet for Accounts {
    #[redis_lock(
        key = { let account = &request.get_ref().account; key!("account:<account>") },
        ttl = "10s",
        wait = "2s",
        max_hold = "1m",
        or_else = |error| refused(&error),
    )]
    // Below the lock, so that the span also covers the wait and a refusal.
    #[tracing::instrument(skip_all, fields(account = request.get_ref().account), err(level = "info"))]
    async fn withdraw(&self, request: Request<Withdrawal>) -> Result<Response<Balance>, Status> {
        let Withdrawal { account, amount } = request.into_inner();
        let balance = self.with(|balances| *balances.entry(account.clone()).or_insert(100));
        let Some(balance) = balance.checked_sub(amount) else {
            return Err(Status::failed_precondition("the balance is too low"));
        };
        sleep(Duration::from_millis(5)).await; // Simulates a call to another service.
        self.with(|balances| balances.insert(account, balance));
        tracing::info!(amount, "paid");
        Ok(Response::new(Balance { amount: balance }))
    }
}

impl Accounts {
    fn with<T>(&self, work: impl FnOnce(&mut HashMap<String, u64>) -> T) -> T {
        work(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// What the client gets on a lock failure, without the names of keys and servers.
fn refused(error: &LockError) -> Result<Response<Balance>, Status> {
    tracing::warn!(%error, "refused");
    Err(match error {
        LockError::Busy { .. } => Status::aborted("another withdrawal is going on; try again"),
        LockError::Lost { .. } => {
            Status::unknown("the withdrawal was interrupted; look at the balance")
        }
        LockError::InvalidKey { .. } => {
            Status::invalid_argument("the account is missing or too long")
        }
        _ => Status::unavailable("try again later"),
    })
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt::init();
    let args = Args::parse();
    let terminated = examples::terminated()?;
    let locks = LockManager::builder().key_prefix("lock:").connect(&args.redis_url).await?;
    locks.install();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).await?;
    println!("wallet: listening on http://{}", listener.local_addr()?);

    let service = WalletServer::new(Accounts::default());
    // tonic drops the handler of a client that leaves, which could stop a withdrawal half way. `withdraw` borrows `self`,
    // so it cannot have `on_cancel = "finish"`.
    let server = Server::builder().layer(RunToEnd::new(&locks)).add_service(service);
    server.serve_with_incoming_shutdown(TcpIncoming::from(listener), terminated).await?;
    locks.shutdown_within(Duration::from_secs(9)).await;
    println!("wallet: closed");
    Ok(())
}
