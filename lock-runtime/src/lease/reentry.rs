//! Detects a call that requests a lock which its own call chain holds. It would otherwise wait for itself.
//!
//! A nested call runs inside the `poll` of the outer body, on the same thread. So it is enough to list the held keys in
//! a thread-local for the duration of each poll. A task-local would be wrong: two calls that are joined in one task are
//! independent, and one of them may wait for the other.
//!
//! `try_with` is used throughout, because a future may be polled or dropped while its thread's locals are destroyed.

use std::cell::RefCell;

use contract::Key;
use contract::internal::OnDrop;

thread_local! {
    /// The locks whose bodies are being polled on this thread, outermost first.
    static HELD: RefCell<Vec<(usize, Key)>> = const { RefCell::new(Vec::new()) };
}

/// Runs `poll`, which polls a body that holds `keys` with the manager `manager`.
pub(crate) fn while_holding<'a, T>(
    manager: usize,
    keys: impl IntoIterator<Item = &'a Key>,
    poll: impl FnOnce() -> T,
) -> T {
    let _leave = HELD.try_with(|held| {
        let mut held = held.borrow_mut();
        let outer = held.len();
        held.extend(keys.into_iter().map(|key| (manager, key.clone())));
        // Removes these entries again, even if the poll panics.
        OnDrop(move || _ = HELD.try_with(|held| held.borrow_mut().truncate(outer)))
    });
    poll()
}

/// Whether a body that is being polled on this thread holds `key` with the manager `manager`.
pub(crate) fn holds(manager: usize, key: &Key) -> bool {
    HELD.try_with(|held| held.borrow().iter().any(|(m, k)| *m == manager && k == key))
        .unwrap_or(false)
}

/// Whether a body that is being polled on this thread holds any lock of the manager `manager`.
pub(crate) fn holds_any(manager: usize) -> bool {
    HELD.try_with(|held| held.borrow().iter().any(|(m, _)| *m == manager)).unwrap_or(false)
}

/// Returns a key of the innermost body that is being polled on this thread, whatever its manager.
pub(crate) fn innermost() -> Option<Key> {
    HELD.try_with(|held| Some(held.borrow().last()?.1.clone())).ok()?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_ends_with_the_poll_even_on_panic() {
        let key = Key::from("k");
        while_holding(1, [&key], || {
            assert!(holds(1, &key));
            assert!(!holds(2, &key) && !holds(1, &"other".into()));
        });
        assert!(std::panic::catch_unwind(|| while_holding(1, [&key], || panic!("boom"))).is_err());
        assert!(!holds(1, &key));
    }
}
