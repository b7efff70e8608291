//! [`Backend`]: what sessions need from a store.

use std::collections::HashSet;
use std::fmt::Debug;
use std::time::Duration;

use super::session::Session;
use crate::store::StoreError;
use crate::token::Token;

/// A store whose sessions keep entries alive. The client chooses the name of an entry, and the server its number.
pub(in crate::backend) trait Backend: Debug + Send + Sync + 'static {
    /// What the store needs to use a session.
    type Handle: Debug + Send + Sync;
    type Name: AsRef<str> + Debug + Send + Sync;

    /// How long a reply may take.
    fn timeout(&self) -> Duration;

    /// Begins a session that is certain to last for `ttl` or longer after each refresh.
    fn begin(
        &self,
        ttl: Duration,
    ) -> impl Future<Output = Result<Session<Self::Handle>, StoreError>> + Send;

    /// Prolongs a session, and returns the names of its entries; `None` if it has ended. The servers that may
    /// end the session have to confirm both.
    fn refresh(
        &self,
        session: &Session<Self::Handle>,
    ) -> impl Future<Output = Result<Option<HashSet<String>>, StoreError>> + Send;

    /// Waits until a session has ended.
    fn ended(&self, session: &Session<Self::Handle>) -> impl Future<Output = ()> + Send;

    /// Looks up the token and the number of an entry.
    fn find(
        &self,
        session: &Session<Self::Handle>,
        name: &str,
    ) -> impl Future<Output = Result<Option<(Token, i64)>, StoreError>> + Send;

    /// Deletes an entry, and returns whether it existed. It has no number if its creation has had no reply.
    fn delete(
        &self,
        session: &Session<Self::Handle>,
        name: &str,
        token: Token,
        number: Option<i64>,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;
}
