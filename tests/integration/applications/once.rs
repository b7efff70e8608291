//! `once` on handlers: an error status is a failure, also inside `Ok`.

use actix_web::HttpResponse;
use actix_web::http::StatusCode as ActixStatus;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use lock_runtime::{LockError, LockManager, redis_lock};

// With `once`, a key without a placeholder has to be a constant.
const HOOK: &str = "hook";
const A: &str = "a";
const ABOVE: &str = "above";
const BELOW: &str = "below";

/// Checks which statuses leave a record, for a handler with this return type and body.
macro_rules! check {
    (|$status:ident: $kind:ty| -> $output:ty { $body:expr }) => {{
        #[redis_lock(key = HOOK, ttl = "30s", once = "1h", done = $body, on_cancel = "stop")]
        async fn handler($status: $kind) -> $output {
            $body
        }

        for (status, is_recorded) in [(200, true), (303, true), (404, false), (503, false)] {
            let locks = LockManager::in_memory();
            let _response = locks.scope(handler(status.try_into().unwrap())).await;
            let record = locks.record("hook").await.unwrap();
            assert_eq!(record.is_some(), is_recorded, "{status} in {}", stringify!($output));
        }
    }};
}

type Reply<T> = Result<T, LockError>;

#[tokio::test(start_paused = true)]
async fn records_no_error_status_of_axum() {
    check!(|status: StatusCode| -> Response { status.into_response() });
    check!(|status: StatusCode| -> Reply<Response> { Ok(status.into_response()) });
    check!(|status: StatusCode| -> Reply<StatusCode> { Ok(status) });
    check!(|status: StatusCode| -> Reply<(StatusCode, &'static str)> { Ok((status, "text")) });
    check!(|status: StatusCode| -> Reply<impl IntoResponse> { Ok((status, [("a", "b")], "text")) });
}

#[tokio::test(start_paused = true)]
async fn finds_the_status_in_each_tuple_of_axum() {
    // With `impl IntoResponse`, the tuples would be converted, and their status read from the response.
    const HEADERS: [(&str, &str); 1] = [("retry-after", "5")];
    check!(|status: StatusCode| -> Reply<impl Sized> { Ok((HEADERS, status)) });
    check!(|status: StatusCode| -> Reply<impl Sized> {
        Ok((HEADERS, HEADERS, status.into_response()))
    });
    check!(|status: StatusCode| -> Reply<impl Sized> { Ok((HEADERS, (status, "text"))) });
    check!(|status: StatusCode| -> Reply<impl Sized> { Ok((status, StatusCode::OK)) });
    check!(|status: StatusCode| -> Reply<impl Sized> {
        Ok((status.into_response().into_parts().0, "text"))
    });
    check!(|status: StatusCode| -> Reply<impl Sized> {
        Ok((status.into_response().map(drop), "text"))
    });
}

#[tokio::test(start_paused = true)]
async fn records_no_error_status_of_actix() {
    check!(|status: ActixStatus| -> HttpResponse { HttpResponse::new(status) });
    check!(|status: ActixStatus| -> Reply<HttpResponse> { Ok(HttpResponse::new(status)) });
    check!(|status: ActixStatus| -> Reply<impl actix_web::Responder> { Ok(("text", status)) });
}

/// Hides the status from the compiler.
fn reply(status: StatusCode) -> impl IntoResponse {
    (status, "text")
}

#[tokio::test(start_paused = true)]
async fn records_no_error_status_behind_impl_into_response() {
    check!(|status: StatusCode| -> Result<impl IntoResponse, LockError> { Ok(reply(status)) });
    check!(|status: StatusCode| -> Reply<impl IntoResponse> { Ok(reply(status)) });
    check!(|status: StatusCode| -> Reply<impl IntoResponse + Send + use<>> { Ok(reply(status)) });
    check!(|status: StatusCode| -> Reply<impl IntoResponse> { Ok(([("a", "b")], reply(status))) });
    check!(|status: StatusCode| -> impl IntoResponse { Reply::Ok(reply(status)) });
    check!(|status: StatusCode| -> impl axum::response::IntoResponse { status.into_response() });
    check!(|status: StatusCode| -> Result<impl IntoResponse, impl IntoResponse> {
        Reply::Ok(reply(status))
    });
}

#[tokio::test(start_paused = true)]
async fn records_no_error_in_a_nested_result() {
    fn text<S: Copy + Into<u16>>(status: S) -> Result<String, S> {
        if status.into() < 400 { Ok(String::new()) } else { Err(status) }
    }

    check!(|status: StatusCode| -> Reply<impl IntoResponse> { Ok(text(status)) });
    check!(|status: StatusCode| -> Reply<Result<String, StatusCode>> { Ok(text(status)) });
    check!(|status: StatusCode| -> Reply<Result<StatusCode, String>> { Ok(Ok(status)) });
    check!(|status: StatusCode| -> Reply<Result<StatusCode, StatusCode>> {
        Ok(text(status).map(|_| status))
    });
    check!(|status: ActixStatus| -> Reply<actix_web::Result<HttpResponse>> {
        Ok(Ok(HttpResponse::new(status)))
    });
    check!(|status: ActixStatus| -> Reply<Option<HttpResponse>> {
        Ok((status != 404).then(|| HttpResponse::new(status)))
    });
}

#[tokio::test(start_paused = true)]
async fn converts_done_and_or_else_like_the_body() {
    #[redis_lock(key = A, ttl = "30s", once = "1h", done = Err(StatusCode::GONE), on_cancel = "stop")]
    async fn refuses(name: &str) -> Result<impl IntoResponse, StatusCode> {
        Ok(name.to_owned())
    }

    #[redis_lock(key = "b", ttl = "30s")]
    #[redis_lock(
        key = "c", ttl = "30s", once = "1h", done = Ok(reply(StatusCode::GONE)),
        or_else = |_| Ok(reply(StatusCode::LOCKED)), on_cancel = "stop",
    )]
    async fn accepts() -> Reply<impl IntoResponse> {
        Ok(reply(StatusCode::CREATED))
    }

    let locks = LockManager::in_memory();
    for expected in [200, 410] {
        assert_eq!(locks.scope(refuses("text")).await.into_response().status(), expected);
    }
    let status = async || locks.scope(accepts()).await.into_response().status();
    let held = locks.lock("c").await.unwrap();
    assert_eq!(status().await, 423);
    held.release().await.unwrap();
    assert_eq!([status().await, status().await], [201, 410]);
}

/// Only the last attribute can convert the response, so the first one would not see a 503.
#[tokio::test(start_paused = true)]
async fn refuses_a_hidden_status_above_another_done() {
    #[redis_lock(key = "b", ttl = "30s", once = "1h", done = Ok(reply(StatusCode::ACCEPTED)), on_cancel = "stop")]
    #[redis_lock(key = "d", ttl = "30s", once = "1h", done = Ok(reply(StatusCode::GONE)), on_cancel = "stop")]
    async fn fails() -> Reply<impl IntoResponse> {
        Ok(reply(StatusCode::SERVICE_UNAVAILABLE))
    }

    let locks = LockManager::in_memory();
    let error = locks.scope(fails()).await.err().unwrap();
    assert!(error.to_string().contains("cannot read the status"), "{error}");
    assert_eq!(locks.records("").await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn converts_nothing_that_the_signature_fixes() {
    type Status<E> = Result<StatusCode, E>;

    check!(|status: StatusCode| -> Status<impl IntoResponse> { Reply::Ok(status) });
    check!(|status: StatusCode| -> Reply<impl IntoResponse + Copy> { Ok(status) });
    check!(|status: StatusCode| -> Reply<(StatusCode, impl IntoResponse)> { Ok((status, "text")) });
}

#[tokio::test(start_paused = true)]
async fn reads_the_status_through_instrument() {
    #[tracing::instrument(err)]
    #[redis_lock(key = ABOVE, ttl = "30s", once = "1h", done = Ok((status, "done")), on_cancel = "stop")]
    async fn above(status: StatusCode) -> Reply<impl IntoResponse> {
        Ok((status, "text"))
    }

    #[redis_lock(key = BELOW, ttl = "30s", once = "1h", done = Ok((status, "done")), on_cancel = "stop")]
    #[tracing::instrument(err)]
    async fn below(status: StatusCode) -> Reply<impl IntoResponse> {
        Ok((status, "text"))
    }

    let locks = LockManager::in_memory();
    for status in [StatusCode::BAD_GATEWAY, StatusCode::OK] {
        assert_eq!(locks.scope(above(status)).await.into_response().status(), status);
        assert_eq!(locks.scope(below(status)).await.into_response().status(), status);
        for key in ["above", "below"] {
            assert_eq!(locks.record(key).await.unwrap().is_some(), status.is_success(), "{key}");
        }
    }
}
