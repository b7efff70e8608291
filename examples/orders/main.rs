//! A complete service with actix-web. `docs/guide/frameworks.md` explains it.
//!
//! ```text
//! LOCK_URL=memory:// cargo run -p examples --bin orders
//! ```

use std::env;
use std::error::Error;
use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::{App, HttpResponse, HttpServer, ResponseError, get, post, web};
use lock_runtime::{LockError, LockManager, RunToEnd, redis_lock};
use tokio::signal::unix::{SignalKind, signal};

#[derive(Debug, thiserror::Error)]
enum AppError {
    #[error("there is no such order")]
    NotFound,
    #[error(transparent)]
    Lock(#[from] LockError),
}

impl ResponseError for AppError {
    fn status_code(&self) -> StatusCode {
        match self {
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::Lock(error) => error.status_code(),
        }
    }

    // The default would send the text of a `LockError`, with the key and the address of the store.
    fn error_response(&self) -> HttpResponse {
        match self {
            Self::NotFound => HttpResponse::build(self.status_code()).body(self.to_string()),
            Self::Lock(error) => error.error_response(),
        }
    }
}

#[post("/shops/{shop}/orders/{id}/pay")]
#[redis_lock(key = "order:<path.0>:<path.1>", ttl = "30s", wait = "5s", max_hold = "1m")]
async fn pay(path: web::Path<(String, u64)>) -> Result<String, AppError> {
    let (shop, id) = path.into_inner();
    if id > 100 {
        return Err(AppError::NotFound);
    }
    println!("charging order {id} of {shop}");
    tokio::time::sleep(Duration::from_secs(2)).await; // the work
    Ok(format!("order {id} is paid\n"))
}

/// Tells a load balancer whether this instance can take locks.
#[get("/ready")]
async fn ready(locks: web::Data<LockManager>) -> Result<&'static str, LockError> {
    locks.check().await?;
    Ok("ready\n")
}

#[actix_web::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // Always prints warnings, such as that a lock was lost, and ignores `RUST_LOG`. `fmt::init()` reads that variable,
    // but if it is unset and any crate turns on the feature `env-filter`, it prints only errors.
    tracing_subscriber::fmt().init();
    let url = env::var("LOCK_URL").map_err(|_| "LOCK_URL is not set")?;
    let locks = LockManager::builder().key_prefix("lock:").connect(url).await?;
    locks.install();

    let data = web::Data::new(locks.clone());
    let run_to_end = RunToEnd::new(&locks);
    let app = move || {
        App::new().app_data(data.clone()).service(pay).service(ready).wrap(run_to_end.clone())
    };

    // Spawn jobs and leaders here.

    // `shutdown_signal` turns off the server's own handling of signals, so this has to cover both.
    let mut sigterm = signal(SignalKind::terminate())?;
    let mut ctrl_c = signal(SignalKind::interrupt())?;
    let stop = async move {
        tokio::select! {
            _ = sigterm.recv() => {}
            _ = ctrl_c.recv() => {}
        }
        // Before the server stops, because its workers then drop the handlers that still run.
        locks.shutdown_within(Duration::from_secs(8)).await;
    };

    let server = HttpServer::new(app)
        .shutdown_signal(stop)
        .shutdown_timeout(1) // seconds for the connections that are still open then
        .bind(env::var("ADDRESS").unwrap_or("127.0.0.1:3000".into()))?;
    println!("listening on http://{}", server.addrs()[0]);
    Ok(server.run().await?)
}

#[cfg(test)]
mod tests {
    use actix_web::test::{TestRequest, call_service, init_service, read_body};
    use lock_runtime::testing::TestStore;

    use super::*;

    /// Sends a payment to an instance of the service, and returns the status and the body.
    async fn send(store: &TestStore) -> (StatusCode, web::Bytes) {
        let locks = store.manager();
        let app = init_service(App::new().service(pay).wrap(RunToEnd::new(&locks))).await;
        let request = TestRequest::post().uri("/shops/acme/orders/7/pay").to_request();
        let response = locks.scope(call_service(&app, request)).await;
        (response.status(), read_body(response).await)
    }

    #[actix_web::test]
    async fn pays_only_while_the_order_is_free() {
        tokio::time::pause();
        let store = TestStore::new();
        let held = store.peer().manager().lock("order:acme:7").await.unwrap();
        assert_eq!(send(&store).await.0, StatusCode::CONFLICT);

        held.release().await.unwrap();
        assert_eq!(send(&store).await.0, StatusCode::OK);
    }

    #[actix_web::test]
    async fn hides_the_store_from_clients() {
        tokio::time::pause();
        let store = TestStore::new();
        store.disconnect();

        let (status, body) = send(&store).await;

        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(body, "temporarily unavailable; try again later");
    }
}
