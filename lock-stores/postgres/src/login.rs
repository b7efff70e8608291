//! Explains why a login has failed, and whether a retry can help.
//!
//! The server gives each cause a SQLSTATE. The driver has no code for its own errors, and PgBouncer has one code for
//! all of them, so there the text has to decide. Those two never translate their messages, whereas the server does.

use std::io;

use contract::StoreError;
use contract::internal::StoreErrorExt as _;
use tokio_postgres::Config;
use tokio_postgres::error::SqlState;
use transport::{NO_BACKEND, is_hang_up, rejects_certificate};

use super::error::text;
use super::loaded_certificates::LoadedCertificates;
use super::socket::OpenError;
use super::tls;
use super::url::PasswordSource;

/// [`explain`] adds where the password has come from.
const CHECK_LOGIN: &str = "; check the user and the password";
const CHECK_DATABASE: &str = "; check the name of the database in the URL";
const CHECK_OPTIONS: &str = "; check `options` in the URL";
const CHECK_PRIVILEGE: &str = "; check that the user has the privilege `CONNECT` on the database, and may \
    set the `options` of the URL";
const CHECK_ALL: &str = "; check the user and the password that the pooler uses, the name of the database, and \
    the privilege `CONNECT`";

/// The driver's messages for a URL and a server that disagree about the login.
const DRIVER_REFUSALS: [&str; 2] = ["does not support TLS", "did not use channel binding"];

/// PgBouncer's messages for a login that it does not accept, each with its advice.
const POOLER_REFUSALS: [(&str, &str); 9] = [
    ("authentication failed", CHECK_LOGIN),
    ("no such user", CHECK_LOGIN),
    ("login rejected", CHECK_LOGIN),
    ("wrong password type", CHECK_ALL),
    ("no such database", CHECK_DATABASE),
    ("unsupported startup parameter", CHECK_OPTIONS),
    ("SSL required", ""),
    ("TLS connection required", ""),
    ("certificate required", ""),
];

/// The server cuts names to this many bytes.
const MAX_NAME: usize = 63;

/// Converts the error of a login. A mistake in the configuration becomes `Refused`, so that callers stop retrying.
pub(super) fn explain(
    error: &OpenError,
    login: &Config,
    source: &PasswordSource,
    found: &LoadedCertificates,
) -> StoreError {
    let error = match error {
        OpenError::Host(error) if is_connect_timeout(error) => return StoreError::no_connection(),
        OpenError::Host(error) => return StoreError::not_executed(error.to_string()),
        OpenError::Login(error) => error,
    };
    let text = text(error);
    let with_source = |advice: &str| match advice {
        CHECK_LOGIN => format!("{advice} {}", describe(source, login)),
        _ => advice.to_owned(),
    };
    let advice = match error.code() {
        Some(&SqlState::PROTOCOL_VIOLATION) => advice_for_pooler(&text, login).map(with_source),
        Some(code) => advice_for_server(code).map(with_source),
        None if rejects_certificate(error) => Some(tls::advice(error, found)),
        // The driver falls back to the name of the system's user, which a minimal image does not have.
        None if login.get_user().is_none() && whoami::username().is_err() => {
            Some("; the system has no name for this process's user, so put a user into the URL: postgres://user@host".to_owned())
        }
        None if text.contains("password missing") => Some(match source {
            PasswordSource::File(Some(path)) => {
                format!(
                    "; no password was found in {} for this host, port, database and user",
                    path.display()
                )
            }
            _ => "; the URL has none, and no password file was found".to_owned(),
        }),
        None => DRIVER_REFUSALS.iter().any(|cause| text.contains(cause)).then(String::new),
    };
    let text = without_user(text, login.get_user().unwrap_or_default());
    match advice {
        Some(advice) => StoreError::refused(text + &advice),
        None if error.is_closed() || is_hang_up(error) => {
            StoreError::not_executed(format!("{text}; {NO_BACKEND}"))
        }
        None => StoreError::not_executed(text),
    }
}

/// Describes the source of the password, as the words that follow "the password" in an error.
fn describe(source: &PasswordSource, login: &Config) -> String {
    match source {
        PasswordSource::File(Some(path)) => format!("in {}", path.display()),
        PasswordSource::File(None) if login.get_password().is_some() => {
            "in the password file, which no longer exists".to_owned()
        }
        PasswordSource::Url | PasswordSource::File(None) => "of the URL".to_owned(),
        PasswordSource::Variable => "in `PGPASSWORD`".to_owned(),
        PasswordSource::Credentials => "that `credentials` provides".to_owned(),
    }
}

/// Whether our limit for connecting has run out. A timeout of the operating system keeps its own message.
fn is_connect_timeout(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::TimedOut && error.raw_os_error().is_none()
}

/// Returns the advice for a mistake, or `None` if the server may accept the same login later.
fn advice_for_server(code: &SqlState) -> Option<&'static str> {
    match code.code().get(..2)? {
        _ if *code == SqlState::INSUFFICIENT_PRIVILEGE => Some(CHECK_PRIVILEGE),
        _ if *code == SqlState::CANT_CHANGE_RUNTIME_PARAM => Some(CHECK_OPTIONS),
        // Invalid authorization.
        "28" => Some(CHECK_LOGIN),
        // Invalid catalog name.
        "3D" => Some(CHECK_DATABASE),
        // An invalid value, or an unknown name. No statement has been sent yet, so it is that of a setting.
        "22" | "42" => Some(CHECK_OPTIONS),
        _ => None,
    }
}

/// Returns the advice for a mistake, or `None` if the pooler may accept the same login later.
fn advice_for_pooler(text: &str, login: &Config) -> Option<&'static str> {
    if let Some((_, advice)) = POOLER_REFUSALS.iter().find(|(cause, _)| text.contains(cause)) {
        return Some(advice);
    }
    // When the server refuses the pooler's own login, PgBouncer 1.18 passes on the message without its code. In any
    // language, a refusal names the user or the database, and "starting up" or "too many clients" does not. The
    // exceptions are a limit on connections and a database that is closed for maintenance, in English only.
    let passing = ["too many connections", "is disabled", "not currently accepting"];
    let mut names = [login.get_user(), login.get_dbname()].into_iter().flatten();
    let is_refusal = names.any(|name| !find_quoted(text, name).is_empty());
    (is_refusal && !passing.iter().any(|cause| text.contains(cause))).then_some(CHECK_ALL)
}

/// Removes the name of the user from a message: in a malformed URL, the password may end up in that name.
fn without_user(mut text: String, user: &str) -> String {
    let truncated = (0..=MAX_NAME).rev().find_map(|length| user.get(..length));
    for name in [user, truncated.unwrap_or_default()] {
        // From the back, so that the earlier positions stay valid.
        for at in find_quoted(&text, name).into_iter().rev() {
            text.replace_range(at..at + name.len(), "…");
        }
    }
    text
}

/// Returns the positions at which a message has a name in quotation marks, or after a colon. Each language has its own
/// marks.
fn find_quoted(text: &str, name: &str) -> Vec<usize> {
    let is_quoted = |at: usize| {
        text[..at].trim_end().ends_with(['"', '«', '»', '“', '„', ':'])
            && !text[at + name.len()..].starts_with(char::is_alphanumeric)
    };
    text.match_indices(name)
        .map(|(at, _)| at)
        .filter(|at| !name.is_empty() && is_quoted(*at))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_the_user_in_any_language() {
        for (text, user, expected) in [
            (r#"failed for user "user""#, "user", r#"failed for user "…""#),
            ("Rolle »app:s3cret« existiert nicht", "app:s3cret", "Rolle »…« existiert nicht"),
            ("le rôle « app:s3cret » n'existe pas", "app:s3cret", "le rôle « … » n'existe pas"),
            ("no such database: app:s3cret", "app:s3cret", "no such database: …"),
            (r#"user "app", database "apples""#, "app", r#"user "…", database "apples""#),
            (r#"user """#, "", r#"user """#),
        ] {
            assert_eq!(without_user(text.to_owned(), user), expected);
        }
    }

    #[test]
    fn tells_a_refusal_from_an_outage_behind_a_pooler() {
        let mut login = Config::new();
        login.user("app").dbname("shop");
        for (text, is_refusal) in [
            ("SASL authentication failed", true),
            ("Datenbank »shop« existiert nicht", true),
            ("Passwort-Authentifizierung für Benutzer »app« fehlgeschlagen", true),
            ("das Datenbanksystem startet", false),
            (r#"too many connections for role "app""#, false),
            (r#"database "shop" is disabled"#, false),
            (r#"database "shop" is not currently accepting connections"#, false),
            ("no more connections allowed (max_client_conn)", false),
            ("server login has been failing, try again later (server_login_retry)", false),
        ] {
            assert_eq!(advice_for_pooler(text, &login).is_some(), is_refusal, "{text}");
        }
    }
}
