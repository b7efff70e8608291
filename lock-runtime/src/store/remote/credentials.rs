//! [`Credentials`]: user and password from the application, for each new connection.

use std::error::Error;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use super::SharedError;
use super::patience::timeout;

/// Provides a user and a password that may expire.
#[derive(Clone)]
pub(crate) struct Credentials(Arc<dyn Fn() -> Providing + Send + Sync>);

type Providing =
    Pin<Box<dyn Future<Output = Result<(String, String), Box<dyn Error + Send + Sync>>> + Send>>;

impl Credentials {
    pub(crate) fn new<F, E>(provide: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(String, String), E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        Self(Arc::new(move || {
            let providing = provide();
            Box::pin(async { providing.await.map_err(Into::into) })
        }))
    }

    /// Returns user and password for the next connection.
    pub(crate) async fn provide<E: SharedError>(
        &self,
        limit: Duration,
    ) -> Result<(String, String), E> {
        let provided = timeout(limit, (self.0)()).await;
        let provided = provided.map_err(|_| {
            E::not_executed("the application did not provide credentials in time".to_owned())
        })?;
        provided.map_err(|error| E::not_executed(format!("no credentials: {error}")))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}
