//! Streamed responses under a lock.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use actix_web::{HttpResponse, web};
use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::header::CONTENT_LENGTH;
use axum::routing::post;
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use lock_runtime::{Lease, LockError, LockManager};
use redis::AsyncTypedCommands as _;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::servers::{receives, request, reset, serve_actix, serve_axum};
use crate::support::{PATIENCE, ms, setup, wait_until_absent};

/// The end of a complete response.
const LAST_CHUNK: &str = "\r\n0\r\n\r\n";

async fn export(locks: LockManager, go_on: Arc<Notify>) -> impl Stream<Item = io::Result<Bytes>> {
    let last = stream::once(go_on.notified_owned().map(|()| "last row"));
    let rows = stream::iter(["first row"]).chain(last).map(|row| Ok(row.into()));
    locks.lock("export").ttl(ms(5_000)).await.unwrap().stream(rows)
}

/// Serves an export with both frameworks. Its last row waits for the returned signal.
async fn serve(locks: LockManager) -> ([SocketAddr; 2], Arc<Notify>) {
    let go_on = Arc::new(Notify::new());
    let signal = Arc::clone(&go_on);
    let rows = move || export(locks.clone(), Arc::clone(&go_on));
    let same = rows.clone();
    let axum = post(move || rows().map(Body::from_stream));
    let actix = move || same().map(|rows| HttpResponse::Ok().streaming(rows));
    let actix = serve_actix(move |routes| _ = routes.route("/", web::post().to(actix.clone())));
    ([serve_axum(Router::new().route("/", axum)).await, actix], signal)
}

async fn begin(address: SocketAddr) -> TcpStream {
    let mut client = request(address).await;
    assert!(receives(&mut client, "first row").await);
    client
}

#[tokio::test]
async fn holds_the_lock_until_the_end_of_the_response() {
    let (_server, locks, mut redis) = setup().await;
    let (addresses, go_on) = serve(locks).await;
    for address in addresses {
        let mut client = begin(address).await;
        assert!(redis.exists("export").await.unwrap());
        go_on.notify_one();
        assert!(receives(&mut client, &format!("last row{LAST_CHUNK}")).await);
        assert!(!redis.exists("export").await.unwrap());
    }
}

#[tokio::test]
async fn aborts_the_response_at_a_loss() {
    let (_server, locks, mut redis) = setup().await;
    for address in serve(locks).await.0 {
        let mut client = begin(address).await;
        redis.del("export").await.unwrap();
        assert!(!receives(&mut client, LAST_CHUNK).await);
    }
}

#[tokio::test]
async fn aborts_the_response_at_a_loss_that_the_release_finds() {
    let (_server, locks, mut redis) = setup().await;
    let (addresses, go_on) = serve(locks).await;
    for address in addresses {
        let mut client = begin(address).await;
        redis.del("export").await.unwrap();
        go_on.notify_waiters();
        assert!(!receives(&mut client, LAST_CHUNK).await);
    }
}

#[tokio::test]
async fn releases_the_lock_when_the_client_leaves() {
    let (_server, locks, mut redis) = setup().await;
    for address in serve(locks).await.0 {
        reset(begin(address).await);
        wait_until_absent(&mut redis, "export", PATIENCE).await;
    }
}

#[tokio::test(start_paused = true)]
async fn frees_the_lock_of_a_stalled_reader_after_max_hold() {
    let locks = LockManager::in_memory();
    let guard = locks.lock("export").max_hold(ms(60_000)).await.unwrap();
    let mut rows = guard.stream(stream::repeat(1).map(Ok::<_, LockError>));
    assert_eq!(rows.next().await.unwrap().unwrap(), 1);
    let _next = locks.lock("export").wait(ms(100_000)).await.unwrap();
    assert!(rows.next().await.unwrap().unwrap_err().is_lost());
    assert!(rows.next().await.is_none() && rows.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn drops_the_stream_before_the_release() {
    struct Cursor(Lease);
    impl Drop for Cursor {
        fn drop(&mut self) {
            assert!(!self.0.is_lost());
        }
    }

    for read in 0..=2 {
        let guard = LockManager::in_memory().lock("export").await.unwrap();
        let cursor = Cursor(guard.lease());
        let rows = stream::iter([()]).map(move |()| Ok::<_, LockError>(size_of_val(&cursor)));
        assert_eq!(guard.stream(rows).take(read).count().await, read.min(1));
    }
}

#[tokio::test(start_paused = true)]
async fn records_only_a_stream_that_ends_without_an_error() {
    let locks = LockManager::in_memory();
    let export = || locks.lock("export").once(ms(600_000)).wait(PATIENCE);
    for (first, read) in [(Err(io::Error::other("no row")), 3), (Ok(()), 1), (Ok(()), 3)] {
        export().await.unwrap().stream(stream::iter([first, Ok(())])).take(read).count().await;
    }
    assert!(export().await.unwrap_err().is_done());
}

#[tokio::test]
async fn records_a_download_with_a_content_length() {
    let locks = LockManager::in_memory();
    let download = move || {
        let request = locks.lock("download").once(ms(600_000)).wait(PATIENCE);
        async move {
            let rows = stream::iter(["first row", "last row"]).map(io::Result::Ok);
            let body = Body::from_stream(request.await?.stream(rows));
            Ok::<_, LockError>(([(CONTENT_LENGTH, "17")], body))
        }
    };
    let address = serve_axum(Router::new().route("/", post(download))).await;

    let mut first = request(address).await;
    assert!(receives(&mut first, "\r\n\r\nfirst rowlast row").await);
    let mut status = [0; 12];
    request(address).await.read_exact(&mut status).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 409");
}
