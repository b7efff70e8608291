//! [`Dialect`]: the statements for each version of the schema.
//!
//! A manager whose role may not upgrade the schema works with the version that it finds. The differences between the
//! versions end here: the statements of all versions take the same parameters, and return the same columns. A new
//! version needs a dialect only if clients have to call it differently.

/// The first version of the schema with groups and records.
pub(super) const GROUPS_SINCE: i32 = 5;
/// The first version of the schema with the values of `replay`.
pub(super) const VALUES_SINCE: i32 = 6;

/// The statements for plain locks in one version of the schema.
#[derive(Debug)]
pub(super) struct Dialect {
    /// The first version with these statements. Each version that a request may require needs a dialect.
    pub(super) version: i32,
    /// Whether `acquire` and `release` serve more than their first request.
    pub(super) has_batches: bool,
    pub(super) acquire: &'static str,
    pub(super) release: &'static str,
    pub(super) renew: &'static str,
    pub(super) holder: &'static str,
    pub(super) sweep: Option<&'static str>,
}

impl Dialect {
    /// Returns the dialect for a version, or `None` if the version is too old to be used.
    pub(super) fn of(version: i32) -> Option<&'static Self> {
        match version {
            ..3 => None,
            3 => Some(&VERSION_3),
            4 => Some(&VERSION_4),
            5 => Some(&VERSION_5),
            // Later versions keep these functions working.
            6.. => Some(&VERSION_6),
        }
    }
}

const VERSION_6: Dialect = Dialect { version: 6, ..VERSION_5 };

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
    holder: "SELECT $1 AS claimant, * FROM lock_runtime.inspect($1)",
    sweep: Some("SELECT lock_runtime.sweep($1)"),
};

/// Adds columns to a query that have the effect of the SQL function `commit_durably`, which version 3 lacks.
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

/// Version 3 serves one request at a time, so these statements take the first element of each array.
const VERSION_3: Dialect = Dialect {
    version: 3,
    has_batches: false,
    acquire: concat!(
        "SELECT $2[1] AS claimant, *, NULL::integer AS keeper, \
         CASE WHEN granted THEN 'granted' WHEN seat IS NULL THEN 'busy' ELSE 'queued' END AS outcome, ",
        durable_if!("granted"),
        "FROM lock_runtime.acquire($1[1], $2[1], $4[1], $5[1], $6[1], $7)"
    ),
    release: "SELECT $2[1] AS claimant, NULL::integer AS keeper, \
              CASE was_held WHEN true THEN 'held' WHEN false THEN 'lost' ELSE 'kept' END AS outcome \
              FROM lock_runtime.release($1[1], $2[1], $4[1], $5[1]) AS was_held",
    renew: concat!(
        "SELECT claimant, CASE WHEN renewed IS NULL THEN 'lost' ELSE 'held' END AS outcome, ",
        durable_if!("true"),
        "FROM unnest($2) AS claimant FULL JOIN lock_runtime.renew($1, $2, $3) AS renewed ON renewed = claimant"
    ),
    holder: "SELECT $1 AS claimant, * FROM lock_runtime.holder($1)",
    sweep: None,
};
