//! Asks the application for the login of a new connection.

use std::time::Duration;

use super::reply_timer::timeout;
use crate::backend::options::Credentials;
use crate::store::StoreError;

impl Credentials {
    /// Returns user and password for the next connection.
    pub(crate) async fn provide(&self, limit: Duration) -> Result<(String, String), StoreError> {
        let provided = timeout(limit, (self.0)()).await;
        let provided = provided.map_err(|_| {
            StoreError::not_executed("the application did not provide credentials in time")
        })?;
        provided.map_err(|error| StoreError::not_executed(format!("no credentials: {error}")))
    }
}
