//! Prints the locked function. This is the only step that generates code, and it cannot fail.
//!
//! [`locked`] puts the function together, and `request` builds its keys and options. What the
//! generated code calls is in `lock_runtime::__private`.
//!
//! Generated tokens have `mixed_site` spans, so that the body does not see the locals of the
//! expansion, and lints do not mistake generated code for the user's.
//!
//! Locals are named `__redis_lock_…` nevertheless: a pattern such as `let request` resolves to a
//! constant, a static or a unit struct `request` of the user's module, whatever its span.

mod boxing;
mod conversion;
mod rebinding;
mod request;

use proc_macro2::{Delimiter, Group, Span, TokenStream};
use quote::{ToTokens as _, quote_spanned};
use syn::spanned::Spanned as _;
use syn::visit_mut::{self, VisitMut};
use syn::{Error, Ident, Lifetime, Path, ReturnType, Token, Type, TypeInfer};

use self::request::request;
pub(crate) use self::request::template;
use crate::func::{Func, Output, Param};
use crate::holders::Holders;
use crate::keys::Keys;
use crate::model::Lock;
use crate::on_cancel::OnCancel;
use crate::once::Duplicate;
use crate::unique;

// async fn pay(id: u64) -> Result<Receipt, AppError> { BODY }
//
// async fn pay(id: u64) -> Result<Receipt, AppError> {
//     let __redis_lock_request = request("order:<id>", KeyParts::new()….build()).ttl(…);
//     let (held, __redis_lock_request) = lease(__redis_lock_request);
//     let __redis_lock_body = pin!(Some(async move { …BODY }));
//     return run(plain(__redis_lock_request), outcome(), __redis_lock_body).await;
// }
//
// The request is built first, because the key borrows parameters that the body then takes.
//
// The body is pinned here and passed by reference. Passed by value through an `async fn`, it would
// be stored twice in the future. The `Option` lets the runtime drop the body before it releases the
// lock, so that no destructor of the body runs without the lock.
//
// The braces are the user's, because an item that ends in generated code gets no lints, not even
// for being unused. `clippy::implicit_return` takes their end for the end of the user's body, so
// there is a `return`.
pub(crate) fn locked(lock: &Lock, func: &Func) -> TokenStream {
    let site = Span::mixed_site();
    let request = request(lock, func);
    let lease = lease(lock);
    let done = done(lock, func);
    let or_else = &lock.or_else;
    let body = body(lock, func, &quote_spanned!(site=> #request #done #or_else));
    let body = conversion::apply(lock, func, "body", body);
    let runtime = &lock.runtime;
    let body = match lock.on_cancel {
        OnCancel::Stop => body,
        OnCancel::Finish => quote_spanned!(site=> #runtime::__private::movable(#body)),
    };
    let open_conversion = conversion::open(lock, func);
    let choose_conversion = conversion::choose(lock, func);
    let run = run(lock, func);
    let claim = unique::claim(lock, func);
    let locked = quote_spanned! {site=>
        #claim
        let __redis_lock_request = #request;
        #lease
        #open_conversion
        #done
        let __redis_lock_body = ::core::pin::pin!(::core::option::Option::Some(#body));
        #choose_conversion
        return #run;
    };
    let locked = match &lock.output {
        Output::Async(_) => locked,
        // `instrument(err)` declares variables with the span of the block's braces, and finds them
        // only if those are the user's.
        Output::Boxed(_) => boxing::box_future(&braces(locked, func), func),
    };
    let braces = braces(locked, func);
    let head = &func.head;
    quote_spanned!(site=> #head #braces)
}

/// Appends an error to an item, which is kept so that its uses show no further errors.
pub(crate) fn rejected(item: &TokenStream, error: Error) -> TokenStream {
    let error = error.into_compile_error();
    quote_spanned!(Span::mixed_site()=> #item #error)
}

/// Generates errors in the place of an expression. The block makes one expression of several
/// errors.
pub(crate) fn rejected_expression(error: Error) -> TokenStream {
    let error = error.into_compile_error();
    quote_spanned!(Span::mixed_site()=> { #error })
}

/// Generates a stand-in for a function whose arguments were rejected. It binds the name of the
/// lease, so that the body shows no errors but its own. It never runs, because a compile error
/// comes with it.
pub(crate) fn unlocked(func: &Func, lease: &Ident, runtime: &Path) -> TokenStream {
    let Func { head, body, .. } = func;
    quote_spanned! {Span::mixed_site()=>
        #head {
            match ::core::option::Option::None {
                ::core::option::Option::Some(__redis_lock_request) => {
                    let (#lease, _) = #runtime::__private::lease(__redis_lock_request);
                    #body
                }
                ::core::option::Option::None => loop {},
            }
        }
    }
}

/// Binds the lease to the name that the user chose.
///
/// There are three types of lease, and only that of one key with one holder has a `fence()`. Asking
/// any other for a fence is then a compile error, and not a surprise at run time.
fn lease(lock: &Lock) -> Option<TokenStream> {
    let site = Span::mixed_site();
    let name = lock.lease.as_ref()?;
    let runtime = &lock.runtime;
    let view = match (&lock.holders, &lock.keys) {
        (Holders::One, Keys::One(_)) => "lease",
        (Holders::One, _) => "lease_of_keys",
        _ => "lease_of_member",
    };
    let view = Ident::new(view, site);
    Some(quote_spanned! {site=>
        let (#name, __redis_lock_request) = #runtime::__private::#view(__redis_lock_request);
    })
}

/// With `once`, takes the lock before the parameters move into the body, so that `done` can use them.
fn done(lock: &Lock, func: &Func) -> Option<TokenStream> {
    let site = Span::mixed_site();
    let runtime = &lock.runtime;
    let done = match lock.duplicate.as_ref()? {
        Duplicate::Replay { done } => done,
        Duplicate::Done(done) => {
            let done = conversion::apply(lock, func, "done", done);
            return Some(quote_spanned! {site=>
                let ::core::option::Option::Some(__redis_lock_acquired) =
                    #runtime::__private::acquire_unless_done(__redis_lock_request).await
                else {
                    return #done;
                };
            });
        }
    };
    let replay = at_return_type("replay", func, runtime);
    let requested = quote_spanned!(site=> #runtime::__private::Requested);
    let without_value = done.as_ref().map_or_else(
        || quote_spanned!(site=> #requested::Done(__redis_lock_error) => __redis_lock_error),
        |done| quote_spanned!(site=> #requested::Done(_) => return #done),
    );
    Some(quote_spanned! {site=>
        let __redis_lock_replay = #replay;
        let __redis_lock_acquired = match __redis_lock_replay.request(__redis_lock_request).await {
            #requested::First(__redis_lock_acquired) => __redis_lock_acquired,
            #requested::Replayed(__redis_lock_output) => return __redis_lock_output,
            #without_value,
        };
    })
}

// async move {
//     if let Some(__redis_lock_never) = None::<Result<Receipt, AppError>> {
//         let _ = &order;
//         return __redis_lock_never;
//     }
//     #[allow()] { BODY }
// }
//
// The branch is never taken, and has two jobs. It gives the compiler the type of the body, so that
// a mismatch is reported inside the body and not at the attribute.
//
// It also mentions each parameter that the body names, so that the block captures it whole and not
// field by field. The parameter is then dropped with the body, before the release, and no
// assignment to one of its fields is reported as never read.
//
// A mention counts as a use, so `order.amount` in the body would hide the warning for an unused
// parameter `amount`. Immutable plain data needs no mention, so it gets none and keeps that warning.
//
// With `on_cancel = "finish"`, it also mentions the parameters that the body does not name. They would
// otherwise be dropped with the caller, while the body runs.
//
// The mentions are in reverse order, to keep the order of drops: a function drops its last
// parameter first, and an async block drops its captures in the order of their first mention.
fn body(lock: &Lock, func: &Func, outside_body: &TokenStream) -> TokenStream {
    let site = Span::mixed_site();
    let is_needed = |param: &Param| match lock.on_cancel {
        OnCancel::Stop => func.body_names(param),
        OnCancel::Finish => !param.needs_caller,
    };
    let moved = func.params().into_iter().rev().filter(is_needed);
    let mentions = moved.filter(|param| param.is_mutable || !param.is_plain_data).map(|param| {
        let cfgs = param.cfgs;
        let ident = param.ident;
        let is_marked_unused = ident.to_string().starts_with('_');
        let allow = is_marked_unused
            .then(|| quote_spanned!(site=> #[allow(clippy::used_underscore_binding)]));
        quote_spanned!(site=> #(#cfgs)* #allow let _ = &#ident;)
    });
    let body = &func.body;
    // The braces are the user's, because their edition decides when temporaries are dropped. The
    // empty `allow` silences `unused_braces`.
    let (output, body) = match &lock.output {
        Output::Async(output) => (output, quote_spanned!(site=> #[allow()] #body)),
        Output::Boxed(output) => {
            let future = boxed_future(lock, func, outside_body);
            (output, quote_spanned!(site=> #future.await))
        }
    };
    let mut output = output.clone();
    Infer.visit_type_mut(&mut output);
    let block = quote_spanned! {site=>
        if let ::core::option::Option::Some(__redis_lock_never) =
            ::core::option::Option::None::<#output>
        {
            #(#mentions)*
            return __redis_lock_never;
        }
        #body
    };
    let block = braces(block, func);
    quote_spanned!(site=> async move #block)
}

/// Evaluates the body of a function that returns a boxed future. It stands in a closure, so that a
/// `return` in it still returns that future.
fn boxed_future(lock: &Lock, func: &Func, outside_body: &TokenStream) -> TokenStream {
    let site = Span::mixed_site();
    let mut future = func.sig.output.clone();
    Infer.visit_return_type_mut(&mut future);
    if lock.on_cancel == OnCancel::Finish {
        Static.visit_return_type_mut(&mut future);
    }
    let body = rebinding::mark_used(&func.body, outside_body);
    let closure = quote_spanned!(site=> move || #future #body);
    let is_captured = |param: &Param| func.body_names(param) || func.body_formats(param);
    if func.params().iter().all(|param| param.is_plain_data || !is_captured(param)) {
        // Only an `FnOnce` may return a future that reborrows a `&mut`, as `Box::pin(add(n))` does.
        // The bound of `unwrap_or_else` makes the closure one.
        quote_spanned!(site=> ::core::option::Option::None.unwrap_or_else(#closure))
    } else {
        // A parameter may be a guard that the body only borrows. An `FnOnce` would drop it before the
        // future runs, so the compiler chooses the kind of closure.
        quote_spanned!(site=> (#closure)())
    }
}

/// Puts code in braces with the span of the user's. Coverage counts only the code within the braces
/// of a function or an async block.
fn braces(code: TokenStream, func: &Func) -> Group {
    let mut braces = Group::new(Delimiter::Brace, code);
    braces.set_span(func.body.span());
    braces
}

/// Replaces types that cannot be written in a function body, `impl Trait` and `!`, with `_`.
struct Infer;

impl VisitMut for Infer {
    fn visit_type_mut(&mut self, ty: &mut Type) {
        if let Type::ImplTrait(_) | Type::Never(_) = ty {
            let span = Span::mixed_site().located_at(ty.span());
            *ty = Type::Infer(TypeInfer { attrs: Vec::new(), underscore_token: Token![_](span) });
        } else {
            visit_mut::visit_type_mut(self, ty);
        }
    }
}

/// Replaces each lifetime with `'static`. `#[async_trait]` bounds a future by a lifetime of its own even if it borrows
/// nothing, and such a future could not move to another task.
struct Static;

impl VisitMut for Static {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        *lifetime = Lifetime::new("'static", lifetime.span());
    }
}

/// Generates the call that runs the body under the lock, and turns a failure of the lock into a
/// return value: with `or_else` if it is given, and through the trait `Outcome` otherwise.
///
/// With `or_else` or `once`, the runtime also has to tell whether the body succeeded, for return
/// types that need not implement `Outcome`. Stable Rust has no specialization, so method resolution
/// makes the choice: each imported trait offers the same method on `Probe`, and the compiler takes
/// the first that fits the type. That works only where the type is known, so it has to be generated
/// here.
fn run(lock: &Lock, func: &Func) -> TokenStream {
    let site = Span::mixed_site();
    let runtime = &lock.runtime;
    let or_else =
        lock.or_else.as_ref().map(|or_else| conversion::apply(lock, func, "or_else", or_else));
    let is_failure = quote_spanned! {site=> {
        use #runtime::__private::{AnyOutput as _, KnownOutput as _};
        (&#runtime::__private::Probe::of(&__redis_lock_body)).is_failure()
    }};
    let on_failure = match or_else {
        Some(or_else) => {
            quote_spanned!(site=> #runtime::__private::or_else(&__redis_lock_body, #or_else, #is_failure))
        }
        None => at_return_type("outcome", func, runtime),
    };
    let lock_and_record = lock_and_record(lock, func);
    match lock.on_cancel {
        OnCancel::Stop => quote_spanned! {site=>
            #runtime::__private::run(#lock_and_record, #on_failure, __redis_lock_body).await
        },
        OnCancel::Finish => quote_spanned! {site=>
            #runtime::__private::run_in_own_task(#lock_and_record, #on_failure, #is_failure, __redis_lock_body).await
        },
    }
}

/// Generates the future of the lock, together with the function that records the output of the body.
fn lock_and_record(lock: &Lock, func: &Func) -> TokenStream {
    let site = Span::mixed_site();
    let runtime = &lock.runtime;
    let probe = quote_spanned!(site=> #runtime::__private::Probe::of(&__redis_lock_body));
    // With this span, the error for a type that has no notion of success points at that type.
    let success = Ident::new("success", return_type(func).0);
    match lock.duplicate {
        None => quote_spanned!(site=> #runtime::__private::plain(__redis_lock_request)),
        Some(Duplicate::Replay { .. }) => quote_spanned! {site=>
            __redis_lock_replay.record(__redis_lock_acquired, {
                use #runtime::__private::{ByEquality as _, WithoutEquality as _};
                (&#probe).recorder()
            })
        },
        Some(Duplicate::Done(_)) => quote_spanned! {site=>
            #runtime::__private::once(__redis_lock_acquired, {
                use #runtime::__private::{ByInnerError as _, ByNesting as _, ByOutcome as _, ByResult as _, ByStatus as _};
                #runtime::__private::SuccessProbe(#probe).#success()
            }, {
                use #runtime::__private::{OfActix as _, OfAxum as _, OfNoFramework as _};
                #probe.is_response()
            })
        },
    }
}

/// Generates the only call that requires a trait of the return type, such as `Outcome`, so that its
/// absence is a single error.
///
/// The call has the span of the return type, which the error underlines.
fn at_return_type(function: &str, func: &Func, runtime: &Path) -> TokenStream {
    let (first, last) = return_type(func);
    let function = Ident::new(function, last);
    let runtime = runtime.to_token_stream().into_iter().map(|mut token| {
        token.set_span(token.span().located_at(first));
        token
    });
    quote_spanned!(last=> #(#runtime)*::__private::#function())
}

/// Returns the spans of the first and the last token of the return type, or of the name of a
/// function without one. Stable Rust cannot join spans, but an expression that begins with the
/// first and ends with the last is underlined as the whole type.
fn return_type(func: &Func) -> (Span, Span) {
    let site = Span::mixed_site();
    let output = match &func.sig.output {
        ReturnType::Default => func.sig.ident.to_token_stream(),
        ReturnType::Type(_, ty) => ty.to_token_stream(),
    };
    let mut spans = output.into_iter().map(|token| site.located_at(token.span()));
    let first = spans.next().unwrap_or(site);
    let last = spans.last().unwrap_or(first);
    (first, last)
}
