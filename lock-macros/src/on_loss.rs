//! The argument `on_loss`.

use syn::{Expr, ExprLit, Lit, Result};

use crate::args::{Args, ungroup};
use crate::errors::refuse;

/// What becomes of a running body when its lock expires or is taken.
pub(crate) enum OnLoss {
    Stop,
    Finish,
}

impl OnLoss {
    pub(crate) fn check(args: &Args) -> Result<Self> {
        match args.on_loss.as_ref().map(ungroup) {
            None => Ok(Self::Stop),
            Some(value) if is_string(value, "stop") => Ok(Self::Stop),
            Some(value) if is_string(value, "finish") => Ok(Self::Finish),
            Some(value) => refuse(
                value,
                "`on_loss` must be \"stop\" or \"finish\"",
                "write `on_loss = \"finish\"` to let the body run to its end when its lock is lost, \
                 or leave the argument out to stop it",
            ),
        }
    }
}

pub(crate) fn is_string(value: &Expr, text: &str) -> bool {
    matches!(value, Expr::Lit(ExprLit { lit: Lit::Str(lit), .. }) if lit.value() == text)
}
