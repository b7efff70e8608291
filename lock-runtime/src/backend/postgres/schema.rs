//! The schema `lock_runtime`: the script that installs it, and the [`Migrator`] that runs the script.
//!
//! The files in `schema/` are the parts of one `DO` block, so none of them runs alone:
//!
//! | file | job |
//! | --- | --- |
//! | `begin.sql` | names the version, locks out other scripts, and stops if the database is up to date |
//! | `tables/N.sql` | the tables that version N has added; a released step never changes what it creates |
//! | `functions/` | every function once, in its current form; `common.sql` has the rules that they share |
//! | `compatibility.sql` | the functions that only older processes call |
//! | `privileges.sql` | gives new functions and tables the owner and the privileges of the existing ones |
//! | `end.sql` | records the version |
//!
//! An upgrade replaces all functions, whichever version it starts from. It runs beside older processes, so it has to
//! keep their functions working. It must not block the use of an existing table either: such a lock would wait for a
//! transaction with `hold`, and all renewals would wait behind it. `docs/postgresql-protocol.md` has the steps for
//! adding a version.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::error::{explain, is_missing, text};
use super::statement::{only_row, read, unexpected};
use crate::backend::remote::reply_timer::timeout;
use crate::clock::now;
use crate::store::StoreError;

/// Joins files of `schema/`, with an empty line after each.
macro_rules! script {
    ($($file:literal),* $(,)?) => {
        concat!($(include_str!(concat!("schema/", $file)), "\n"),*)
    };
}

/// The script that creates or upgrades the schema.
///
/// The tables come before the functions, which use their row types. `groups.sql` comes before `inspect.sql`, because
/// the server checks the body of a `LANGUAGE sql` function when it creates that function.
pub(crate) const SCHEMA: &str = script![
    "begin.sql",
    "tables/3.sql",
    "tables/5.sql",
    "functions/common.sql",
    "functions/queue.sql",
    "functions/acquire.sql",
    "functions/renew.sql",
    "functions/release.sql",
    "functions/hold.sql",
    "functions/groups.sql",
    "functions/members.sql",
    "functions/records.sql",
    "functions/inspect.sql",
    "functions/sweep.sql",
    "compatibility.sql",
    "privileges.sql",
    "end.sql",
];

/// The version that [`SCHEMA`] installs, and the first with groups and records.
pub(super) const CURRENT: i32 = 5;

/// How long a migration may take, in timeouts.
const MIGRATION: u32 = 5;

/// The statements of plain locks for one version. Those of all versions have the same parameters and columns.
#[derive(Debug)]
pub(super) struct Dialect {
    pub(super) version: i32,
    /// Whether `acquire` and `release` serve more than their first request.
    pub(super) has_batches: bool,
    pub(super) acquire: &'static str,
    pub(super) release: &'static str,
    pub(super) renew: &'static str,
    pub(super) holder: &'static str,
    pub(super) sweep: Option<&'static str>,
}

const VERSION_5: Dialect = Dialect {
    version: 5,
    renew: "SELECT * FROM lock_runtime.renew_all(\
            CASE WHEN $4 THEN lock_runtime.await_leases($1, $5) ELSE $1 END, $2, $3, $4)",
    // A sweep stays at its first page until the expired members and records are gone.
    sweep: Some(
        "SELECT CASE WHEN $1 = '' AND lock_runtime.purge() THEN '' ELSE lock_runtime.sweep($1) END AS sweep",
    ),
    ..VERSION_4
};

const VERSION_4: Dialect = Dialect {
    version: 4,
    has_batches: true,
    acquire: "SELECT * FROM lock_runtime.acquire_all($1, $2, $3, $4, $5, $6, $7, '200ms')",
    release: "SELECT * FROM lock_runtime.release_all($1, $2, $3, $4, $5)",
    renew: "SELECT * FROM lock_runtime.renew_all($1, $2, $3, $4)",
    holder: "SELECT * FROM lock_runtime.inspect($1)",
    sweep: Some("SELECT lock_runtime.sweep($1)"),
};

/// Columns with the effect of `commit_durably`, which version 3 lacks.
macro_rules! durable_if {
    ($condition:literal) => {
        concat!(
            "set_config('client_min_messages', 'warning', true), CASE WHEN ",
            $condition,
            " AND current_setting('synchronous_commit') IN ('off', 'local') \
             THEN set_config('synchronous_commit', 'on', true) END "
        )
    };
}

const VERSION_3: Dialect = Dialect {
    version: 3,
    has_batches: false,
    acquire: concat!(
        "SELECT *, NULL::integer AS keeper, \
         CASE WHEN granted THEN 'granted' WHEN seat IS NULL THEN 'busy' ELSE 'queued' END AS outcome, ",
        durable_if!("granted"),
        "FROM lock_runtime.acquire($1[1], $2[1], $4[1], $5[1], $6[1], $7)"
    ),
    release: "SELECT NULL::integer AS keeper, \
              CASE was_held WHEN true THEN 'held' WHEN false THEN 'lost' ELSE 'kept' END AS outcome \
              FROM lock_runtime.release($1[1], $2[1], $4[1], $5[1]) AS was_held",
    renew: concat!(
        "SELECT claimant, CASE WHEN renewed IS NULL THEN 'lost' ELSE 'held' END AS outcome, ",
        durable_if!("true"),
        "FROM unnest($2) AS claimant FULL JOIN lock_runtime.renew($1, $2, $3) AS renewed ON renewed = claimant"
    ),
    holder: "SELECT * FROM lock_runtime.holder($1)",
    sweep: None,
};

/// What a new connection has found.
pub(super) struct Database {
    pub(super) dialect: &'static Dialect,
    pub(super) reads_committed: bool,
    /// When to repeat a migration that has failed for a temporary reason.
    pub(super) retry_at: Option<Instant>,
}

/// Keeps the schema of a manager's database up to date.
#[derive(Debug)]
pub(super) struct Migrator {
    store: String,
    timeout: Duration,
    has_given_up: AtomicBool,
}

impl Migrator {
    pub(super) fn new(store: String, timeout: Duration) -> Self {
        Self { store, timeout, has_given_up: AtomicBool::new(false) }
    }

    /// Looks at the database of a new connection, and migrates it if necessary. Plain locks also work from
    /// version 3 on.
    pub(super) async fn handshake(&self, client: &Client) -> Result<Database, StoreError> {
        let has_given_up = self.has_given_up.load(Ordering::Relaxed);
        let outdated = match self.look(client).await? {
            Some(database) if database.dialect.version == CURRENT || has_given_up => {
                return Ok(database);
            }
            outdated => outdated,
        };
        match (self.migrate(client).await, outdated) {
            (Ok(()), _) => self.look(client).await?.ok_or_else(|| unexpected("no schema")),
            (Err(error), Some(mut database)) if !error.may_have_run() => {
                if !error.is_refused() {
                    tracing::warn!(store = self.store, %error, "the upgrade of the schema `lock_runtime` is postponed");
                    database.retry_at = now().checked_add(self.timeout * MIGRATION);
                } else if !self.has_given_up.swap(true, Ordering::Relaxed) {
                    tracing::warn!(
                        store = self.store, %error,
                        "the schema `lock_runtime` stays at version {}, without `once`, `permits` and `shared`, \
                         until its owner runs `postgres::SCHEMA`",
                        database.dialect.version
                    );
                }
                Ok(database)
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Returns `None` if the database has no usable schema.
    async fn look(&self, client: &Client) -> Result<Option<Database>, StoreError> {
        const LOOK: &str = "SELECT lock_runtime.version(), \
                            current_setting('transaction_isolation') = 'read committed' AS reads_committed";
        let rows = match timeout(self.timeout, client.query_typed(LOOK, &[])).await {
            Ok(Ok(rows)) => rows,
            Ok(Err(error)) if is_missing(&error) => return Ok(None),
            Ok(Err(error)) => return Err(explain(&error)),
            Err(_) => return Err(StoreError::no_reply()),
        };
        let row = only_row(&rows)?;
        let dialect = match read::<i32>(row, "version")? {
            ..3 => return Ok(None),
            3 => &VERSION_3,
            4 => &VERSION_4,
            5.. => &VERSION_5,
        };
        Ok(Some(Database {
            dialect,
            reads_committed: read(row, "reads_committed")?,
            retry_at: None,
        }))
    }

    async fn migrate(&self, client: &Client) -> Result<(), StoreError> {
        let limit = self.timeout * MIGRATION;
        let patience = i32::try_from(limit.as_millis() / 2).unwrap_or(i32::MAX);
        let script = format!(
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = 0; \
             SET LOCAL lock_timeout = {patience};\n{SCHEMA}"
        );
        match timeout(limit, client.batch_execute(&script)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                let advice = "; connect once as the owner of the database or of the schema \
                              `lock_runtime`, or run the SQL of `postgres::SCHEMA` as that owner";
                Err(StoreError::refused(text(&error) + advice))
            }
            Ok(Err(error)) => Err(explain(&error)),
            Err(_) => Err(StoreError::no_reply()),
        }
    }
}
