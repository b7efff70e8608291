//! Tells from the spelling of a parameter's type whether the time of its drop can matter, and whether it borrows.
//!
//! A macro cannot look behind an alias or into a struct. So any type that is not listed here may be a guard.

use syn::visit_mut::{self, VisitMut};
use syn::{BoundLifetimes, FnArg, Lifetime, PathArguments, ReceiverKind, Type};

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

/// Returns whether the parameter has a reference or a lifetime that is not `'static`.
pub(super) fn needs_caller(input: &FnArg) -> bool {
    let mut search = Borrow(false);
    search.visit_fn_arg_mut(&mut input.clone());
    search.0
        || matches!(input, FnArg::Receiver(it) if matches!(it.kind, ReceiverKind::Reference(_, None, _)))
}

/// Whether a type borrows. The references in `for<'a> Fn(&'a str)` and `fn(&str)` are not held by the value, so they do not count.
struct Borrow(bool);

impl VisitMut for Borrow {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        self.0 |= lifetime.ident != "static";
    }

    fn visit_bound_lifetimes_mut(&mut self, _: &mut BoundLifetimes) {}

    fn visit_type_mut(&mut self, ty: &mut Type) {
        self.0 |= matches!(ty, Type::Reference(reference) if reference.lifetime.is_none());
        if !matches!(ty, Type::FnPtr(_)) {
            visit_mut::visit_type_mut(self, ty);
        }
    }

    fn visit_path_arguments_mut(&mut self, arguments: &mut PathArguments) {
        if !matches!(arguments, PathArguments::Parenthesized(_)) {
            visit_mut::visit_path_arguments_mut(self, arguments);
        }
    }
}
