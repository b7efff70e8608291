//! Locks in PostgreSQL (`postgres://`, feature `postgres`): exclusion inside the transactions that the lock
//! protects.
//!
//! A lease alone cannot stop a process that was suspended: it wakes up after the next holder has begun, and
//! still makes its write. If the lock and the data are in the same database, [`hold`] closes this gap. It is
//! the first statement of a transaction that writes under the lock:
//!
//! - If the lock is no longer held, it fails, and so does the transaction.
//! - Otherwise, the lock has no other holder until the transaction has ended, even if the lease runs out
//!   meanwhile.
//!
//! So the transactions of two holders never overlap, whatever clocks and processes do.
//!
//! ```no_run
//! use lock_runtime::{LockError, postgres, redis_lock};
//! use tokio_postgres::Client;
//!
//! # #[derive(Debug, thiserror::Error)]
//! # enum AppError { #[error(transparent)] Lock(#[from] LockError), #[error(transparent)] Sql(#[from] tokio_postgres::Error) }
//! #[redis_lock(key = "account:<id>", ttl = "30s", wait = "5s", lease = lease)]
//! async fn withdraw(database: &mut Client, id: i64, amount: i64) -> Result<(), AppError> {
//!     let transaction = database.transaction().await?;
//!     postgres::hold(&transaction, &lease).await?;
//!     transaction
//!         .execute("UPDATE account SET balance = balance - $2 WHERE id = $1", &[&id, &amount])
//!         .await?;
//!     transaction.commit().await?;
//!     Ok(())
//! }
//! ```
//!
//! # A transaction that never ends keeps the lock
//!
//! Not even [`force_release`](crate::LockManager::force_release) frees it; errors and
//! [`Holder::kept_by`](crate::store::Holder::kept_by) name its backend. Set `idle_in_transaction_session_timeout` for
//! the application's role, so that the server ends the transaction of a process that hangs.
//!
//! # Other drivers
//!
//! [`HOLD`] is the same as a statement. Its parameters are `lease.key().as_str()` and the text of
//! `lease.token()`. It raises an exception with the code `LK001` if the lock is no longer held.
//!
//! # In the database
//!
//! A manager creates or upgrades the schema `lock_runtime` when it connects. If the user of the application
//! may not do that, an owner of the database runs [`SCHEMA`], and
//! `GRANT USAGE ON SCHEMA lock_runtime TO app`.

use tokio_postgres::Transaction;
use tokio_postgres::types::Type;

use crate::error::{LockError, LossCause, Step};
use crate::lease::Lease;
use crate::store::StoreError;

/// The SQL that creates or upgrades the schema `lock_runtime`, with the tables and functions that keep the locks. It
/// can run at any time, also while locks are held, and leaves a later version alone.
pub const SCHEMA: &str = crate::store::postgres::SCHEMA;

/// The statement of [`hold`], with the key and the token of the lease as parameters.
pub const HOLD: &str = "SELECT lock_runtime.hold($1, $2)";

/// The code of the exception that [`HOLD`] raises.
const LOST: &str = "LK001";

/// Makes a transaction fail unless the lock is held, and keeps the next holder from starting until the
/// transaction has ended. Call it before all other statements.
///
/// # Errors
///
/// [`LockError::Lost`] when the lock is no longer held, [`LockError::Unavailable`] when the database did
/// not reply. Roll the transaction back in both cases; dropping it does that.
///
/// # Cancel safety
///
/// The transaction may be locked when the future is dropped.
pub async fn hold(transaction: &Transaction<'_>, lease: &Lease) -> Result<(), LockError> {
    let (key, lost) = (lease.key(), |cause| LockError::Lost { key: lease.key().clone(), cause });
    let Some(token) = lease.token() else { return Err(lost(LossCause::Released)) };
    let parameters = [(&key.as_str() as _, Type::TEXT), (&token.to_string() as _, Type::TEXT)];
    match transaction.query_typed(HOLD, &parameters).await {
        Ok(_) => Ok(()),
        Err(error) if error.code().is_some_and(|code| code.code() == LOST) => {
            Err(lost(LossCause::Taken))
        }
        Err(error) => Err(LockError::Unavailable {
            key: Some(key.clone()),
            step: Step::Hold,
            store: "postgres://".into(),
            source: StoreError::Unknown(error.into()),
        }),
    }
}
