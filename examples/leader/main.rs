//! A web service with a worker that is started on every machine and works on one of them, the leader. If the leader
//! ends or is lost, another machine takes over. `docs/guide/leader.md` explains leaders.
//!
//! Start it twice with the same Redis, and end the first one with Ctrl-C:
//!
//! ```text
//! REDIS_URL=redis://127.0.0.1 cargo run -p examples --bin leader -- first
//! REDIS_URL=redis://127.0.0.1 cargo run -p examples --bin leader -- second
//! ```

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::routing::get;
use clap::Parser;
use futures_util::{StreamExt as _, stream};
use lock_runtime::tasks::Term;
use lock_runtime::{LockManager, RunToEnd};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use tokio::{join, select, spawn};

/// Works on one machine at a time
#[derive(Debug, Parser)]
struct Args {
    /// Name of this machine
    #[arg(default_value = "worker")]
    name: String,

    /// Port to listen on; 0 chooses a free one
    #[arg(long, default_value_t = 0)]
    port: u16,

    /// Exit at most this many seconds after SIGTERM
    #[arg(long, default_value_t = 9)]
    shutdown_seconds: u64,

    /// Redis server that stores the lock, shared by all machines
    #[arg(long, env, hide_env_values = true, default_value = "memory://")]
    redis_url: String,
}

/// Works until a shutdown begins. It is stopped if the lock is lost.
async fn process_queue(term: Term, name: &str) -> anyhow::Result<()> {
    println!("leader: {name} leads, with fence {}", term.lease().fence());
    for task in 1.. {
        select! {
            biased; // A shutdown goes first, even if the next task is ready.
            () = term.stopping() => break,
            () = sleep(Duration::from_secs(1)) => {} // Wait for the next task here.
        }
        // The lock is renewed even while a task hangs, so without a limit no other machine would take over.
        let work = sleep(Duration::from_millis(10)); // Do the task here.
        timeout(Duration::from_secs(5), work).await?;
        println!("leader: {name} has finished task {task}");
    }
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt::init();
    let args = Args::parse();
    let terminated = examples::terminated()?;
    let locks = LockManager::builder().key_prefix("lock:").connect(&args.redis_url).await?;
    locks.install();

    let app = Router::new()
        .route("/ready", get(async |State(locks): State<LockManager>| locks.check().await))
        .route("/events", get(events))
        .with_state(locks.clone())
        .layer(RunToEnd::new(&locks));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).await?;
    println!("leader: listening on http://{}", listener.local_addr()?);
    println!("leader: {} is ready", args.name);

    let server = axum::serve(listener, app).with_graceful_shutdown(locks.stopping());
    let server = spawn(server.into_future());
    let name = args.name.clone();
    spawn(locks.lead("leader", async move |term| process_queue(term, &name).await));

    terminated.await;
    // Side by side, so that a slow client neither delays the next leader nor keeps the process alive.
    let limit = Duration::from_secs(args.shutdown_seconds);
    let _ = join!(locks.shutdown_within(limit), timeout(limit, server));
    println!("leader: {} has left", args.name);
    Ok(())
}

/// Sends a line every second, until the client leaves or a shutdown begins.
async fn events(State(locks): State<LockManager>) -> Body {
    let lines = stream::repeat(()).then(|()| async {
        sleep(Duration::from_secs(1)).await;
        Ok::<_, Infallible>("tick\n")
    });
    Body::from_stream(lines.take_until(locks.stopping()))
}
