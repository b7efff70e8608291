//! Tells from the spelling of a parameter's type whether the time of its drop can matter.
//!
//! A macro cannot look behind an alias or into a struct. So any type that is not listed here may be a guard.

use syn::{FnArg, ReceiverKind, Type};

use super::argument;

const PLAIN: [&str; 17] = [
    "bool", "char", "f32", "f64", "i8", "i16", "i32", "i64", "i128", "isize", "u8", "u16", "u32",
    "u64", "u128", "usize", "String",
];

/// These are plain if their argument is.
const WRAPPERS: [&str; 3] = ["Option", "Pin", "Vec"];

/// Returns whether dropping the parameter at most frees memory.
pub(super) fn is_plain_data(input: &FnArg) -> bool {
    match input {
        FnArg::Typed(param) => is_plain(&param.ty),
        FnArg::Receiver(receiver) => match &receiver.kind {
            ReceiverKind::Reference(..) => true,
            ReceiverKind::Typed(_, ty) => is_plain(ty),
            _ => false,
        },
    }
}

fn is_plain(ty: &Type) -> bool {
    match ty {
        Type::Group(group) => is_plain(&group.elem),
        Type::Reference(_) => true,
        Type::Path(named) if PLAIN.iter().any(|name| named.path.is_ident(name)) => true,
        _ => WRAPPERS.iter().find_map(|name| argument(ty, name)).is_some_and(is_plain),
    }
}
