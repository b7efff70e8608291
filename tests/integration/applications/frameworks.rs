//! The responses of web frameworks when the lock fails.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use actix_web::{App, HttpResponse, web};
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::handler::Handler;
use axum::http::{Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use harness::{Server, eventually};
use lock_runtime::testing::TestStore;
use lock_runtime::{LockError, LockManager, redis_lock};
use redis::AsyncTypedCommands;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tower::ServiceExt as _;

use crate::support::{PATIENCE, occupy, setup, wait_until_absent};

/// The state of the handlers.
#[derive(Clone)]
struct Shop {
    locks: LockManager,
    /// The store in which the bodies lose their lock, if they should.
    losing_in: Option<TestStore>,
}

impl Shop {
    async fn work(&self) {
        if let Some(store) = &self.losing_in {
            store.take_away("order:7");
            pending::<()>().await;
        }
    }
}

type Reply = (u16, Option<String>, String);

mod by_axum {
    use super::*;

    #[redis_lock(key = "order:7", ttl = "30s", manager = shop.locks)]
    pub(super) async fn result(State(shop): State<Shop>) -> Result<&'static str, LockError> {
        shop.work().await;
        Ok("paid")
    }

    #[redis_lock(key = "order:7", ttl = "30s", manager = shop.locks)]
    pub(super) async fn response(State(shop): State<Shop>) -> Response {
        shop.work().await;
        (StatusCode::OK, "paid").into_response()
    }

    pub(super) async fn call<T: 'static>(handler: impl Handler<T, Shop>, shop: &Shop) -> Reply {
        let request = Request::post("/orders/7").body(Body::empty()).unwrap();
        let response = handler.call(request, shop.clone()).await;
        let status = response.status().as_u16();
        let retry = response.headers().get(header::RETRY_AFTER);
        let retry = retry.map(|value| value.to_str().unwrap().to_owned());
        let body = axum::body::to_bytes(response.into_body(), 10_000).await.unwrap();
        (status, retry, String::from_utf8(body.into()).unwrap())
    }
}

mod by_actix {
    use super::*;

    #[redis_lock(key = "order:7", ttl = "30s", manager = shop.locks)]
    async fn result(shop: web::Data<Shop>) -> Result<&'static str, LockError> {
        shop.work().await;
        Ok("paid")
    }

    #[redis_lock(key = "order:7", ttl = "30s", manager = shop.locks)]
    async fn response(shop: web::Data<Shop>) -> HttpResponse {
        shop.work().await;
        HttpResponse::Ok().body("paid")
    }

    /// actix-web turns the handler into a `struct request`. A local variable `request` in the expansion would then be a
    /// pattern that matches this struct.
    #[actix_web::post("/routed")]
    #[redis_lock(key = "order:7", ttl = "30s", manager = shop.locks)]
    async fn request(shop: web::Data<Shop>) -> Result<HttpResponse, LockError> {
        shop.work().await;
        Ok(HttpResponse::Ok().body("paid"))
    }

    pub(super) const PATHS: [&str; 3] = ["/result", "/response", "/routed"];

    pub(super) fn routes(shop: &Shop) -> impl FnOnce(&mut web::ServiceConfig) {
        let shop = web::Data::new(shop.clone());
        |config| {
            config.app_data(shop);
            config.route("/result", web::post().to(result));
            config.route("/response", web::post().to(response));
            config.service(request);
        }
    }

    pub(super) async fn call(path: &str, shop: &Shop) -> Reply {
        let app = actix_web::test::init_service(App::new().configure(routes(shop))).await;
        let call = actix_web::test::TestRequest::post().uri(path).to_request();
        let response = actix_web::test::call_service(&app, call).await;
        let status = response.status().as_u16();
        let retry = response.headers().get("retry-after");
        let retry = retry.map(|value| value.to_str().unwrap().to_owned());
        let body = actix_web::test::read_body(response).await;
        (status, retry, String::from_utf8(body.into()).unwrap())
    }
}

/// Returns the responses of all handlers of both frameworks.
async fn replies(shop: &Shop) -> Vec<Reply> {
    let mut replies = vec![
        by_axum::call(by_axum::result, shop).await,
        by_axum::call(by_axum::response, shop).await,
    ];
    for path in by_actix::PATHS {
        replies.push(by_actix::call(path, shop).await);
    }
    replies
}

/// Fails if the body of a response contains details that belong in a log, such as the digits of an address.
fn assert_discreet(body: &str) {
    assert!(!body.is_empty() && !body.contains('\n'), "{body:?}");
    assert!(!body.contains(char::is_numeric), "{body:?}");
    for secret in ["order", "another program", "redis"] {
        assert!(!body.contains(secret), "{body:?}");
    }
}

#[actix_web::test]
async fn returns_the_handlers_response_with_a_free_lock() {
    let (_server, locks, mut redis) = setup().await;
    for reply in replies(&Shop { locks, losing_in: None }).await {
        assert_eq!(reply, (200, None, "paid".to_owned()));
    }
    assert!(!redis.exists("order:7").await.unwrap());
}

#[actix_web::test]
async fn returns_409_with_retry_after_when_busy() {
    let (_server, locks, mut redis) = setup().await;
    let shop = Shop { locks, losing_in: None };
    occupy(&mut redis, "order:7", Duration::from_secs(170)).await;
    for (status, retry, body) in replies(&shop).await {
        assert_eq!((status, retry.as_deref()), (409, Some("1")), "{body}");
        assert_discreet(&body);
    }
}

/// One layer for the whole application can replace the responses to lock failures.
#[actix_web::test]
async fn middleware_replaces_responses_by_their_error() {
    use actix_web::dev::Service as _;

    async fn replace(response: Response) -> Response {
        match response.extensions().get::<Arc<LockError>>() {
            Some(error) if error.is_busy() => StatusCode::LOCKED.into_response(),
            _ => response,
        }
    }
    let locks = LockManager::in_memory();
    let _guard = locks.lock("order:7").await.unwrap();
    let shop = Shop { locks, losing_in: None };
    let app = Router::new()
        .route("/result", post(by_axum::result))
        .route("/response", post(by_axum::response))
        .layer(axum::middleware::map_response(replace))
        .with_state(shop.clone());
    for path in ["/result", "/response"] {
        let request = Request::post(path).body(Body::empty()).unwrap();
        assert_eq!(app.clone().oneshot(request).await.unwrap().status(), StatusCode::LOCKED);
    }

    let app = App::new().configure(by_actix::routes(&shop)).wrap_fn(|request, service| {
        let response = service.call(request);
        async {
            let response = response.await?;
            let error = response.response().error().and_then(|error| error.as_error::<LockError>());
            assert!(error.is_some_and(LockError::is_busy));
            Ok(response)
        }
    });
    let app = actix_web::test::init_service(app).await;
    for path in by_actix::PATHS {
        let request = actix_web::test::TestRequest::post().uri(path).to_request();
        assert_eq!(actix_web::test::call_service(&app, request).await.status(), 409);
    }
}

#[actix_web::test]
async fn returns_503_when_the_store_is_unavailable() {
    let (server, locks, _) = setup().await;
    let shop = Shop { locks, losing_in: None };
    server.kill();
    for (status, retry, body) in replies(&shop).await {
        assert_eq!((status, retry), (503, None), "{body}");
        assert_discreet(&body);
    }
}

#[actix_web::test]
async fn returns_500_when_the_store_refuses_the_login() {
    let server = Server::start().await;
    let locks = LockManager::builder()
        .key_prefix("")
        .connect_lazy(server.url_as("unknown", "wrong"))
        .unwrap();
    for (status, retry, body) in replies(&Shop { locks, losing_in: None }).await {
        assert_eq!((status, retry), (500, None), "{body}");
        assert_discreet(&body);
    }
}

#[actix_web::test]
async fn returns_503_when_the_lock_is_lost() {
    let store = TestStore::new();
    let shop = Shop { locks: store.manager(), losing_in: Some(store) };
    for (status, retry, body) in replies(&shop).await {
        assert_eq!((status, retry), (503, None), "{body}");
        assert_discreet(&body);
    }
}

#[redis_lock(key = "order:<id>", ttl = "5s", manager = locks)]
async fn by_id(locks: &LockManager, id: &str) -> Response {
    "paid".into_response()
}

#[tokio::test(start_paused = true)]
async fn returns_400_for_an_invalid_value() {
    let locks = LockManager::in_memory();
    assert_eq!(by_id(&locks, "7").await.status(), 200);
    assert_eq!(by_id(&locks, "").await.status(), 400);
    assert_eq!(by_id(&locks, &"7".repeat(600)).await.status(), 400);
}

#[redis_lock(key = "order:7", ttl = "30s", manager = store.manager())]
async fn failing(store: &TestStore) -> Response {
    store.take_away("order:7"); // the body ends before it can be stopped
    StatusCode::IM_A_TEAPOT.into_response()
}

#[tokio::test(start_paused = true)]
async fn keeps_a_failure_of_the_body_when_the_lock_is_lost() {
    assert_eq!(failing(&TestStore::new()).await.status(), StatusCode::IM_A_TEAPOT);
}

/// Locked functions that return an error type of a framework.
mod errors {
    use super::*;

    macro_rules! returns {
        ($($name:ident: $error:ty,)*) => {$(
            #[redis_lock(key = "order:7", ttl = "5s", manager = locks)]
            pub(super) async fn $name(locks: &LockManager) -> Result<(), $error> {
                Ok(())
            }
        )*};
    }
    returns! {
        axum_status: StatusCode,
        axum_text: (StatusCode, &'static str),
        axum_string: (StatusCode, String),
        axum_response: Response,
        axum_error: axum::response::ErrorResponse,
        actix_status: actix_web::http::StatusCode,
        actix_error: actix_web::Error,
    }
}

#[tokio::test(start_paused = true)]
async fn converts_lock_failures_into_the_error_types_of_frameworks() {
    let locks = LockManager::in_memory();
    errors::axum_status(&locks).await.unwrap();
    let _guard = locks.lock("order:7").await.unwrap();

    assert_eq!(errors::axum_status(&locks).await.unwrap_err(), StatusCode::CONFLICT);
    let (status, text) = errors::axum_text(&locks).await.unwrap_err();
    assert_eq!(status, StatusCode::CONFLICT);
    assert_eq!(errors::axum_string(&locks).await.unwrap_err(), (status, text.to_owned()));
    let response = errors::axum_response(&locks).await.unwrap_err();
    assert!(response.headers().contains_key(header::RETRY_AFTER));
    let response = Err::<(), _>(errors::axum_error(&locks).await.unwrap_err()).into_response();
    assert_eq!(response.status(), status);
    assert_eq!(errors::actix_status(&locks).await.unwrap_err().as_u16(), 409);
    assert_eq!(errors::actix_error(&locks).await.unwrap_err().error_response().status(), 409);
}

#[redis_lock(key = "debug:<id>", ttl = "5s", manager = locks, lease = held)]
#[axum::debug_handler]
async fn checked(State(locks): State<LockManager>, id: String) -> Result<String, LockError> {
    assert!(!held.is_lost());
    Ok(id)
}

#[tokio::test(start_paused = true)]
async fn binds_the_lease_above_debug_handler() {
    assert_eq!(checked(State(LockManager::in_memory()), "7".to_owned()).await.unwrap(), "7");
}

// `debug_handler` copies the body of a function that returns `impl Trait`, and a copy is no second function with its key.
#[redis_lock(key = "above:<id>", ttl = "5s", once = "1h", done = Ok("again"), on_cancel = "stop")]
#[axum::debug_handler]
async fn once_above(id: String) -> Result<impl IntoResponse, LockError> {
    Ok("first")
}

#[axum::debug_handler]
#[redis_lock(key = "below:<id>", ttl = "5s", once = "1h", done = Ok("again"), on_cancel = "stop")]
async fn once_below(id: String) -> Result<impl IntoResponse, LockError> {
    Ok("first")
}

#[tokio::test]
async fn accepts_once_in_a_function_that_debug_handler_copies() {
    let locks = LockManager::in_memory();
    locks.scope(once_above("7".to_owned())).await.unwrap();
    locks.scope(once_below("7".to_owned())).await.unwrap();
    assert_eq!(locks.records("").await.unwrap().len(), 2);
}

/// A web server drops the future of the handler when its client disconnects.
#[tokio::test]
async fn frees_the_lock_when_the_client_disconnects() {
    #[redis_lock(key = "disconnected-client", ttl = "30s", manager = locks)]
    async fn handle(State(locks): State<LockManager>) -> Result<(), LockError> {
        pending().await
    }

    let (_server, locks, mut redis) = setup().await;
    let app = Router::new().route("/", get(handle)).with_state(locks);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, app).into_future());
    let mut client = TcpStream::connect(addr).await.unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nHost: shop\r\n\r\n").await.unwrap();
    let is_held = async || redis.exists("disconnected-client").await.unwrap();
    eventually("the lock is held", PATIENCE, is_held).await;
    drop(client);
    wait_until_absent(&mut redis, "disconnected-client", PATIENCE).await;
}
