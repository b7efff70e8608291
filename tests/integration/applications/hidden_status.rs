//! `once` refuses a response whose status it cannot read.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix_web::http::StatusCode as ActixStatus;
use actix_web::{Either, HttpResponse, Responder, web};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::{Extension, Json};
use lock_runtime::{LockError, LockManager, redis_lock};

/// A response type of the application.
#[derive(Clone)]
struct Reply;

impl IntoResponse for Reply {
    fn into_response(self) -> Response {
        StatusCode::SERVICE_UNAVAILABLE.into_response()
    }
}

/// Data, and no response.
#[derive(Clone)]
struct Receipt;

/// Returns the error of a call, and checks that the work is recorded exactly if there is none.
async fn refusal<T>(call: impl Future<Output = Result<T, LockError>>) -> Option<String> {
    let locks = LockManager::in_memory();
    let error = locks.scope(call).await.err();
    assert_eq!(locks.record("hook").await.unwrap().is_some(), error.is_none());
    assert_eq!(locks.holder("hook").await.unwrap(), None);
    assert!(matches!(error, None | Some(LockError::InvalidOption { .. })), "{error:?}");
    error.map(|error| error.to_string())
}

/// Returns the [`refusal`] of a handler with this return type and body, which must not run if it is refused.
macro_rules! refusal_of {
    ($output:ty { $body:expr }) => {{
        static HAS_RUN: AtomicBool = AtomicBool::new(false);
        #[redis_lock(key = "hook", ttl = "30s", once = "1h", done = $body, on_cancel = "stop")]
        async fn handler() -> Result<$output, LockError> {
            HAS_RUN.store(true, Ordering::Relaxed);
            $body
        }

        let refusal = refusal(handler()).await;
        assert_eq!(HAS_RUN.load(Ordering::Relaxed), refusal.is_none());
        refusal
    }};
}

#[tokio::test]
async fn refuses_a_status_that_it_cannot_read() {
    fn reply() -> impl Responder {
        ("text", ActixStatus::BAD_GATEWAY)
    }
    type JsonOrResponse = Either<web::Json<Vec<u8>>, HttpResponse>;

    for (refusal, name) in [
        (refusal_of!(Reply { Ok(Reply) }), "Reply"),
        (refusal_of!((HeaderMap, Reply) { Ok((HeaderMap::new(), Reply)) }), "Reply)"),
        (refusal_of!(Result < (Reply,), StatusCode > { Ok(Ok((Reply,))) }), "Reply,)"),
        (refusal_of!(impl Responder { Ok(reply()) }), "StatusCode"),
        (refusal_of!(impl Responder { Ok(HttpResponse::BadGateway()) }), "HttpResponseBuilder"),
        (refusal_of!(JsonOrResponse { Ok(Either::Left(web::Json(Vec::new()))) }), "Either"),
    ] {
        let refusal = refusal.expect(name);
        assert!(refusal.contains(name) && refusal.contains("`Response`"), "{refusal}");
    }
}

#[tokio::test]
async fn records_a_type_without_a_status() {
    let refusals = [
        refusal_of!(() { Ok(()) }),
        refusal_of!(Receipt { Ok(Receipt) }),
        refusal_of!(String { Ok(String::new()) }),
        refusal_of!(Option<String> { Ok(None) }),
        refusal_of!(Vec<StatusCode> { Ok(Vec::new()) }),
        refusal_of!(Result < Receipt, StatusCode > { Ok(Ok(Receipt)) }),
        refusal_of!(Json<Duration> { Ok(Json(Duration::ZERO)) }),
        refusal_of!(Redirect { Ok(Redirect::to("/")) }),
        refusal_of!((Extension<Receipt>, Html<&'static str>) { Ok((Extension(Receipt), Html(""))) }),
        refusal_of!((StatusCode, Reply) { Ok((StatusCode::OK, Reply)) }),
        refusal_of!(impl Responder { Ok(web::Json(Duration::ZERO)) }),
        refusal_of!(impl IntoResponse { Ok(([("a", "b")], "text")) }),
    ];
    assert!(refusals.iter().all(Option::is_none), "{refusals:#?}");
}

#[tokio::test]
async fn reads_an_opaque_status_in_a_task_of_its_own() {
    #[redis_lock(key = "hook:<status>", ttl = "30s", once = "1h", done = Ok(StatusCode::OK), on_cancel = "finish")]
    async fn handle(status: u16) -> Result<impl IntoResponse, LockError> {
        Ok(StatusCode::from_u16(status).unwrap())
    }

    let locks = LockManager::in_memory();
    for (status, second) in [(201, 200), (503, 503)] {
        for expected in [status, second] {
            assert_eq!(locks.scope(handle(status)).await.into_response().status(), expected);
        }
    }
}

#[tokio::test]
async fn refuses_a_response_of_a_generic_function() {
    const KEY: &str = "hook";
    #[redis_lock(key = KEY, ttl = "30s", once = "1h", done = Ok(output), on_cancel = "stop")]
    async fn handle<R>(output: R) -> Result<R, LockError> {
        Ok(output)
    }

    assert!(refusal(handle(StatusCode::BAD_GATEWAY.into_response())).await.is_some());
    assert!(refusal(handle((StatusCode::BAD_GATEWAY, "text"))).await.is_some());
    assert!(refusal(handle(HttpResponse::BadGateway().finish())).await.is_some());
    assert!(refusal(handle(("text", ActixStatus::BAD_GATEWAY))).await.is_some());
    assert_eq!(refusal(handle(Duration::ZERO)).await, None);
}
