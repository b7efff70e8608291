//! Locks in PostgreSQL (`postgres://`, with the `postgres` feature): exclusion inside the transactions that the lock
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
//! # enum AppError {
//! #     #[error(transparent)] Lock(#[from] LockError),
//! #     #[error(transparent)] Sql(#[from] tokio_postgres::Error),
//! # }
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
//! [`hold_sqlx!`] does the same in a transaction of sqlx.
//!
//! For any other driver, [`HOLD`] is the statement for one key. Its parameters are `lease.key().as_str()` and the
//! text of `lease.token()`. It raises an exception with the code `LK001` if the lock is no longer held.
//!
//! # In the database
//!
//! A manager creates or upgrades the schema `lock_runtime` when it connects. If the user of the application
//! may not do that, an owner of the database runs [`SCHEMA`], and
//! `GRANT USAGE ON SCHEMA lock_runtime TO app`.

use std::error::Error;
use std::sync::Arc;

use contract::internal::{KeyExt as _, StoreErrorExt as _};
use contract::{Key, Limit, StoreError};
use lock_runtime_postgres::GRANT_ADVICE;
use tokio_postgres::Transaction;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use crate::error::{LockError, LossCause, Step};
use crate::lease::Lease;

/// The SQL that creates or upgrades the schema `lock_runtime`, with the tables and functions that keep the locks.
///
/// It can run at any time, also while locks are held and older processes work. It does nothing if the database already
/// has this version or a later one. An upgrade keeps the owners and privileges of what exists.
pub const SCHEMA: &str = lock_runtime_postgres::SCHEMA;

/// The statement of [`hold`], with the key and the token of the lease as parameters.
pub const HOLD: &str = "SELECT lock_runtime.hold($1, $2)";

/// The code of the exception that [`HOLD`] raises.
const LOST: &str = "LK001";

/// Makes a transaction fail unless the lock is held, and keeps the next holder from starting until the
/// transaction has ended. Call it before all other statements. It covers all keys of the lease, with a round trip
/// for each.
///
/// ```no_run
/// # use std::error::Error;
/// # use lock_runtime::{LockManager, postgres};
/// # async fn example(locks: LockManager, mut database: tokio_postgres::Client) -> Result<(), Box<dyn Error>> {
/// let guard = locks.lock("account:7").await?;
/// let transaction = database.transaction().await?;
/// postgres::hold(&transaction, &guard.lease()).await?;
/// transaction.execute("UPDATE account SET balance = 0 WHERE id = 7", &[]).await?;
/// transaction.commit().await?;
/// guard.release().await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// - [`LockError::Lost`] when the lock is no longer held.
/// - [`LockError::Unavailable`] when the database did not reply. Its source is [`StoreError::Refused`] if the
///   transaction is read-only, or its role lacks a privilege.
/// - [`LockError::InvalidOption`] for a lease with `permits` or `shared`, which does not exclude other holders. The
///   same for a lock in another store, and for a transaction in a database without the schema `lock_runtime`.
///
/// Roll the transaction back in each case; dropping it does that.
///
/// # Cancel safety
///
/// If the future is dropped, the statement may still run. The transaction then keeps the lock until it ends.
pub async fn hold(transaction: &Transaction<'_>, lease: &Lease) -> Result<(), LockError> {
    for hold in Hold::all(lease)? {
        let parameters = [(&hold.key.as_str() as _, Type::TEXT), (&hold.token as _, Type::TEXT)];
        if let Err(error) = transaction.query_typed(HOLD, &parameters).await {
            return Err(hold.failed(error.code().map(|code| code.code().to_owned()), error));
        }
    }
    Ok(())
}

/// Does what [`hold`] does, in a `&mut sqlx::Transaction<'_, Postgres>`. As a macro, it uses the application's own
/// version of sqlx, 0.8.6 or later. Earlier ones leave a prepared statement on the server at each call.
///
/// ```ignore
/// let mut transaction = pool.begin().await?;
/// postgres::hold_sqlx!(&mut transaction, &lease).await?;
/// ```
#[doc(inline)]
pub use crate::__hold_sqlx as hold_sqlx;

#[doc(hidden)]
#[macro_export]
macro_rules! __hold_sqlx {
    ($transaction:expr, $lease:expr $(,)?) => {{
        let transaction: &mut ::sqlx::Transaction<'_, ::sqlx::Postgres> = $transaction;
        let holds = $crate::postgres::Hold::all($lease);
        async move {
            for hold in holds? {
                // A statement that sqlx keeps prepared would not work through a pooler.
                let query = ::sqlx::query($crate::postgres::HOLD).persistent(false);
                let query = query.bind(hold.key.as_str()).bind(&hold.token);
                query.execute(&mut **transaction).await.map_err(|error| {
                    let code = error.as_database_error().and_then(|error| error.code());
                    hold.failed(code.map(::std::borrow::Cow::into_owned), error)
                })?;
            }
            ::core::result::Result::<(), $crate::LockError>::Ok(())
        }
    }};
}

/// The parameters of [`HOLD`] for one key. Public only for [`hold_sqlx!`].
#[doc(hidden)]
#[derive(Debug)]
pub struct Hold {
    pub key: Key,
    pub token: String,
    store: Arc<str>,
}

impl Hold {
    /// Returns the parameters for each key of a lease, in the order of the keys.
    ///
    /// # Errors
    ///
    /// If the lease has not begun, allows other holders, is `hot`, or is not kept in PostgreSQL.
    pub fn all(lease: &Lease) -> Result<Vec<Self>, LockError> {
        let key = lease.key().clone();
        // All keys of a lease have the same store and the same limit, so the first stands for all.
        let Some(first) = lease.grants().next() else {
            return Err(LockError::Lost { key, cause: LossCause::Released });
        };
        // In the next two cases, no row has the lease's token, so `HOLD` would report a lock that is held as lost.
        let store = first.store();
        if !store.starts_with("postgres://") {
            let reason = format!(
                "`postgres::hold` needs a lock in the database of the transaction, but this one is kept in {store}; \
                 keep the locks in PostgreSQL, or use a fence"
            );
            return Err(logged(LockError::invalid_option(key, reason)));
        }
        if first.spec.limit != Limit::ONE {
            let reason = "`postgres::hold` needs a single holder; remove `permits` or `shared`";
            return Err(logged(LockError::invalid_option(key, reason)));
        }
        // The next call of a run would begin without asking the database, and so beside a transaction that is still
        // open.
        if first.spec.is_hot {
            let reason = "`postgres::hold` needs a grant of the call's own; remove `hot`";
            return Err(logged(LockError::invalid_option(key, reason)));
        }
        let holds = lease.grants().map(|grant| Self {
            key: grant.key.clone(),
            token: grant.token.to_string(),
            store: Arc::clone(store),
        });
        Ok(holds.collect())
    }

    /// Converts the error of a driver, given its SQLSTATE as `code`.
    pub fn failed(
        &self,
        code: Option<String>,
        error: impl Error + Send + Sync + 'static,
    ) -> LockError {
        let key = self.key.clone();
        let store = Arc::clone(&self.store);
        let source = match code.map(|code| SqlState::from_code(&code)) {
            Some(code) if code.code() == LOST => {
                return LockError::Lost { key, cause: LossCause::Taken };
            }
            Some(SqlState::INVALID_SCHEMA_NAME | SqlState::UNDEFINED_FUNCTION) => {
                let reason = format!(
                    "`postgres::hold` needs a transaction in the database of the lock, {store}, but this one is in a \
                     database without the schema `lock_runtime`"
                );
                return logged(LockError::invalid_option(key, reason));
            }
            Some(SqlState::INSUFFICIENT_PRIVILEGE) => StoreError::refused(format!(
                "the user of the transaction lacks a privilege{GRANT_ADVICE}"
            )),
            Some(SqlState::READ_ONLY_SQL_TRANSACTION) => {
                StoreError::refused("the transaction is read-only, so it cannot keep a lock")
            }
            _ => StoreError::Unknown(error.into()),
        };
        let is_refused = source.is_refused();
        let error = LockError::Unavailable { key: Some(key), step: Step::Hold, store, source };
        if is_refused { logged(error) } else { error }
    }
}

/// Logs an error that only a change of the program or its set-up can cure, and returns it. A web handler turns it into a
/// bare 500, so the log is the only place that shows the reason.
fn logged(error: LockError) -> LockError {
    tracing::warn!(
        key = error.key().map(|key| tracing::field::display(key.logged())),
        %error,
        "the transaction cannot keep the lock"
    );
    error
}
