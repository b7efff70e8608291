//! [`Logins`]: the one token that all connections of a manager share.
//!
//! etcd takes a password once, and returns a token that all members know. Checking the password takes the member about
//! a tenth of a second of CPU time. If each new connection logged in, the reconnects after a short stall would overload
//! the cluster, and cause further reconnects. So a manager logs in at one member at a time, and only if it has no
//! token, or a member has refused it.
//!
//! By default, each member forgets its own copy of a token after five minutes without use. So the member in use
//! accepts a token that the others already refuse, and a failover usually needs a login.

use std::time::Instant;

use contract::StoreError;
use contract::internal::{Backoff, StoreErrorExt as _, now};
use tokio::sync::watch;
use tokio::time::timeout_at;
use tonic::metadata::AsciiMetadataValue;
use transport::{Limits, Purpose};

use super::error::{are_logins_off, classify};
use super::grpc::Grpc;
use super::messages::{AuthenticateRequest, AuthenticateResponse};

/// A user and a password.
pub(super) type Login = (String, String);

/// This has no `Debug`, because of the password.
pub(super) struct Logins {
    state: watch::Sender<LoginState>,
    /// For how long a login without a reply holds up the next. Its member may be silent, or its runtime blocked.
    backoff: Backoff,
}

#[derive(Default)]
struct LoginState {
    token: Option<(Login, AsciiMetadataValue)>,
    /// The last login that etcd has refused, with the time and the error.
    refusal: Option<(Login, Instant, StoreError)>,
    /// The login that began last.
    latest: Option<Login>,
    /// How many logins have begun since the last finished login or successful connection.
    unanswered: u32,
    next_login_at: Option<Instant>,
}

impl Logins {
    pub(super) fn new(limits: Limits) -> Self {
        let backoff = Backoff::doubling(limits.timeout, limits.of(Purpose::NextLogin));
        Self { state: watch::Sender::default(), backoff }
    }

    /// Returns the last token, unless the application has changed its login since.
    pub(super) fn token(&self, login: &Login) -> Option<AsciiMetadataValue> {
        self.state.borrow().token.clone().filter(|(own, _)| own == login).map(|(_, token)| token)
    }

    /// Returns another token than the `refused` one, or `None` if the cluster has authentication turned off.
    pub(super) async fn renew(
        &self,
        grpc: &Grpc,
        login: &Login,
        refused: Option<&AsciiMetadataValue>,
    ) -> Result<Option<AsciiMetadataValue>, StoreError> {
        let (mut changes, began) = (self.state.subscribe(), now());
        loop {
            if let Some(token) = self.token(login).filter(|token| Some(token) != refused) {
                return Ok(Some(token));
            }
            // If each member tried a wrong password in turn, the attempt to connect would time out, and hide the cause.
            if let Some((refused, at, error)) = &self.state.borrow().refusal
                && refused == login
                && *at > began
            {
                return Err(error.clone());
            }
            let Err(turn) = self.take_turn(login) else { break };
            let _ = timeout_at(turn.into(), changes.changed()).await;
        }
        let outcome = log_in(grpc, login.clone()).await;
        self.state.send_modify(|state| {
            (state.unanswered, state.next_login_at) = (0, None);
            match &outcome {
                Ok(token) => state.token = token.clone().map(|token| (login.clone(), token)),
                Err(error) if error.is_refused() => {
                    state.refusal = Some((login.clone(), now(), error.clone()));
                }
                Err(_) => {}
            }
        });
        outcome
    }

    /// Resets the backoff after a connection has succeeded. The attempts at the other members are cancelled at that
    /// moment, so a login among them never gets its reply, and would stay counted as unanswered. After a few
    /// reconnects, the login that a failover needs would wait for the longest backoff.
    pub(super) fn record_connection(&self) {
        self.state.send_modify(|state| (state.unanswered, state.next_login_at) = (0, None));
    }

    /// Takes the right to log in now, or returns when to ask again.
    fn take_turn(&self, login: &Login) -> Result<(), Instant> {
        let mut later = None;
        self.state.send_if_modified(|state| {
            // A new password does not wait for a login with the old one, whose token it could not use.
            later = state
                .next_login_at
                .filter(|at| now() < *at && state.latest.as_ref() == Some(login));
            if later.is_none() {
                state.latest = Some(login.clone());
                state.next_login_at = Some(now() + self.backoff.jittered(state.unanswered));
                state.unanswered += 1;
            }
            false // the others wait for the end of a login, and not for its beginning
        });
        later.map_or(Ok(()), Err)
    }
}

async fn log_in(
    grpc: &Grpc,
    (name, password): Login,
) -> Result<Option<AsciiMetadataValue>, StoreError> {
    let request = AuthenticateRequest { name, password };
    let response = grpc.unary("/etcdserverpb.Auth/Authenticate", request).await;
    let AuthenticateResponse { token } = match response.map_err(|status| classify(&status)) {
        // The login has to be in the URL before an operator can turn authentication on.
        Err(error) if are_logins_off(&error) => return Ok(None),
        Err(error) if error.is_refused() => {
            let advice = "check the user and the password";
            return Err(StoreError::refused(format!("{error}; {advice}")));
        }
        response => response?,
    };
    token.parse().map(Some).map_err(|_| StoreError::unknown("invalid token"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn holds_up_only_logins_with_the_same_password() {
        let logins = Logins::new(Limits::new(Duration::from_secs(1), Duration::ZERO));
        let may_begin = |password: &str| logins.take_turn(&("app".into(), password.into())).is_ok();
        assert_eq!(["old", "old", "new", "new"].map(may_begin), [true, false, true, false]);
    }
}
