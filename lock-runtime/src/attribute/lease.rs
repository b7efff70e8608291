//! The value that `lease = name` binds in the body.
//!
//! The body is created before the lock is requested, so it gets an empty [`Lease`], which the grant fills in later.
//! The body never sees it empty, because it is first polled after the grant.

use std::ops::Deref;

use contract::Fence;

use crate::lease::Lease;
use crate::request::LockRequest;

/// A view of the lease that the request will be granted, with a fence.
pub fn lease(request: LockRequest) -> (Lease, LockRequest) {
    let mut request = request.fenced();
    (request.lease(), request)
}

/// The same for several keys, with a fence for each.
pub fn lease_of_keys(request: LockRequest) -> (LeaseWithoutFence, LockRequest) {
    let (lease, request) = lease(request);
    (LeaseWithoutFence(lease), request)
}

/// The same for one of several holders, which have no fences.
pub fn lease_of_member(mut request: LockRequest) -> (LeaseWithoutFence, LockRequest) {
    (LeaseWithoutFence(request.lease()), request)
}

/// A [`Lease`] whose `fence()` does not compile.
#[derive(Debug, Clone)]
pub struct LeaseWithoutFence(Lease);

impl LeaseWithoutFence {
    /// Shadows [`Lease::fence`]. The lifetime defers the check of the bound to the call.
    #[must_use]
    pub fn fence<'a>(&'a self) -> Fence
    where
        &'a Self: HasFence,
    {
        self.0.fence()
    }
}

impl Deref for LeaseWithoutFence {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.0
    }
}

/// Implemented for no type.
#[diagnostic::on_unimplemented(
    message = "`fence()` needs a lock with one key and one holder",
    label = "this lease has no single fence",
    note = "with `keys`, each key has its own fence: write `fence_of(lock_runtime::key!(\"account:<from>\"))`",
    note = "with `permits` or `shared`, there are no fences: write under a plain lock"
)]
pub trait HasFence {}
