//! [`LoadedCertificates`]: which certificates were found for a connection.
//!
//! As in libpq, a missing file is often no error. A reload therefore has to compare what it has found with what was
//! there before, or a file that has vanished could turn the verification of the server off.

/// The result of one reading of the files. Without TLS, nothing is found.
#[derive(Clone, Default)]
pub(super) struct LoadedCertificates {
    /// How many sets of CAs contain at least one certificate.
    pub(super) authorities: usize,
    pub(super) has_identity: bool,
    /// The explanation to report if the application's own CAs do not vouch for the server; `None` if it has no CAs.
    #[cfg_attr(not(feature = "tls"), expect(dead_code, reason = "only a TLS error reads it"))]
    pub(super) why_untrusted: Option<String>,
}

impl LoadedCertificates {
    /// Fails if certificates that were there `before` are gone.
    pub(super) fn check_against(&self, before: &Self) -> Result<(), String> {
        if self.authorities < before.authorities {
            Err("the certificates of the CA are missing".into())
        } else if before.has_identity && !self.has_identity {
            Err("the client certificate or its key is missing, or they do not match".into())
        } else {
            Ok(())
        }
    }
}
