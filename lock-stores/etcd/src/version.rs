//! [`VersionCheck`]: refuses the versions of etcd that cannot keep a lock, and warns about those that may lose one.

use contract::StoreError;
use contract::internal::{StoreErrorExt as _, Throttle, events};

/// Checks the version of each member that a manager connects to.
#[derive(Debug)]
pub(super) struct VersionCheck {
    /// The name of the store, for the log.
    store: String,
    warning: Throttle,
}

impl VersionCheck {
    pub(super) fn new(store: String) -> Self {
        Self { store, warning: Throttle::once() }
    }

    pub(super) fn check(&self, version: &str) -> Result<(), StoreError> {
        match parse(version) {
            // These ignore the range of a comparison, so `TxnRequest::if_free` would find every lock free.
            Some(numbers) if numbers < (3, 3, 0) => {
                let what = format!("etcd {version} is too old to keep locks; upgrade etcd");
                return Err(StoreError::refused(what));
            }
            Some(numbers) if revokes_live_leases(numbers) && self.warning.allows() => {
                tracing::warn!(
                    name: events::SETUP,
                    store = self.store,
                    version,
                    "this version may free a held lock when the leader's disk hangs; upgrade etcd \
                     to 3.4.31, 3.5.13 or newer"
                );
            }
            _ => {}
        }
        Ok(())
    }
}

/// Whether a leader that was stuck and has been replaced goes on to revoke the leases that it saw expire, although they
/// were renewed with the new leader (<https://github.com/etcd-io/etcd/issues/15247>).
fn revokes_live_leases(version: (u32, u32, u32)) -> bool {
    version < (3, 4, 31) || ((3, 5, 0)..(3, 5, 13)).contains(&version)
}

/// Parses a version such as `3.6.0-rc.1`.
fn parse(version: &str) -> Option<(u32, u32, u32)> {
    let mut numbers = version.split(['.', '-', '+']).map(|part| part.parse().ok());
    Some((numbers.next()??, numbers.next()??, numbers.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sorts_versions_by_what_they_can_keep() {
        let outcome = |version| {
            let versions = VersionCheck::new("test".into());
            versions.check(version).ok().map(|()| !versions.warning.allows())
        };
        assert_eq!(outcome("3.2.32"), None);
        for version in ["3.3.0", "3.4.30", "3.5.0-rc.1", "3.5.12"] {
            assert_eq!(outcome(version), Some(true), "{version}");
        }
        for version in ["3.4.31", "3.5.13", "3.6.0", "3.10.0", "4.0.0", "", "unknown"] {
            assert_eq!(outcome(version), Some(false), "{version}");
        }
    }
}
