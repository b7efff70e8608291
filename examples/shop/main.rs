//! A web shop whose handlers read, wait and write, and are correct only because each of them holds
//! a lock. It uses axum and rusqlite; all instances share one database file.
//!
//! One instance, with locks in memory:
//!
//! ```text
//! cargo run -p shop
//! ```
//!
//! The page at <http://localhost:3000> shows a sale without the lock and with it, an instance that dies while it
//! holds a lock, and a payment that is sent three times.
//!
//! Two instances, with locks in Redis:
//!
//! ```text
//! LOCK_URL=redis://127.0.0.1 cargo run -p shop -- --port 3000
//! LOCK_URL=redis://127.0.0.1 cargo run -p shop -- --port 3001
//! ```
//!
//! Without locks, to see what goes wrong:
//!
//! ```text
//! cargo run -p shop -- --reset --no-lock
//! ```
//!
//! With `RUST_LOG=lock_runtime=debug`, the log shows every lock.

mod cart;
mod coupons;
mod database;
mod error;
mod guide;
mod items;
mod orders;
mod race;
mod scenes;
#[path = "../signals.rs"]
pub mod signals;
mod stats;
mod webhook;

use std::env;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::Context as _;
use axum::Router;
use axum::routing::{get, post};
use clap::Parser;
use lock_runtime::{LockManager, RunToEnd};
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::database::Database;

/// Runs a shop that never sells more than it has in stock
#[derive(Debug, Parser)]
struct Args {
    /// Port to listen on, 0 for a free one
    #[arg(long, default_value_t = 3000)]
    port: u16,

    /// Database file, shared by all instances
    #[arg(long, default_value_os_t = env::temp_dir().join("shop.db"))]
    database: PathBuf,

    /// Delete all sales and restock
    #[arg(long)]
    reset: bool,

    /// Run without locks, to see what goes wrong
    #[arg(long)]
    no_lock: bool,

    /// How many milliseconds a call to another service takes
    #[arg(long, default_value_t = 5)]
    latency: u64,

    #[arg(long, env, hide_env_values = true, default_value_t = default_url())]
    #[arg(hide_default_value = true, help = URL_HELP)] // The URL may have a password.
    redis_url: String,

    /// Be the process that a scene of the page kills, with this number in its key
    #[arg(long, hide = true)]
    instance_a: Option<u128>,
}

const URL_HELP: &str = "Redis server that stores the locks [default: $LOCK_URL, or memory://]";

/// Returns the URL to use without `--redis-url` and `REDIS_URL`. clap reads only one variable for an argument.
fn default_url() -> String {
    env::var("LOCK_URL").unwrap_or_else(|_| "memory://".to_owned())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    if let Some(id) = args.instance_a {
        return scenes::takeover::run_instance_a(&args.redis_url, id).await;
    }
    tracing_subscriber::fmt::init();
    LATENCY.get_or_init(|| Duration::from_millis(args.latency));
    let terminated = signals::terminated()?;
    let metrics = PrometheusBuilder::new().install_recorder()?;
    // The shop has to run on any Redis that is at hand. A real one keeps the default, and sets `appendonly yes`.
    let locks = LockManager::builder()
        .key_prefix("")
        .allow_no_persistence(true)
        .connect(&args.redis_url)
        .await?;
    locks.install();
    let database = Database::open(&args.database, args.reset)
        .with_context(|| format!("cannot open {}", args.database.display()))?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port))
        .await
        .with_context(|| format!("cannot listen on port {}", args.port))?;
    print_usage(&args, listener.local_addr()?);

    let shop = routes(args.no_lock)
        .with_state(database)
        .merge(race::routes(&args.redis_url))
        .merge(scenes::routes(&args.redis_url))
        .route("/guide", get(guide::page()))
        .route("/metrics", get(async move || metrics.render()))
        // Otherwise, a second click on "pay" would drop the first request after the card was charged.
        .layer(RunToEnd::new(&locks));
    let server = axum::serve(listener, shop).with_graceful_shutdown(locks.stopping());
    let server = tokio::spawn(server.into_future());

    terminated.await;
    // axum alone would wait for its connections without a limit.
    let limit = Duration::from_secs(9);
    let _ = tokio::join!(locks.shutdown_within(limit), timeout(limit, server));
    println!("shop: closed");
    Ok(())
}

fn routes(no_lock: bool) -> Router<Database> {
    let (grab, pay, deduct) = if no_lock {
        (post(coupons::grab_unlocked), post(orders::pay_unlocked), post(items::deduct_unlocked))
    } else {
        (post(coupons::grab), post(orders::pay), post(items::deduct))
    };
    let (check_out, receive) = if no_lock {
        (post(cart::check_out_unlocked), post(webhook::receive_unlocked))
    } else {
        (post(cart::check_out), post(webhook::receive))
    };
    Router::new()
        .route("/coupons/{id}/grab", grab)
        .route("/orders/{id}/pay", pay)
        .route("/items/{id}/deduct", deduct)
        .route("/cart/checkout", check_out)
        .route("/webhooks/supplier", receive)
        .route("/products", get(cart::products))
        .route("/stats", get(stats::stats))
}

fn print_usage(args: &Args, address: SocketAddr) {
    let url = format!("http://{address}");
    println!("shop: database: {}", args.database.display());
    if args.no_lock {
        println!("shop: running without locks");
    } else if args.redis_url.starts_with("memory:") {
        println!("shop: locks are in memory, for one instance only; set LOCK_URL to run several");
    } else {
        println!("shop: locks are in Redis");
    }
    println!("shop: listening on {url}");
    println!("shop: open that address in a browser, or try:");
    println!("  curl -X POST {url}/coupons/1/grab");
    println!("  seq 300 | xargs -P 50 -I{{}} curl -s -o /dev/null -X POST {url}/coupons/1/grab");
    println!(r#"  curl --json '{{"tea": 2, "cup": 1}}' {url}/cart/checkout"#);
    println!(r#"  curl --json '{{"id": "e1", "sku": "tea", "count": 5}}' {url}/webhooks/supplier"#);
    println!("  curl {url}/products {url}/stats {url}/metrics");
}

/// How long a call to another service takes.
static LATENCY: OnceLock<Duration> = OnceLock::new();

/// Simulates a call to another service.
async fn call_another_service() {
    tokio::time::sleep(LATENCY.get().copied().unwrap_or_default()).await;
}
