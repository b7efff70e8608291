//! The second profile of a server: least privileges, unfriendly defaults, and the application's data next door.

use harness::Deployment;

use crate::Backend;

/// A store whose servers have users and settings.
pub trait Restrict: Backend {
    /// The user that may also use records and groups. [`restrict`](Self::restrict) adds it beside `app`.
    const EXTENDED_USER: &'static str = "app";

    /// Starts servers with unfriendly defaults, and with data of an application.
    ///
    /// The names of that data are close to those of the locks `order:mail` and `order:sms`, or contain `app-`. Its
    /// strings are `private`.
    fn start_unfriendly() -> impl Future<Output = Self>;

    /// Adds a user with the least privileges for locks that begin with `order:`, and returns its URL.
    fn restrict(&self) -> impl Future<Output = String>;

    /// Returns the data of the application, with its expiries and versions.
    fn neighbours(&self) -> impl Future<Output = Vec<String>>;
}

/// A store in the second profile.
#[derive(Debug)]
pub struct Restricted<B> {
    backend: B,
    url: String,
    neighbours: Vec<String>,
}

impl<B: Restrict> Backend for Restricted<B> {
    const SCHEME: &'static str = B::SCHEME;
    const EXCEPTIONS: &'static [(&'static str, &'static str)] = B::EXCEPTIONS;
    const REFUSED: &'static [&'static str] = B::REFUSED;
    const KEY_PREFIX: &'static str = "order:";

    async fn start() -> Self {
        let backend = B::start_unfriendly().await;
        let (url, neighbours) = (backend.restrict().await, backend.neighbours().await);
        assert!(!neighbours.is_empty());
        Self { backend, url, neighbours }
    }

    fn servers(&self) -> &Deployment {
        self.backend.servers()
    }

    fn url(&self) -> String {
        self.url.clone()
    }

    fn extended_url(&self) -> String {
        self.url.replacen("://app", &format!("://{}", B::EXTENDED_USER), 1)
    }

    async fn stored(&self) -> Vec<String> {
        self.backend.stored().await
    }

    async fn check(&self) {
        assert_eq!(
            self.backend.neighbours().await,
            self.neighbours,
            "the application's data changed"
        );
    }
}
