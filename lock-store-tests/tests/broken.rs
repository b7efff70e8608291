//! The suite fails for a broken store. Each test runs one case twice: a sound store passes it, and the same store
//! with one defect does not. The clock is paused.

use std::collections::HashMap;
use std::future::ready;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use lock_runtime::store::{
    Acquired, BoxFuture, Claim, Holder, Owned, Release, Renewal, Report, Store, StoreError,
};
use lock_runtime::{Fence, Key, LockManager, Token};
use lock_store_tests::cases;
use lock_store_tests::fixture::Fixture;
use tokio::runtime::Builder;
use tokio::time::{Instant, sleep};

#[test]
fn catches_a_grant_of_a_held_lock() {
    assert_caught(Defect::GrantsHeldLock, cases::waits_as_long_as_requested);
}

#[test]
fn catches_a_release_that_ignores_the_token() {
    assert_caught(Defect::ReleaseIgnoresToken, cases::reports_a_loss_at_the_release);
}

#[test]
fn catches_a_renewal_that_ignores_the_token() {
    assert_caught(Defect::RenewalIgnoresToken, cases::reports_the_loss_of_a_lock);
}

#[test]
fn catches_a_release_that_ignores_min_hold() {
    assert_caught(Defect::IgnoresMinHold, cases::keeps_the_lock_for_min_hold);
}

#[test]
fn catches_a_fence_that_does_not_grow() {
    assert_caught(Defect::RepeatsFence, cases::grows_fences);
}

#[test]
fn catches_a_lock_that_expires_early() {
    assert_caught(Defect::ExpiresEarly, cases::expires_without_renewal);
}

#[test]
fn catches_a_lock_that_never_expires() {
    assert_fails_only_with(Defect::NeverExpires, |store| {
        block_on(cases::frees_the_lock_of_a_dead_client(async || store.clone()));
    });
}

#[test]
#[should_panic(expected = "`has_records` differs")]
fn catches_a_wrong_declaration() {
    block_on(cases::offers_what_is_declared(
        async || TableStore::default(),
        false,
        true,
        false,
        false,
    ));
}

fn assert_caught(defect: Defect, case: impl AsyncFn(&dyn Fixture)) {
    assert_fails_only_with(defect, move |store| block_on(case(&store)));
}

fn block_on(test: impl Future<Output = ()>) {
    Builder::new_current_thread().enable_time().start_paused(true).build().unwrap().block_on(test);
}

fn assert_fails_only_with(defect: Defect, test: impl Fn(TableStore)) {
    test(TableStore::default());
    let broken = TableStore { defect: Some(defect), ..TableStore::default() };
    assert!(catch_unwind(AssertUnwindSafe(|| test(broken))).is_err(), "{defect:?} has passed");
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Defect {
    GrantsHeldLock,
    ReleaseIgnoresToken,
    RenewalIgnoresToken,
    IgnoresMinHold,
    RepeatsFence,
    ExpiresEarly,
    NeverExpires,
}

/// Keeps locks in memory. Its clones share them.
#[derive(Debug, Clone, Default)]
struct TableStore {
    table: Arc<Mutex<Table>>,
    defect: Option<Defect>,
}

#[derive(Debug, Default)]
struct Table {
    leases: HashMap<Key, (Token, Instant)>,
    last_fence: u64,
}

impl TableStore {
    fn has(&self, defect: Defect) -> bool {
        self.defect == Some(defect)
    }

    /// Returns the table without the leases that are over.
    fn table(&self) -> MutexGuard<'_, Table> {
        let mut table = self.table.lock().unwrap();
        table.leases.retain(|_, (_, end)| *end > Instant::now() || self.has(Defect::NeverExpires));
        table
    }

    fn try_acquire(&self, claim: &Claim) -> Acquired {
        let (sent, mut table) = (Instant::now(), self.table());
        if let Some((token, end)) = table.leases.get(&claim.key)
            && !self.has(Defect::GrantsHeldLock)
        {
            let holder = Some(token.to_string().into());
            return Acquired::Busy { holder, expires_in: Some(*end - sent) };
        }
        let ttl = if self.has(Defect::ExpiresEarly) { claim.ttl / 2 } else { claim.ttl };
        table.leases.insert(claim.key.clone(), (claim.token, sent + ttl));
        table.last_fence = if self.has(Defect::RepeatsFence) { 1 } else { table.last_fence + 1 };
        let fence = Some(Fence::new(table.last_fence));
        Acquired::Granted { sent: sent.into_std(), fence, contended: false }
    }

    /// Lets the lease of `token` end in `left`. With the defect `ignores_token`, any token will do.
    fn set_end(&self, key: &Key, token: Token, left: Duration, ignores_token: Defect) -> Owned {
        let mut table = self.table();
        match table.leases.get_mut(key) {
            Some((holder, end)) if *holder == token || self.has(ignores_token) => {
                *end = Instant::now() + left;
            }
            _ => return Owned::No,
        }
        if left.is_zero() {
            table.leases.remove(key);
        }
        Owned::Yes
    }
}

impl Fixture for TableStore {
    fn connect(&self) -> LocalBoxFuture<'_, LockManager> {
        Box::pin(ready(LockManager::builder().store(self.clone())))
    }
}

impl Store for TableStore {
    fn name(&self) -> &'static str {
        "table://"
    }

    fn has_queue(&self) -> bool {
        false
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Acquired, StoreError>> {
        Box::pin(async {
            loop {
                let may_wait = claim.wait_until.is_none_or(|until| Instant::now() < until.into());
                match self.try_acquire(claim) {
                    Acquired::Busy { .. } if may_wait => sleep(Duration::from_millis(10)).await,
                    acquired => return Ok(acquired),
                }
            }
        })
    }

    fn renew<'a>(&'a self, leases: &'a [Renewal], report: &'a Report<'a>) -> BoxFuture<'a, ()> {
        for (index, Renewal { key, token, ttl, .. }) in leases.iter().enumerate() {
            report(index, Ok(self.set_end(key, *token, *ttl, Defect::RenewalIgnoresToken)));
        }
        Box::pin(ready(()))
    }

    fn release<'a>(&'a self, release: &'a Release) -> BoxFuture<'a, Result<Owned, StoreError>> {
        let keep = release.keep().filter(|_| !self.has(Defect::IgnoresMinHold)).unwrap_or_default();
        let owned = self.set_end(&release.key, release.token, keep, Defect::ReleaseIgnoresToken);
        Box::pin(ready(Ok(owned)))
    }

    fn holder<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Holder>, StoreError>> {
        let lease = self.table().leases.get(key).copied();
        let holder = |(token, end): (Token, Instant)| {
            Holder::new(token.to_string(), Some(end - Instant::now()))
        };
        Box::pin(ready(Ok(lease.map(holder))))
    }

    fn keys<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Key>, StoreError>> {
        let table = self.table();
        let keys = table.leases.keys().filter(|key| key.as_str().starts_with(prefix));
        Box::pin(ready(Ok(keys.cloned().collect())))
    }
}
