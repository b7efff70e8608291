//! How many calls may hold a lock together: the arguments `permits` and `shared`.

use syn::{Expr, ExprLit, ExprUnary, Lit, Result, UnOp};

use crate::args::{Args, ungroup, without_quotes};
use crate::errors::{all, refuse};

/// The limit of the runtime, repeated so that a literal above it fails at compile time. This crate
/// cannot import it, because the runtime depends on this crate.
const MAX_PERMITS: u32 = 1_000_000;

/// How many calls hold the lock at a time: one, up to a number, or any number of readers.
pub(crate) enum Holders {
    One,
    Permits(Box<Expr>),
    Shared,
}

impl Holders {
    pub(crate) fn check(args: &Args) -> Result<Self> {
        let (name, holders) = match (&args.permits, &args.shared) {
            (None, None) => return Ok(Self::One),
            (Some(value), None) => ("permits", permits(value)?),
            (None, Some(Expr::Verbatim(_))) => ("shared", Self::Shared),
            (None, Some(value)) => {
                let help = "write `shared` alone for a reader, and leave it out for a writer";
                return refuse(value, "`shared` takes no value", help);
            }
            (Some(_), Some(shared)) => {
                let help = "keep `permits` to limit the number of holders, or `shared` to admit any number";
                return refuse(shared, "`shared` cannot be combined with `permits`", help);
            }
        };
        let for_one_holder = [("once", &args.once), ("min_hold", &args.min_hold)];
        all(for_one_holder.map(|(other, value)| match (value, &holders) {
            (None, _) | (_, Self::One) => Ok(()),
            (Some(value), _) => refuse(
                value,
                format_args!("`{other}` cannot be combined with `{name}`"),
                format_args!("remove one of the two: `{other}` needs a lock with one holder"),
            ),
        }))?;
        Ok(holders)
    }
}

fn permits(value: &Expr) -> Result<Holders> {
    without_quotes("permits", Some(value), "3")?;
    let number = match ungroup(value) {
        Expr::Lit(ExprLit { lit: Lit::Int(lit), .. }) => lit.base10_parse::<u32>().ok(),
        Expr::Lit(_) | Expr::Unary(ExprUnary { op: UnOp::Neg(_), .. }) => None,
        _ => return Ok(Holders::Permits(Box::new(value.clone()))),
    };
    match number {
        // One permit is a plain lock, which also allows `once`, `min_hold` and a fence.
        Some(1) => Ok(Holders::One),
        Some(2..=MAX_PERMITS) => Ok(Holders::Permits(Box::new(value.clone()))),
        _ => {
            let help = "say how many calls may run together, as in `permits = 3`, or write `shared` for any number";
            refuse(
                value,
                format_args!("`permits` must be a whole number from 1 to {MAX_PERMITS}"),
                help,
            )
        }
    }
}
