//! [`Settings`]: what a new connection is opened with, including the files that the URL refers to.
//!
//! As in libpq, the certificates and the password file are read for each connection. Tools renew them in place, and a
//! process that kept the first ones could no longer reconnect once those have expired.

use std::mem;
use std::sync::Mutex;

use contract::internal::{Certificates, lock};
use tokio_postgres::Config;

use super::loaded_certificates::LoadedCertificates;
use super::tls::{self, SystemRoots, Tls};
use super::url::Url;

/// The settings of a URL, with the contents of its files at one moment.
#[derive(Clone)]
pub(super) struct Settings {
    /// The settings for each host.
    pub(super) hosts: Vec<Config>,
    pub(super) tls: Tls,
    pub(super) found: LoadedCertificates,
}

/// Reads the [`Settings`] of a URL.
pub(super) struct SettingsReader {
    pub(super) url: Url,
    /// The certificates of the builder, which take the place of files.
    given: Certificates,
    system: SystemRoots,
    /// The settings that were read last. They stand in for files that cannot be read now. A certificate and its key are
    /// not replaced in the same instant, and some services delete their secrets after the start.
    last: Mutex<Settings>,
    /// What was wrong with the certificates at the last reading. It is logged only when it changes, because each of the
    /// many attempts to connect during an outage would repeat the warning.
    problem: Mutex<Option<String>>,
}

impl SettingsReader {
    /// Reads the files for the first time, or explains why they cannot be used.
    pub(super) fn new(url: Url, given: &Certificates) -> Result<Self, String> {
        let mut hosts = url.hosts.clone();
        url.read_passwords(&mut hosts);
        let system = SystemRoots::default();
        let (tls, found) = tls::connector(&url, given, &system)?;
        let last = Mutex::new(Settings { hosts, tls, found });
        Ok(Self { url, given: given.clone(), system, last, problem: Mutex::default() })
    }

    /// Reads the files again.
    pub(super) fn read(&self) -> Settings {
        // A copy, so that a slow disk does not block the other runtimes at the mutex.
        let mut settings = self.last();
        self.url.read_passwords(&mut settings.hosts);
        let read = tls::connector(&self.url, &self.given, &self.system)
            .and_then(|(tls, found)| found.check_against(&settings.found).map(|()| (tls, found)));
        let previous = mem::replace(&mut *lock(&self.problem), read.as_ref().err().cloned());
        match read {
            Ok(read) => (settings.tls, settings.found) = read,
            Err(error) if previous.as_ref() == Some(&error) => {}
            Err(error) => {
                tracing::warn!(store = self.url.name, error, "using the previous certificates");
            }
        }
        lock(&self.last).clone_from(&settings);
        settings
    }

    /// Returns the settings that were read last.
    pub(super) fn last(&self) -> Settings {
        lock(&self.last).clone()
    }
}
