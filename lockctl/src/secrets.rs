//! Keeps a secret that was passed in the wrong place out of error messages, which often end up in the log of a job.

use clap::error::{ContextKind, ContextValue};

const HIDDEN: &str = "(hidden, because it looks like a URL or a key)";
/// The length of a line in PEM. No private key is shorter in Base64.
const KEY_LENGTH: usize = 64;

/// Returns an argument as a message may show it.
pub(crate) fn shown(argument: &str) -> &str {
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '/' | '=');
    // A long path consists of the same characters, but has few capitals.
    let is_random = |run: &str| run.matches(char::is_uppercase).count() > run.len() / 5;
    let is_key = argument.contains("-----")
        || argument.split(|c| !is_base64(c)).any(|run| run.len() >= KEY_LENGTH && is_random(run));
    let has_login = argument.contains("password=")
        || argument.rsplit_once('@').is_some_and(|(login, _)| login.contains(':'));
    if is_key || has_login || argument.contains("://") { HIDDEN } else { argument }
}

/// Hides the argument that an error of clap quotes, such as a URL that lacks its `--url`.
pub(crate) fn hide_in(error: &mut clap::Error) {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidSubcommand, ContextKind::InvalidValue]
    {
        if matches!(error.get(kind), Some(ContextValue::String(text)) if shown(text) != text) {
            error.insert(kind, ContextValue::String(HIDDEN.to_owned()));
            // The tip repeats the argument.
            error.insert(ContextKind::Suggested, ContextValue::None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hides_logins_but_not_long_paths() {
        for login in ["host=db password=s3cret", "app:s3cret@db/shop"] {
            assert_eq!(shown(login), HIDDEN);
        }
        let path = "/srv/applications/payments/current/deploy/production/certificates/ca.pem";
        assert_eq!(shown(path), path);
    }
}
