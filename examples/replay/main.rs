//! Two uses of `replay`: payments with an `Idempotency-Key`, and a cache that one instance rebuilds for all.
//!
//! ```text
//! cargo run -p examples --bin replay
//! ```
//!
//! Set `REDIS_URL` to run several instances, each with a `--port` of its own. The payments use `once`, so start
//! Redis with `--appendonly yes`.

mod payments;
mod prices;
mod services;

use std::env;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use clap::Parser;
use lock_runtime::{LockManager, RunToEnd};
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::prices::Prices;
use crate::services::{Error, Services};

/// Serves payments that are safe to repeat, and a cached price
#[derive(Debug, Parser)]
struct Args {
    /// Port to listen on, 0 for a free one
    #[arg(long, default_value_t = 3003)]
    port: u16,

    /// Folder with the prices, shared by all instances
    #[arg(long, default_value_os_t = env::temp_dir())]
    folder: PathBuf,

    /// How many milliseconds a charge or a query takes
    #[arg(long, default_value_t = 500)]
    latency: u64,

    /// For how many seconds a price is cached
    #[arg(long, default_value_t = 60)]
    cache_seconds: u64,

    /// Redis server that stores the locks, shared by all instances
    #[arg(long, env, hide_env_values = true, default_value = "memory://")]
    redis_url: String,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt::init();
    let args = Args::parse();
    let terminated = examples::terminated()?;
    let locks = LockManager::builder().key_prefix("lock:").connect(&args.redis_url).await?;
    locks.install();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).await?;
    let url = format!("http://{}", listener.local_addr()?);
    println!("replay: listening on {url}");
    println!(
        r#"  curl -H 'Idempotency-Key: a1' --json '{{"card": "visa", "cents": 900}}' {url}/customers/7/payments"#
    );
    println!("  curl {url}/prices/7");
    println!("  curl -X PUT --json 250 {url}/prices/7");

    let services = Services::new(args.folder, Duration::from_millis(args.latency));
    let lifetime = Duration::from_secs(args.cache_seconds);
    let prices = Prices::new(locks.clone(), services.clone(), lifetime);
    let routes = Router::new()
        .route("/customers/{customer}/payments", post(payments::pay).with_state(services))
        // A change of a price has two steps, and only the second has a lock. So the whole handler has to run to its end.
        .route(
            "/prices/{item}",
            get(get_price).put(put_price).with_state(prices).layer(RunToEnd::new(&locks)),
        );
    let server = axum::serve(listener, routes).with_graceful_shutdown(locks.stopping());
    let server = tokio::spawn(server.into_future());

    terminated.await;
    // axum alone would wait for its connections without a limit.
    let limit = Duration::from_secs(9);
    let _ = tokio::join!(locks.shutdown_within(limit), timeout(limit, server));
    Ok(())
}

async fn get_price(
    State(prices): State<Prices>,
    Path(item): Path<u64>,
) -> Result<Json<u64>, Error> {
    prices.get(item).await.map(Json).map_err(|error| *error)
}

async fn put_price(
    State(prices): State<Prices>,
    Path(item): Path<u64>,
    Json(cents): Json<u64>,
) -> Result<(), Error> {
    prices.change(item, cents).await
}
