//! Clients that disconnect in the middle of a payment, with `RunToEnd` and without.

use std::convert::Infallible;
use std::future::pending;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use actix_web::middleware::Condition;
use actix_web::web;
use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn, map_response};
use axum::response::Response;
use axum::routing::post;
use futures_util::FutureExt as _;
use harness::eventually;
use lock_runtime::{LockError, LockManager, RunToEnd, redis_lock};
use tokio::net::TcpStream;
use tokio::sync::{RwLock, SetOnce};
use tokio::time::Instant;
use tower::util::option_layer;
use tower::{Layer as _, Service as _, ServiceExt as _, service_fn};
use tracing::{Instrument as _, Span};

use crate::servers::{receives, request, reset, serve_actix, serve_axum};
use crate::support::PATIENCE;

#[derive(Debug, Clone, Copy)]
enum Framework {
    Axum,
    Actix,
}

struct Shop {
    locks: LockManager,
    charges: AtomicU32,
    bank_replies: SetOnce<()>,
    is_paid: AtomicBool,
    /// Read-locked for as long as the server waits for a response.
    serving: RwLock<()>,
}

impl Shop {
    async fn open(framework: Framework, runs_to_end: bool) -> (Arc<Self>, SocketAddr) {
        let shop = Arc::new(Self {
            locks: LockManager::in_memory(),
            charges: AtomicU32::new(0),
            bank_replies: SetOnce::new(),
            is_paid: AtomicBool::new(false),
            serving: RwLock::new(()),
        });
        let (inner, outer, layer) = (shop.clone(), shop.clone(), RunToEnd::new(&shop.locks));
        let pay = move || inner.clone().pay();
        let address = match framework {
            Framework::Axum => {
                let serve =
                    move |request: Request, next: Next| outer.clone().serve(next.run(request));
                let routes = Router::new().route("/", post(pay));
                serve_axum(
                    routes.layer(option_layer(runs_to_end.then_some(layer))).layer(from_fn(serve)),
                )
                .await
            }
            Framework::Actix => serve_actix(move |routes| {
                let outer = outer.clone();
                let route = web::resource("/")
                    .post(pay.clone())
                    .wrap(Condition::new(runs_to_end, layer.clone()));
                routes.service(route.wrap_fn(move |request, next| {
                    outer.clone().serve(actix_web::dev::Service::call(next, request))
                }));
            }),
        };
        (shop, address)
    }

    async fn serve<F: Future>(self: Arc<Self>, response: F) -> F::Output {
        let _serving = self.serving.read().await;
        self.locks.scope(response).await
    }

    #[redis_lock(key = "payment", ttl = "30s", wait = "30s")]
    async fn pay(self: Arc<Self>) -> Result<&'static str, LockError> {
        if !self.is_paid.load(SeqCst) {
            self.charges.fetch_add(1, SeqCst);
            self.bank_replies.wait().await;
            self.book().await?;
        }
        Ok("paid")
    }

    #[redis_lock(key = "books", ttl = "30s")]
    async fn book(&self) -> Result<(), LockError> {
        self.is_paid.store(true, SeqCst);
        Ok(())
    }

    /// Leaves once the card is charged, and waits until the server has dropped the request.
    async fn abandon_payment(&self, address: SocketAddr, leave: fn(TcpStream)) {
        let client = request(address).await;
        eventually("the card is charged", PATIENCE, async || self.charges.load(SeqCst) == 1).await;
        assert!(self.locks.holder("payment").await.unwrap().is_some(), "the scope applies");
        leave(client);
        eventually("the request is dropped", PATIENCE, async || self.serving.try_write().is_ok())
            .await;
    }
}

/// Returns the number of charges after a disconnect and a retry, without the middleware and with it.
async fn charges(framework: Framework, leave: fn(TcpStream)) -> Vec<u32> {
    let mut charges = Vec::new();
    for runs_to_end in [false, true] {
        let (shop, address) = Shop::open(framework, runs_to_end).await;
        shop.abandon_payment(address, leave).await;
        let mut retry = request(address).await;
        shop.bank_replies.set(()).unwrap();
        assert!(receives(&mut retry, "paid").await);
        charges.push(shop.charges.load(SeqCst));
    }
    charges
}

#[tokio::test]
async fn prevents_a_second_charge_in_axum() {
    assert_eq!(charges(Framework::Axum, drop).await, [2, 1]);
    assert_eq!(charges(Framework::Axum, reset).await, [2, 1]);
}

/// actix-web takes a closed connection for half closed, and keeps its handler.
#[tokio::test]
async fn prevents_a_second_charge_in_actix() {
    assert_eq!(charges(Framework::Actix, reset).await, [2, 1]);
}

#[tokio::test]
async fn shutdown_waits_for_a_handler_that_needs_another_lock() {
    for framework in [Framework::Axum, Framework::Actix] {
        let (shop, address) = Shop::open(framework, true).await;
        shop.abandon_payment(address, reset).await;
        let mut shutdown = pin!(shop.locks.shutdown_within(PATIENCE * 4));
        assert!(shutdown.as_mut().now_or_never().is_none());
        shop.bank_replies.set(()).unwrap();
        shutdown.await;
        assert!(shop.is_paid.load(SeqCst), "{framework:?}");
        assert!(matches!(shop.locks.lock("late").await, Err(LockError::NotConfigured { .. })));
    }
}

#[tokio::test]
async fn shutdown_refuses_new_requests_in_actix() {
    let (shop, address) = Shop::open(Framework::Actix, true).await;
    let mut running = request(address).await;
    eventually("the card is charged", PATIENCE, async || shop.charges.load(SeqCst) == 1).await;
    assert!(shop.locks.shutdown_within(PATIENCE * 4).now_or_never().is_none());
    assert!(receives(&mut request(address).await, "503 Service Unavailable").await);
    shop.bank_replies.set(()).unwrap();
    assert!(receives(&mut running, "paid").await);
}

#[actix_web::test]
async fn shutdown_sends_its_503_through_outer_middleware() {
    use actix_web::middleware::DefaultHeaders;
    use actix_web::test::{TestRequest, init_service, try_call_service};

    let locks = LockManager::in_memory();
    let cors = || DefaultHeaders::new().add(("access-control-allow-origin", "*"));
    let plain = actix_web::App::new().wrap(RunToEnd::new(&locks)).wrap(cors());
    // `Condition` turns the body into an `EitherBody`, as much middleware does.
    let either = actix_web::App::new().wrap(Condition::new(true, DefaultHeaders::new()));
    let either = either.wrap(RunToEnd::new(&locks)).wrap(cors());
    let (plain, either) = (init_service(plain).await, init_service(either).await);
    locks.shutdown_within(PATIENCE).await;

    let request = || TestRequest::get().to_request();
    for response in [
        try_call_service(&plain, request()).await.unwrap(),
        try_call_service(&either, request()).await.unwrap().map_into_boxed_body(),
    ] {
        assert_eq!(response.status(), 503);
        assert!(response.headers().contains_key("access-control-allow-origin"));
    }
}

#[tokio::test]
async fn shutdown_sends_its_503_through_outer_layers_in_axum() {
    let (shop, _) = Shop::open(Framework::Axum, true).await;
    let (locks, cors) = (shop.locks.clone(), [("access-control-allow-origin", "*")]);
    let routes = Router::new().route("/", post(move || shop.pay())).layer(RunToEnd::new(&locks));
    let routes =
        routes.layer(map_response(move |response: Response| async move { (cors, response) }));
    locks.shutdown_within(PATIENCE).await;

    let request = Request::post("/").body(axum::body::Body::empty()).unwrap();
    let response = locks.scope(routes.oneshot(request)).await.unwrap();

    assert_eq!(response.status(), 503);
    assert!(response.headers().contains_key("access-control-allow-origin"));
}

#[tokio::test(start_paused = true)]
async fn shutdown_gives_up_on_a_handler_that_hangs() {
    let locks = LockManager::in_memory();
    let hang = service_fn(|()| pending::<Result<(), Infallible>>());
    assert!(RunToEnd::new(&locks).layer(hang).oneshot(()).now_or_never().is_none());
    let started = Instant::now();
    locks.shutdown_within(Duration::from_secs(10)).await;
    assert!((9..=10).contains(&started.elapsed().as_secs()));
    assert!(matches!(locks.lock("late").await, Err(LockError::NotConfigured { .. })));
}

#[tokio::test(start_paused = true)]
async fn keeps_the_span_of_an_outer_layer() {
    let _subscriber = tracing::subscriber::set_default(tracing_subscriber::registry());
    let handler = service_fn(async |()| Span::current().id().ok_or("no span"));
    let mut service = RunToEnd::new(&LockManager::in_memory()).layer(handler);
    let span = tracing::info_span!("request");
    assert_eq!(service.call(()).instrument(span.clone()).await, Ok(span.id().unwrap()));
}

#[tokio::test(start_paused = true)]
async fn passes_a_panic_on_to_outer_layers() {
    let handler = service_fn(async |()| -> Result<(), Infallible> { panic!("boom") });
    let service = RunToEnd::new(&LockManager::in_memory()).layer(handler);
    let panic = tokio::spawn(service.oneshot(())).await.unwrap_err().into_panic();
    assert_eq!(panic.downcast_ref(), Some(&"boom"));
}
