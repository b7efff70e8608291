//! [`Store`]: the options that say where the locks are, and how to connect.

use std::time::Duration;
#[cfg(feature = "tls")]
use std::{fs, path::PathBuf};

use clap::Args;
use clap::builder::BoolishValueParser;
use contract::internal::Choices;
use lock_runtime::{Builder, LockManager};

use crate::duration::parse_duration;
use crate::exit::Usage;

const URL: &str = "The store: redis://127.0.0.1, postgres://host/database, etcd://host, zookeeper://host and others";

// Without `Debug`, because the URL may contain a password.
#[derive(Args, Clone)]
#[command(next_help_heading = "Store")]
pub(crate) struct Store {
    #[arg(long, global = true, env = "LOCK_URL", hide_env_values = true, help = URL)]
    url: Option<String>,

    /// Put this text before each key, as `key_prefix` does in an application. Redis needs it; it may be empty
    #[arg(long, global = true, env = "LOCKCTL_PREFIX")]
    prefix: Option<String>,

    /// After how long a reply of the store is overdue [default: 1s]
    #[arg(long, global = true, env = "LOCKCTL_TIMEOUT", value_parser = parse_duration)]
    timeout: Option<Duration>,

    /// How long connecting waits for a silent store [default: ten timeouts]
    #[arg(long, global = true, env = "LOCKCTL_CONNECT_TIMEOUT", value_parser = parse_duration)]
    connect_timeout: Option<Duration>,

    /// How many replicas of Redis have to acknowledge each grant and renewal. Sentinel and Cluster need it; it may be 0
    #[arg(long, global = true, env = "LOCKCTL_REPLICAS")]
    replicas: Option<u32>,

    /// Accept a Redis that may evict locks and records when its memory is full, or does not show whether it may
    #[arg(long, global = true, env = "LOCKCTL_ALLOW_EVICTION", value_parser = BoolishValueParser::new())]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    allow_eviction: Option<bool>,

    /// Accept `--once` on a Redis that shows no append-only file
    #[arg(long, global = true, env = "LOCKCTL_ALLOW_NO_PERSISTENCE", value_parser = BoolishValueParser::new())]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    allow_no_persistence: Option<bool>,

    /// Trust the certificate authorities in this PEM file instead of the system's
    #[cfg(feature = "tls")]
    #[arg(
        long,
        global = true,
        env = "LOCKCTL_TLS_CA",
        hide_env_values = true,
        value_name = "FILE"
    )]
    tls_ca: Option<PathBuf>,

    /// Authenticate with the certificate in this PEM file
    #[cfg(feature = "tls")]
    #[arg(
        long,
        global = true,
        env = "LOCKCTL_TLS_CERT",
        hide_env_values = true,
        value_name = "FILE"
    )]
    tls_cert: Option<PathBuf>,

    /// The PEM file with the private key of that certificate
    #[cfg(feature = "tls")]
    #[arg(
        long,
        global = true,
        env = "LOCKCTL_TLS_KEY",
        hide_env_values = true,
        value_name = "FILE"
    )]
    tls_key: Option<PathBuf>,
}

impl Store {
    /// Moves the choices of the URL to the options. Listings need to know the prefix, and operators' commands override
    /// some choices, which the library would refuse as a conflict with the URL.
    pub(crate) fn with_choices_of_url(&self) -> Result<Self, Usage> {
        let mut choices = self.choices();
        let url = Some(choices.take_from(self.url()?).map_err(Usage::new)?);
        let Choices { key_prefix: prefix, replicas, allow_eviction, allow_no_persistence } =
            choices;
        Ok(Self { url, prefix, replicas, allow_eviction, allow_no_persistence, ..self.clone() })
    }

    pub(crate) fn choices(&self) -> Choices {
        let Self { replicas, allow_eviction, allow_no_persistence, .. } = *self;
        Choices { key_prefix: self.prefix.clone(), replicas, allow_eviction, allow_no_persistence }
    }

    /// Returns the URL of the store. clap cannot require it, because `schema`, `completions` and
    /// `man` need none.
    pub(crate) fn url(&self) -> Result<&str, Usage> {
        match &self.url {
            None => Err(Usage::new("there is no store; set `--url` or LOCK_URL")),
            // A lock in memory would always be granted, and exclude no other process. The library
            // ignores quotes and spaces around a pasted URL, so this check skips them too.
            Some(url)
                if url
                    .trim_start_matches(|c: char| !c.is_alphabetic())
                    .to_lowercase()
                    .starts_with("memory:") =>
            {
                Err(Usage::new(
                    "other processes do not see the locks of `memory://`; name a server",
                ))
            }
            Some(url) => Ok(url),
        }
    }

    #[cfg_attr(not(feature = "tls"), expect(clippy::unnecessary_wraps, reason = "only files fail"))]
    pub(crate) fn builder(&self) -> Result<Builder, Usage> {
        let mut builder = LockManager::builder()
            .allow_eviction(self.choices().allows_eviction())
            .allow_no_persistence(self.choices().allows_no_persistence());
        if let Some(prefix) = &self.prefix {
            builder = builder.key_prefix(prefix.as_str());
        }
        if let Some(replicas) = self.replicas {
            builder = builder.replicas(replicas);
        }
        if let Some(timeout) = self.timeout {
            builder = builder.timeout(timeout);
        }
        if let Some(timeout) = self.connect_timeout {
            builder = builder.connect_timeout(timeout);
        }
        #[cfg(feature = "tls")]
        let builder = self.with_certificates(builder)?;
        Ok(builder)
    }

    /// Returns the builder for an operator's command. It takes no lock, so it needs no choice of replicas, and has to work
    /// on a server that may evict. Without a key, it needs no prefix either, because its output shows whole keys then.
    pub(crate) fn builder_for_operator(&self, has_key: bool) -> Result<Builder, Usage> {
        let builder = self.builder()?.replicas(self.replicas.unwrap_or(0));
        let builder = if has_key { builder } else { builder.key_prefix(self.prefix()) };
        Ok(builder.allow_eviction(true))
    }

    /// Returns `--prefix`, or nothing if there is none.
    pub(crate) fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }

    /// Returns how long the tool waits for its last releases before it exits: three timeouts, which
    /// is enough to repeat a request on a new connection.
    pub(crate) fn shutdown_limit(&self) -> Duration {
        self.timeout() * 3
    }

    /// Returns `--timeout`, with the default and the maximum of the library.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(Duration::from_secs(1)).min(Duration::from_secs(60))
    }

    /// Adds the name of the file to an error about its content. The library has only seen the content, and only the
    /// text of its error shows which file is meant.
    #[cfg(feature = "tls")]
    pub(crate) fn name_file(&self, error: anyhow::Error) -> anyhow::Error {
        let files = [
            ("the PEM of the CA", &self.tls_ca),
            ("the PEM of the client certificate", &self.tls_cert),
            ("the PEM of the private key", &self.tls_key),
        ];
        match files.into_iter().find(|(name, _)| error.to_string().contains(name)) {
            Some((_, Some(path))) => error.context(path.display().to_string()),
            _ => error,
        }
    }

    #[cfg(feature = "tls")]
    fn with_certificates(&self, mut builder: Builder) -> Result<Builder, Usage> {
        let read = |option: &str, path: &PathBuf| {
            fs::read(path).map_err(|error| {
                let path = path.to_string_lossy();
                let path = crate::secrets::shown(&path);
                Usage::new(format!("`{option}` needs the path of a file: {path}: {error}"))
            })
        };
        if let Some(roots) = &self.tls_ca {
            builder = builder.root_certificates(read("--tls-ca", roots)?);
        }
        match (&self.tls_cert, &self.tls_key) {
            (Some(certificate), Some(key)) => Ok(builder
                .client_certificate(read("--tls-cert", certificate)?, read("--tls-key", key)?)),
            (None, None) => Ok(builder),
            _ => Err(Usage::new("`--tls-cert` and `--tls-key` need each other")),
        }
    }
}
