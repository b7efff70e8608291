//! Makes it a compile error if two functions of a crate have `once` and the same template. The second would find the
//! record of the first, and never run.
//!
//! An attribute sees only its own function. But exported macros share one namespace in the whole crate, wherever they are
//! defined. So each function defines an empty one that is named after its template, and rustc reports the second. That
//! name is the only text of ours in the error, so it holds the advice.
//!
//! Another attribute may copy a function, as `#[debug_handler]` does, and the copy must not count as a second one. So there
//! are two steps: [`claim`] only puts a macro call into the body, and that call becomes the [`definition`]. The compiler
//! expands it after all attributes, and not at all in a function that a `cfg` has removed.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Mutex;

use proc_macro2::{Span, TokenStream};
use quote::{format_ident, quote_spanned};

use crate::func::Func;
use crate::keys::{Key, Keys};
use crate::model::Lock;
use crate::template::Part;

const ADVICE: &str = "two_functions_with_once_have_this_key__if_both_do_the_same_work_wrap_it_in_the_key_macro__otherwise_give_each_its_own";

/// Generates `claim_key!(NAME function)`, where `NAME` is the name of the macro to define, at the place of the key.
pub(crate) fn claim(lock: &Lock, func: &Func) -> Option<TokenStream> {
    let (Keys::One(Key::Template(lit, template)), Some(_)) = (&lock.keys, &lock.duplicate) else {
        return None;
    };
    // Without the names of the placeholders, because `<id>` and `<order.id>` give the same keys.
    let mut shape = DefaultHasher::new();
    for part in &template.parts {
        match part {
            Part::Text(text) => Some(text).hash(&mut shape),
            Part::Value(_) => None::<&String>.hash(&mut shape),
        }
    }
    let at_key = Span::mixed_site().located_at(lit.span());
    let name = format_ident!("{ADVICE}_{:x}", shape.finish(), span = at_key);
    let (runtime, function) = (&lock.runtime, &func.sig.ident);
    Some(quote_spanned!(at_key=> #runtime::__private::claim_key!(#name #function);))
}

/// Defines the macro, once for each source position of the key and the function's name. A copy that another attribute has
/// made has the same positions, and gets nothing.
///
/// An editor reuses one process, so it may miss the error. The compiler still reports it.
pub(crate) fn definition(input: proc_macro::TokenStream) -> Option<TokenStream> {
    static SEEN: Mutex<BTreeSet<Vec<(String, usize, usize)>>> = Mutex::new(BTreeSet::new());
    let spans = input.clone().into_iter().map(|token| token.span());
    let places = spans.map(|span| (span.file(), span.line(), span.column())).collect();
    let name = TokenStream::from(input).into_iter().next()?;
    SEEN.lock().ok()?.insert(places).then(|| {
        quote_spanned! {name.span()=>
            #[allow(non_local_definitions)]
            #[doc(hidden)]
            #[macro_export]
            macro_rules! #name { () => {} }
        }
    })
}
