//! How the cost of each feature grows with ten times the load. `benches/README.md` has the figures.
//!
//! ```text
//! cargo run --release --manifest-path benches/Cargo.toml --example growth            # all rows
//! cargo run --release --manifest-path benches/Cargo.toml --example growth -- guard   # those with this word
//! ```
//!
//! The table goes to standard output, and the cost of each round goes to standard error.

mod attribute;
mod guard;
mod load;
mod lockctl;
mod manager;

use std::env;
use std::fmt::Write as _;

use anyhow::{Context as _, Result};
use harness::{Deployment, DeploymentBuilder, Layout};

use crate::load::{Cost, Load, Row, SECOND, Store};

const ROUNDS: usize = 3;

const TABLES: [(&str, &[Row]); 4] = [
    ("attribute", attribute::ROWS),
    ("guard", guard::ROWS),
    ("manager", manager::ROWS),
    ("`lockctl`", lockctl::ROWS),
];

#[tokio::main]
async fn main() -> Result<()> {
    let word = env::args().nth(1).unwrap_or_default();
    lockctl::install()?;
    println!("| through | what grows | usual size | Redis: CPU | time | PostgreSQL: CPU | time |");
    println!("| --- | --- | ---: | ---: | ---: | ---: | ---: |");
    for (through, rows) in TABLES {
        for &(name, size, load) in rows {
            let name = format!("{through} | {name}");
            if name.contains(&word) {
                let cells = measure(&name, size, load).await.with_context(|| name.clone())?;
                println!("| {name} | {size} |{cells}");
            }
        }
    }
    Ok(())
}

/// Returns the cells of a row: for each store, the factors of the processor time and of the time that passes.
async fn measure(name: &str, size: u32, load: Load) -> Result<String> {
    let redis = || Deployment::quick(Layout::Redis);
    // Each `lockctl run` that waits keeps three connections.
    let postgres =
        || Deployment::quick(Layout::Postgres).durable().config(&["max_connections=400"]);
    let mut cells = String::new();
    for server in [redis, postgres] {
        let (mut cpu, mut time) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            let usual = run(server(), load, size).await?;
            let large = run(server(), load, size * 10).await?;
            eprintln!("{name}: {usual:.1?}, then {large:.1?}");
            cpu.push(large.cpu.div_duration_f64(usual.cpu));
            time.push(large.time.div_duration_f64(usual.time));
        }
        write!(cells, " {:.1} | {:.1} |", median(cpu), median(time))?;
    }
    Ok(cells)
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Runs a load on a new server. A listing scans all keys of a Redis, so it would also pay for those of earlier loads.
async fn run(server: DeploymentBuilder, load: Load, size: u32) -> Result<Cost> {
    let server = server.start().await;
    let store = Store::connect(server.url()).await?;
    let locks = store.locks.clone();
    let cost = load(store, size).await;
    // Leaders and held locks outlive their load, and would otherwise use the processor during the next one.
    locks.shutdown_within(SECOND * 30).await;
    cost
}
