//! [`UrlOptions`]: what follows the `?` of a URL, and the environment variables that stand in for it.
//!
//! An unknown option is an error, because a misspelt `sslmode` would silently weaken the connection. So every option
//! that real URLs contain is in one of the lists below.

use std::env;
use std::time::Duration;

use tokio_postgres::Config;
use transport::address::UrlParts;

use crate::error::text;

/// The options that `tokio-postgres` reads.
const PASSED_ON: &str = "user dbname options application_name connect_timeout keepalives \
    keepalives_idle keepalives_interval keepalives_retries channel_binding sslnegotiation load_balance_hosts";
/// The options that this store reads.
const OWN: &str = "host hostaddr port password passfile target_session_attrs keepalives_count gssencmode \
    ssl requiressl sslmode sslrootcert sslcert sslkey sslsni ssl_min_protocol_version ssl_max_protocol_version \
    tcp_user_timeout";
/// Options without an effect on server, database, user or encryption.
const IGNORED: [&str; 4] = [
    // libpq
    "client_encoding fallback_application_name sslcompression krbsrvname gsslib gssdelegation \
     min_protocol_version max_protocol_version sslkeylogfile oauth_issuer oauth_client_id oauth_client_secret \
     oauth_scope",
    // Supabase, Prisma, sqlx
    "supa pgbouncer pool_mode schema connection_limit pool_timeout socket_timeout statement_cache_size \
     statement-cache-capacity",
    // Rails, node-postgres, pgx, pq
    "pool encoding prepared_statements uselibpqcompat pool_max_conns pool_min_conns search_path timezone \
     default_query_exec_mode statement_cache_capacity binary_parameters",
    // JDBC
    "currentSchema prepareThreshold ApplicationName",
];
/// Options of libpq that it would be unsafe to ignore.
const UNSUPPORTED: &str = "service replication requirepeer require_auth sslpassword sslcertmode sslcrl sslcrldir \
    scram_client_key scram_server_key";

/// The environment variables that supply defaults for options. Those for host, port, user and database are left out on
/// purpose: processes with the same URL have to lock in the same place, whatever their environment is.
const VARIABLES: [(&str, &str); 10] = [
    ("passfile", "PGPASSFILE"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("sslsni", "PGSSLSNI"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION"),
];

/// The values of `sslmode`, from the weakest to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SslMode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// Names and values. Those of the environment come first, so that the URL overrides them.
pub(crate) struct UrlOptions(Vec<(&'static str, String)>);

impl UrlOptions {
    pub(super) fn read(parts: &UrlParts<'_>) -> Result<Self, String> {
        let lists = [PASSED_ON, OWN, UNSUPPORTED].into_iter().chain(IGNORED);
        let known: Vec<_> = lists.flat_map(|list| list.split(' ')).collect();
        let variable = |(name, variable)| Some((name, env::var(variable).ok()?));
        let mut options: Vec<_> = VARIABLES.into_iter().filter_map(variable).collect();
        // This is the predecessor of `PGSSLMODE`. It goes to the front, so that the newer variable overrides it.
        if env::var("PGREQUIRESSL").is_ok_and(|value| value.starts_with('1')) {
            options.insert(0, ("sslmode", "require".to_owned()));
        }
        if parts.query.split('&').any(|option| known.contains(&option)) {
            return Err("an option has no `=`".to_owned());
        }
        for (name, value) in
            parts.options(&known, "the options are `key_prefix` and those of libpq")?
        {
            options.push(match (name, &*value) {
                ("ssl", "true") | ("requiressl", "1") => ("sslmode", "require".to_owned()),
                ("requiressl", "0") => ("sslmode", "prefer".to_owned()),
                ("ssl" | "requiressl", _) => {
                    return Err(format!("write `sslmode` in place of `{name}`"));
                }
                // An empty value often comes from an unset variable, and the default may be weaker than what was meant.
                ("sslmode" | "channel_binding" | "gssencmode" | "target_session_attrs", "") => {
                    return Err(format!("`{name}` is empty"));
                }
                ("keepalives_count", "0") => continue, // the system's default
                ("keepalives_count", _) => ("keepalives_retries", value),
                _ => (name, value),
            });
        }
        let options = Self(options);
        options.choice("gssencmode", &[("disable", ()), ("prefer", ())])?;
        match UNSUPPORTED.split(' ').find(|name| options.get(name).is_some()) {
            Some(name) => Err(format!("option `{name}` is not supported")),
            None => Ok(options),
        }
    }

    /// Returns the last value of an option, unless that is empty.
    pub(crate) fn get(&self, name: &'static str) -> Option<&str> {
        self.all(name).last().filter(|value| !value.is_empty())
    }

    /// Returns the items of a list, which commas or a repeated option form.
    pub(super) fn list(&self, name: &'static str) -> Vec<&str> {
        self.all(name)
            .filter(|value| !value.is_empty())
            .flat_map(|value| value.split(','))
            .collect()
    }

    fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(given, _)| *given == name).map(|(_, value)| value.as_str())
    }

    /// Returns the meaning of an option that has one of these values, ignoring case.
    pub(crate) fn choice<T: Copy>(
        &self,
        name: &'static str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>, String> {
        let Some(given) = self.get(name) else { return Ok(None) };
        if let Some((_, meaning)) =
            choices.iter().find(|(value, _)| value.eq_ignore_ascii_case(given))
        {
            return Ok(Some(*meaning));
        }
        let values: Vec<_> = choices.iter().map(|(value, _)| *value).collect();
        Err(format!("{} has to be one of `{}`", Self::label(name), values.join("`, `")))
    }

    /// Returns the name of an option that selects a schema other than `public`. That keeps the tables of two
    /// environments apart, but not their locks, which are always in the schema `lock_runtime`.
    pub(crate) fn schema_option(&self) -> Option<&'static str> {
        ["schema", "search_path", "currentSchema", "options"].into_iter().find(|&name| {
            let mut schema = self.get(name);
            if name == "options" {
                // The server reads both `-c search_path=a` and `--search-path=a`.
                let setting = |text| {
                    ["search_path=", "search-path="]
                        .iter()
                        .find_map(|key| str::split_once(text, key))
                };
                schema = schema.and_then(setting).and_then(|(_, rest)| rest.split(' ').next());
            }
            schema.is_some_and(|schema| schema != "public")
        })
    }

    /// Names an option in an error, with its variable if that is set.
    pub(crate) fn label(name: &str) -> String {
        let set = VARIABLES
            .iter()
            .find(|(option, variable)| *option == name && env::var(variable).is_ok());
        set.map_or_else(|| format!("`{name}`"), |(_, variable)| format!("`{name}` or `{variable}`"))
    }

    pub(super) fn ssl_mode(&self) -> Result<SslMode, String> {
        let modes = [
            ("disable", SslMode::Disable),
            ("allow", SslMode::Allow),
            ("prefer", SslMode::Prefer),
            ("require", SslMode::Require),
            ("verify-ca", SslMode::VerifyCa),
            ("verify-full", SslMode::VerifyFull),
        ];
        let trusts_system = self.get("sslrootcert") == Some("system");
        let default = if trusts_system { SslMode::VerifyFull } else { SslMode::Prefer };
        let mode = self.choice("sslmode", &modes)?.unwrap_or(default);
        if trusts_system && mode < SslMode::Require {
            let option = Self::label("sslmode");
            return Err(format!(
                "{option} is too weak for `sslrootcert=system`; write `verify-full`"
            ));
        }
        Ok(mode)
    }

    /// Returns the settings that `tokio-postgres` makes of its options.
    pub(super) fn config(&self) -> Result<Config, String> {
        let quoted = |name| {
            let value = self.get(name)?.replace('\\', r"\\").replace('\'', r"\'");
            Some(format!("{name}='{value}' "))
        };
        let settings: String = PASSED_ON.split(' ').filter_map(quoted).collect();
        let mut config: Config = settings.parse().map_err(|error| text(&error))?;
        // The driver would read this as seconds.
        let timeout = self.get("tcp_user_timeout").map_or(Ok(0), str::parse::<i64>);
        if let ms @ 1.. = timeout.map_err(|_| "`tcp_user_timeout` is not a number")? {
            config.tcp_user_timeout(Duration::from_millis(ms.unsigned_abs()));
        }
        Ok(config)
    }
}
