//! `once` on handlers: an error status is a failure, also inside `Ok`.

use actix_web::HttpResponse;
use actix_web::http::StatusCode as ActixStatus;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use lock_runtime::{LockError, LockManager, redis_lock};

/// Checks which statuses leave a record, for a handler with this return type and body.
macro_rules! check {
    (|$status:ident: $kind:ty| -> $output:ty { $body:expr }) => {{
        #[redis_lock(key = "hook", ttl = "30s", once = "1h", done = $body)]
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

#[tokio::test]
async fn records_no_error_status_of_axum() {
    check!(|status: StatusCode| -> Response { status.into_response() });
    check!(|status: StatusCode| -> Reply<Response> { Ok(status.into_response()) });
    check!(|status: StatusCode| -> Reply<StatusCode> { Ok(status) });
    check!(|status: StatusCode| -> Reply<(StatusCode, &'static str)> { Ok((status, "text")) });
    check!(|status: StatusCode| -> Reply<impl IntoResponse> { Ok((status, [("a", "b")], "text")) });
}

#[tokio::test]
async fn finds_the_status_in_each_tuple_of_axum() {
    const HEADERS: [(&str, &str); 1] = [("retry-after", "5")];
    check!(|status: StatusCode| -> Reply<impl IntoResponse> { Ok((HEADERS, status)) });
    check!(|status: StatusCode| -> Reply<impl IntoResponse> {
        Ok((HEADERS, HEADERS, status.into_response()))
    });
    check!(|status: StatusCode| -> Reply<impl IntoResponse> { Ok((HEADERS, (status, "text"))) });
    check!(|status: StatusCode| -> Reply<impl IntoResponse> { Ok((status, StatusCode::OK)) });
    check!(|status: StatusCode| -> Reply<impl IntoResponse> {
        Ok((status.into_response().into_parts().0, "text"))
    });
    check!(|status: StatusCode| -> Reply<impl IntoResponse> {
        Ok((status.into_response().map(drop), "text"))
    });
}

#[tokio::test]
async fn records_no_error_status_of_actix() {
    check!(|status: ActixStatus| -> HttpResponse { HttpResponse::new(status) });
    check!(|status: ActixStatus| -> Reply<HttpResponse> { Ok(HttpResponse::new(status)) });
    check!(|status: ActixStatus| -> Reply<impl actix_web::Responder> { Ok(("text", status)) });
}
