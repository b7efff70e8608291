//! A layered service with exact books. Handlers and a job call the same steps, in [`service`], and each step happens once
//! for each order, although clients hang up, repeat their requests, instances are replaced, and the store restarts.
//!
//! Start it twice with the same Redis or PostgreSQL, and send both the same order:
//!
//! ```text
//! redis-server --appendonly yes &
//! export LOCK_URL=redis://127.0.0.1
//! cargo run -p examples --bin fulfilment -- --port 3001
//! cargo run -p examples --bin fulfilment -- --port 3002
//! curl -X POST localhost:3001/orders/7/fulfil localhost:3002/orders/7/fulfil
//! ```
//!
//! | request | does |
//! | --- | --- |
//! | `PUT /orders/7` | places the order, and leaves it to the job |
//! | `POST /orders/7/fulfil` | places the order, and charges and ships it now |
//! | `POST /orders/7/cancel` | cancels it, unless it has been shipped |
//! | `GET /orders/7` | nothing; like the others, it returns the steps so far |

mod books;
mod service;

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router, http::StatusCode};
use clap::Parser;
use lock_runtime::{LockError, LockManager, RunToEnd};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio::{join, spawn};

use self::books::Books;
use self::service::Fulfilment;

const SECOND: Duration = Duration::from_secs(1);

/// Charges and ships each order once, on any number of instances
#[derive(Debug, Parser)]
struct Args {
    /// Port to listen on; 0 chooses a free one
    #[arg(long, default_value_t = 0)]
    port: u16,

    /// SQLite file with the books, shared by all instances
    #[arg(long, default_value = "fulfilment.db")]
    books: PathBuf,

    /// Redis or PostgreSQL that stores the locks, shared by all instances
    #[arg(long, env, hide_env_values = true)]
    lock_url: String,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let args = Args::parse();
    let terminated = examples::terminated()?;
    let locks = LockManager::builder().key_prefix("lock:").connect(&args.lock_url).await?;
    locks.install();
    let service = Arc::new(Fulfilment { books: Books::open(&args.books)? });
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).await?;
    println!("fulfilment: listening on http://{}", listener.local_addr()?);

    let routes = Router::new()
        .route("/orders/{id}", get(show).put(place))
        .route("/orders/{id}/fulfil", post(fulfil))
        .route("/orders/{id}/cancel", post(cancel))
        .with_state(Arc::clone(&service));
    // Each step has `once`, so a run that has failed is safe to repeat.
    let job = locks.job("open-orders").max_hold(SECOND * 600).repeat_failed_runs();
    spawn(job.every(SECOND, async move |_| fulfil_open_orders(&service).await));
    serve(listener, routes, &locks, terminated).await;
    Ok(())
}

async fn serve(listener: TcpListener, routes: Router, locks: &LockManager, sigterm: impl Future) {
    let app = routes.layer(RunToEnd::new(locks)); // a handler goes on if its client hangs up
    let server = axum::serve(listener, app).with_graceful_shutdown(locks.stopping());
    let server = spawn(server.into_future());
    sigterm.await;
    // Lets handlers and jobs finish. The server alone waits only for clients that are still connected.
    let _ = join!(locks.shutdown_within(SECOND * 9), timeout(SECOND * 9, server));
}

/// The work of the job. An order that fails stays open for the next run, and does not hold up the others.
async fn fulfil_open_orders(service: &Arc<Fulfilment>) -> anyhow::Result<()> {
    let locks = LockManager::current()?;
    for id in service.books.open_orders()? {
        tokio::select! {
            biased;
            // This drops the call, but a step that has begun still finishes, under the job's lock.
            () = locks.stopping() => break,
            result = service.fulfil(id) => if let Err(error) = result {
                tracing::warn!(id, error = format!("{error:#}"), "the order stays open");
            },
        }
    }
    Ok(())
}

type Service = State<Arc<Fulfilment>>;
type Steps = Result<Json<Vec<String>>, Failure>;

async fn show(State(service): Service, Path(id): Path<u32>) -> Steps {
    Ok(Json(service.books.steps(id)?))
}

async fn place(service: Service, id: Path<u32>) -> Steps {
    service.books.place(*id)?;
    show(service, id).await
}

async fn fulfil(service: Service, id: Path<u32>) -> Steps {
    service.books.place(*id)?;
    service.fulfil(*id).await?;
    show(service, id).await
}

async fn cancel(service: Service, id: Path<u32>) -> Steps {
    Arc::clone(&service).cancel(*id).await?;
    show(service, id).await
}

/// The error of a handler.
struct Failure(anyhow::Error);

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        tracing::warn!(error = format!("{:#}", self.0), "a request has failed");
        match self.0.downcast::<LockError>() {
            Ok(error) => error.into_response(),
            Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        }
    }
}
