//! The argument `once`, and the return value `done` that goes with it.

use syn::{Expr, Result};

use crate::args::{Args, ungroup, without_quotes};
use crate::errors::refuse;

/// Returns what a function with `once` returns for a duplicate.
pub(crate) fn done(args: &Args) -> Result<Option<Expr>> {
    match (&args.once, &args.done) {
        (None, None) => Ok(None),
        (Some(once), _) if args.keys.is_some() => {
            let help = "name the operation by one `key`, and lock the `keys` in a function that this one calls";
            refuse(once, "`once` cannot be combined with `keys`", help)
        }
        (Some(once), None) => {
            let help = "say what a duplicate call returns, as in `done = Ok(())`";
            refuse(once, "`once` requires `done`", help)
        }
        (None, Some(done)) => {
            let help = "say for how long a success is remembered, as in `once = \"3d\"`";
            refuse(done, "`done` requires `once`", help)
        }
        (Some(_), Some(done)) if matches!(ungroup(done), Expr::Closure(_)) => {
            let help = "write the return value, as in `done = Ok(())`; it is evaluated only for a duplicate";
            refuse(done, "`done` cannot be a closure", help)
        }
        (Some(_), Some(done)) => {
            without_quotes("done", Some(done), "Ok(())").map(|()| Some(done.clone()))
        }
    }
}
