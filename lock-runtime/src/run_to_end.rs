//! [`RunToEnd`]: a middleware that keeps a handler running when its client disconnects.

use std::future::pending;
use std::panic::resume_unwind;

use tokio::task::{JoinError, JoinHandle};

use crate::manager::LockManager;
use crate::manager::installed::in_current_context;

/// Runs each request to its end, even if the client disconnects: a tower layer (with the `tower` or `axum` feature),
/// and a middleware of actix-web (with the `actix-web` feature).
///
/// Without it, the server drops the handler midway and the lock is released. A client that retries then finds its
/// card charged but its order unpaid, and is charged again. `on_cancel = "finish"` protects one locked function from
/// that. This protects a whole handler, also one that borrows, or that holds a guard.
///
/// ```text
/// Router::new().route("/orders/{id}/pay", post(pay)).layer(RunToEnd::new(&locks))
/// App::new().service(pay).wrap(RunToEnd::new(&locks))
/// ```
///
/// The request runs in a separate task, with the current span, tracing subscriber and [scoped](LockManager::scope) manager,
/// but without other task-local values. It ends with the response; a streamed body still ends with its connection.
///
/// # Outer layers no longer stop the handler
///
/// Put a timeout layer outside this one, which in axum means adding it later. Inside, it would drop the handler just as
/// a disconnect does. Outside, it responds while the handler goes on, so bound the handler with `wait` and `max_hold`.
///
/// A concurrency limit belongs inside. Outside, it stops counting a request whose client has left.
///
/// # axum does not wait for these handlers
///
/// Its graceful shutdown waits only for connections, and the client of such a handler has left. So await
/// [`LockManager::shutdown_within`] too.
///
/// # actix-web drops its tasks when it stops
///
/// Call [`LockManager::shutdown_within`] before the server stops, at the end of its `shutdown_signal`. From then on,
/// new requests get a 503 before their handlers begin. Make this the first `wrap`, so that the other middleware sees
/// that response. If `Logger` or `Compress` is inside `RunToEnd`, the 503 becomes an `Err`, to which most middleware,
/// such as CORS, adds no headers.
///
/// Use actix-http 3.13 or later: before it, a handler that reads the body of a request is not woken if the client
/// disconnects in the middle of it.
#[derive(Debug, Clone)]
pub struct RunToEnd {
    manager: LockManager,
}

/// A service inside [`RunToEnd`].
#[derive(Debug, Clone)]
pub struct RunToEndService<S> {
    inner: S,
    layer: RunToEnd,
}

impl RunToEnd {
    /// Returns the middleware. The [shutdown](LockManager::shutdown_within) of `manager` waits for its requests.
    ///
    /// With a tower service whose handler takes two seconds:
    ///
    /// ```
    /// # #[cfg(not(feature = "tower"))]
    /// # fn main() {}
    /// # #[cfg(feature = "tower")]
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() {
    /// # use std::sync::atomic::{AtomicBool, Ordering};
    /// # use std::task::{Context, Poll};
    /// # use std::time::Duration;
    /// # use lock_runtime::store::BoxFuture;
    /// # use lock_runtime::{LockManager, RunToEnd};
    /// # use tokio::time::{sleep, timeout};
    /// # use tower_layer::Layer as _;
    /// # use tower_service::Service;
    /// # static IS_PAID: AtomicBool = AtomicBool::new(false);
    /// # struct Pay;
    /// # impl Service<u64> for Pay {
    /// #     type Response = ();
    /// #     type Error = ();
    /// #     type Future = BoxFuture<'static, Result<(), ()>>;
    /// #     fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ()>> { Poll::Ready(Ok(())) }
    /// #     fn call(&mut self, _: u64) -> Self::Future {
    /// #         Box::pin(async { sleep(Duration::from_secs(2)).await; Ok(IS_PAID.store(true, Ordering::Relaxed)) })
    /// #     }
    /// # }
    /// # let locks = LockManager::in_memory();
    /// let mut service = RunToEnd::new(&locks).layer(Pay);
    /// // The client gives up after one second.
    /// assert!(timeout(Duration::from_secs(1), service.call(7)).await.is_err());
    ///
    /// locks.shutdown_within(Duration::from_secs(9)).await;
    /// assert!(IS_PAID.load(Ordering::Relaxed));
    /// # }
    /// ```
    #[must_use]
    pub fn new(manager: &LockManager) -> Self {
        Self { manager: manager.clone() }
    }

    /// Prepares a handler for a separate task.
    fn detach<F: Future>(&self, handler: F) -> impl Future<Output = F::Output> + use<F> {
        self.manager.activity().add_handler(in_current_context(handler))
    }
}

/// Returns the response of a handler, or passes its panic on.
async fn join<T>(task: JoinHandle<T>) -> T {
    match task.await.map_err(JoinError::try_into_panic) {
        Ok(response) => response,
        Err(Ok(panic)) => resume_unwind(panic),
        // Only the end of the runtime cancels the task, and that drops the caller as well.
        Err(Err(_)) => pending().await,
    }
}

#[cfg(feature = "tower")]
mod tower {
    use std::task::{Context, Poll};

    use contract::BoxFuture;
    use tower_layer::Layer;
    use tower_service::Service;

    use super::{RunToEnd, RunToEndService, join};

    impl<S> Layer<S> for RunToEnd {
        type Service = RunToEndService<S>;

        fn layer(&self, inner: S) -> Self::Service {
            RunToEndService { inner, layer: self.clone() }
        }
    }

    impl<S, R> Service<R> for RunToEndService<S>
    where
        S: Service<R, Future: Send + 'static, Response: Send + 'static, Error: Send + 'static>,
    {
        type Response = S::Response;
        type Error = S::Error;
        type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

        fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
            self.inner.poll_ready(cx)
        }

        fn call(&mut self, request: R) -> Self::Future {
            let handler = self.inner.call(request);
            let layer = self.layer.clone();
            // Spawned at the first poll, when outer layers have entered their span and scope.
            Box::pin(async move { join(tokio::spawn(layer.detach(handler))).await })
        }
    }
}

#[cfg(feature = "actix-web")]
mod actix_web {
    use std::any::{Any, TypeId};
    use std::future::{Ready, ready};

    use actix_web::body::BoxBody;
    use actix_web::dev::{Service, ServiceRequest, ServiceResponse, Transform, forward_ready};
    use actix_web::rt::spawn;
    use futures_util::future::LocalBoxFuture;

    use super::{RunToEnd, RunToEndService, join};
    use crate::error::LockError;
    use crate::manager::shutdown::shut_down;

    impl<S, R: 'static> Transform<S, R> for RunToEnd
    where
        S: Service<R, Future: 'static, Response: 'static, Error: From<LockError> + 'static>,
    {
        type Response = S::Response;
        type Error = S::Error;
        type Transform = RunToEndService<S>;
        type InitError = ();
        type Future = Ready<Result<Self::Transform, ()>>;

        fn new_transform(&self, inner: S) -> Self::Future {
            ready(Ok(RunToEndService { inner, layer: self.clone() }))
        }
    }

    impl<S, R: 'static> Service<R> for RunToEndService<S>
    where
        S: Service<R, Future: 'static, Response: 'static, Error: From<LockError> + 'static>,
    {
        type Response = S::Response;
        type Error = S::Error;
        type Future = LocalBoxFuture<'static, Result<S::Response, S::Error>>;

        forward_ready!(inner);

        fn call(&self, request: R) -> Self::Future {
            // The server still accepts requests during a shutdown, which would never run out of handlers.
            if self.layer.manager.activity().check_serving().is_err() {
                let response = refuse(Box::new(request));
                return Box::pin(ready(response.ok_or_else(|| shut_down().into())));
            }
            let handler = self.inner.call(request);
            let layer = self.layer.clone();
            Box::pin(async move { join(spawn(layer.detach(handler))).await })
        }
    }

    /// Returns the 503 as a response of the inner service's type. An `Err` would bypass the middleware further out, so
    /// the 503 would lack its CORS headers, and a browser would hide it from the page.
    ///
    /// The usual way is to wrap each body in an `EitherBody`, but that would change the type of the application's
    /// `App`. So this looks at the type instead, and returns `None` if an inner middleware has a body of its own.
    fn refuse<T: 'static>(request: Box<dyn Any>) -> Option<T> {
        let response = request.downcast::<ServiceRequest>().ok()?.error_response(shut_down());
        let response: Box<dyn Any> = if TypeId::of::<T>() == TypeId::of::<ServiceResponse>() {
            Box::new(response)
        } else {
            Box::new(response.map_into_right_body::<BoxBody>())
        };
        response.downcast().ok().map(|response| *response)
    }
}
