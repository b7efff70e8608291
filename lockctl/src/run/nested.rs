//! Notices a `lockctl run` that asks for the lock of the `lockctl run` around it.
//!
//! That is usually a mistake in a script, which would otherwise hang, or skip its work without a
//! word. It is only reported, because a child in the background may mean to wait for its parent.

use std::env;

use lock_runtime::LockManager;

use super::args::Run;
use crate::log::report;

/// Warns if the outer `lockctl run` holds a lock that this run needs. Returns whether it has warned.
pub(super) async fn report_outer_holder(locks: &LockManager, options: &Run) -> bool {
    // An outer run sets this variable only if it has exactly one key.
    let Ok(token) = env::var("LOCK_TOKEN") else { return false };
    // With `--permits` or `--shared` on both, the two runs may well hold the lock together.
    let is_exclusive = options.permits == 1 && !options.shared;
    for key in &options.keys {
        // If the store cannot be used, the request for the lock is about to report that.
        let Ok(Some(held)) = locks.inspect(key.as_str()).await else { continue };
        let is_member = held.members.iter().flatten().any(|member| *member.token == token);
        if *held.holder.token == token || (is_member && is_exclusive) {
            report(&format!(
                "the lock {key:?} is held by the `lockctl run` that has started this one; it cannot be taken \
                 while that run's command is still going"
            ));
            return true;
        }
    }
    false
}
