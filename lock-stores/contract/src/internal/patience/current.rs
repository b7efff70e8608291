//! The [`Patience`] of the current task. Passing it as an argument would change the public trait [`Store`].

use std::cell::Cell;

use super::{Caller, Event, Patience};
use crate::internal::clock::now;
use crate::store::Store;

tokio::task_local! {
    static CURRENT: Cell<Patience>;
}

/// Applies a caller's patience to all requests that `work` makes on its own task.
pub fn scope<F: Future>(patience: Patience, work: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(Cell::new(patience), work)
}

/// Lets the requests of `work` wait for as long as their connection is kept; see [`Caller::Background`].
pub fn unlimited<F: Future>(work: F) -> impl Future<Output = F::Output> {
    scope(Patience::new(Caller::Background, now()), work)
}

/// Applies an event to the current caller, and returns its patience after that. Outside a [`scope`], as in a spawned
/// task, the event is ignored, and the caller counts as [`Caller::Other`].
pub fn note(event: Event) -> Patience {
    let noted = CURRENT.try_with(|current| {
        current.update(|patience| patience.after(event));
        current.get()
    });
    noted.unwrap_or_else(|_| Patience::new(Caller::Other, now()))
}

/// Notes the present allowance of `store`, which may have turned out to be slow meanwhile, and returns the patience.
pub fn refresh_allowance(store: &dyn Store) -> Patience {
    note(Event::Slow(store.internals().allowance()))
}
