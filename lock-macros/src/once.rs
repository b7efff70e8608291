//! The arguments `done` and `replay`: what a function with `once` returns for a duplicate call.

use syn::{Expr, Result};

use crate::args::{Args, ungroup, without_quotes};
use crate::errors::{both, refuse};

/// What a duplicate call returns.
pub(crate) enum Duplicate {
    /// The value of `done`.
    Done(Expr),
    /// The result of the first call. If the record has none, it is the value of `done`, or else an
    /// error.
    Replay { done: Option<Expr> },
}

impl Duplicate {
    /// Returns `None` for a function without `once`.
    pub(crate) fn check(args: &Args) -> Result<Option<Self>> {
        let Some(once) = &args.once else {
            let help = "say for how long a success is remembered, as in `once = \"3d\"`";
            return match (&args.replay, &args.done) {
                (Some(replay), _) => refuse(replay, "`replay` requires `once`", help),
                (None, Some(done)) => refuse(done, "`done` requires `once`", help),
                (None, None) => Ok(None),
            };
        };
        if args.keys.is_some() {
            let help = "name the operation by one `key`, and lock the `keys` in a function that this one calls";
            return refuse(once, "`once` cannot be combined with `keys`", help);
        }
        match both(replays(args), args.done.as_ref().map(done).transpose())? {
            (true, done) => Ok(Some(Self::Replay { done })),
            (false, Some(done)) => Ok(Some(Self::Done(done))),
            (false, None) => {
                let help = "say what a duplicate call returns, as in `done = Ok(())`, or write `replay` to return the first call's result";
                refuse(once, "`once` requires `done` or `replay`", help)
            }
        }
    }
}

fn replays(args: &Args) -> Result<bool> {
    match &args.replay {
        None => Ok(false),
        Some(Expr::Verbatim(_)) => Ok(true),
        Some(value) => {
            let help = "write `replay` alone; the result is kept for as long as `once` says";
            refuse(value, "`replay` takes no value", help)
        }
    }
}

fn done(done: &Expr) -> Result<Expr> {
    if matches!(ungroup(done), Expr::Closure(_)) {
        let help =
            "write the return value, as in `done = Ok(())`; it is evaluated only for a duplicate";
        return refuse(done, "`done` cannot be a closure", help);
    }
    without_quotes("done", Some(done), "Ok(())").map(|()| done.clone())
}
