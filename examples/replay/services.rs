//! Stand-ins for a payment provider and a database. They print what they do.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::http::StatusCode;
use tokio::fs;
use tokio::time::sleep;

/// With the feature `axum`, a `LockError` converts into this type.
pub(crate) type Error = (StatusCode, &'static str);

const DATABASE_IS_DOWN: Error = (StatusCode::INTERNAL_SERVER_ERROR, "the database has failed");

#[derive(Debug, Clone)]
pub(crate) struct Services {
    folder: PathBuf,
    latency: Duration,
}

impl Services {
    pub(crate) fn new(folder: PathBuf, latency: Duration) -> Self {
        Self { folder, latency }
    }

    /// Charges a card, and returns the receipt, or `None` if the card is declined. That happens to the card `expired`.
    /// For the card `unreachable`, the provider is down.
    pub(crate) async fn charge(
        &self,
        card: &str,
        cents: u64,
        key: &str,
    ) -> Result<Option<String>, Error> {
        println!("replay: charging {cents} cents for {key:?}");
        sleep(self.latency).await;
        let receipt = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
        match card {
            "expired" => Ok(None),
            "unreachable" => Err((StatusCode::BAD_GATEWAY, "the provider is down; try again")),
            _ => Ok(Some(receipt.to_string())),
        }
    }

    /// Runs a slow query. Its result is that of the moment at which it began.
    pub(crate) async fn load_price(&self, item: u64) -> Result<u64, Error> {
        let cents = match fs::read_to_string(self.file(item)).await {
            Ok(text) => text.parse().map_err(|_| DATABASE_IS_DOWN)?,
            Err(error) if error.kind() == ErrorKind::NotFound => 100,
            Err(_) => return Err(DATABASE_IS_DOWN),
        };
        println!("replay: loading the price of item {item}");
        sleep(self.latency).await;
        Ok(cents)
    }

    pub(crate) async fn save_price(&self, item: u64, cents: u64) -> Result<(), Error> {
        fs::write(self.file(item), cents.to_string()).await.map_err(|_| DATABASE_IS_DOWN)
    }

    fn file(&self, item: u64) -> PathBuf {
        self.folder.join(format!("price-{item}"))
    }
}
