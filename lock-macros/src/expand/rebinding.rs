//! Keeps "unused variable" away from a parameter of an `#[async_trait]` method that only the attribute uses.
//!
//! That macro has turned the body into `{ Box::pin(async move { …; let id = id; … }) }`. The key uses the outer `id`,
//! so the compiler would call the inner one unused, and suggest `_id`, which the key cannot find.

use proc_macro2::{Delimiter, Group, Ident, Span, TokenStream, TokenTree};
use quote::quote_spanned;
use syn::ext::IdentExt as _;

use crate::func::mentions_in_key;

/// Adds `let _ = id;` after each such `let id = id;`, if `generated` contains that name.
///
/// The async block can lie at any depth, because an attribute above, such as `#[instrument]`, wraps it in its own code.
pub(super) fn mark_used(body: &Group, generated: &TokenStream) -> Group {
    marked(body, false, generated).unwrap_or_else(|| body.clone())
}

/// Returns `None` if there is nothing to mark. The group is then kept, because a rebuilt one has less exact spans.
fn marked(group: &Group, is_async_block: bool, generated: &TokenStream) -> Option<Group> {
    let mut tokens = Vec::new();
    let mut has_changed = false;
    for mut token in group.stream() {
        let follows_move = matches!(tokens.last(), Some(TokenTree::Ident(last)) if last == "move");
        // A group without delimiters is an `$expr` of a `macro_rules`. Rebuilt, it would lose its precedence.
        if let TokenTree::Group(inner) = &mut token
            && inner.delimiter() != Delimiter::None
            && let Some(changed) = marked(inner, follows_move, generated)
        {
            *inner = changed;
            has_changed = true;
        }
        tokens.push(token);
        if is_async_block
            && let Some(name) = rebound_name(&tokens)
            && mentions_in_key(generated, &name.unraw())
        {
            let cfgs = attributes_of_binding(&tokens);
            let mention = quote_spanned!(Span::mixed_site()=> #(#cfgs)* let _ = #name;);
            tokens.extend(mention);
            has_changed = true;
        }
    }
    has_changed.then(|| {
        let mut changed = Group::new(group.delimiter(), tokens.into_iter().collect());
        changed.set_span(group.span());
        changed
    })
}

/// Returns `id` if the tokens end with `let id = id;`.
fn rebound_name(tokens: &[TokenTree]) -> Option<&Ident> {
    use TokenTree::{Ident, Punct};

    let [.., Ident(keyword), Ident(name), Punct(equals), Ident(value), Punct(end)] = tokens else {
        return None;
    };
    let is_binding = keyword == "let" && (equals.as_char(), end.as_char()) == ('=', ';');
    (is_binding && name == value).then_some(name)
}

/// Returns the attributes before the final `let id = id;`, which are the `#[cfg]`s of the parameter. Without them, the
/// mention would name a parameter that is switched off.
fn attributes_of_binding(tokens: &[TokenTree]) -> &[TokenTree] {
    let before = &tokens[..tokens.len() - 5];
    let is_attribute = |pair: &&[TokenTree]| match pair {
        [TokenTree::Punct(hash), TokenTree::Group(_)] => hash.as_char() == '#',
        _ => false,
    };
    let count = before.rchunks(2).take_while(is_attribute).count();
    &before[before.len() - 2 * count..]
}
