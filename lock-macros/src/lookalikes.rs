//! Text that looks like a placeholder of another language, such as `{id}`, `$id` or `%s`.
//!
//! To us, `"order:{id}"` is literal text. It would compile, and all orders would share one lock,
//! which shows only under load. So such text is a compile error.
//!
//! The checks are guesses, and a wrong guess rejects a valid key. That is why the weaker signs
//! (`order:id`, `%s`, `{0}`) count only if the function has parameters and the template uses none.
//!
//! Three forms may well be constants that were meant: `db.next_id`, `slack:#alerts`, and a key that is only `order_id`.
//! They get only a warning, unless the function has `once`. Spring's `#event.id` is no likely name, and is an error.

use std::ops::Range;

use proc_macro2::Span;
use syn::ext::IdentExt as _;

use crate::errors::{Mistake, message};
use crate::placeholder::{self, Scope, Value};

/// The text of a template that was probably meant as a placeholder.
pub(crate) struct Lookalikes {
    pub(crate) errors: Vec<Mistake>,
    pub(crate) warnings: Vec<Mistake>,
}

/// Finds text that was probably meant as a placeholder.
///
/// `template` has a `<` in place of each byte within a placeholder; `values` are the placeholders.
/// Braces around other text are the hash tag of a key in Redis Cluster. They may have the name of a
/// parameter if the key contains that parameter, as in `{order}:<order.id>`.
pub(crate) fn find(template: &str, values: &[&Value], scope: &Scope) -> Lookalikes {
    let names: Vec<String> = scope.idents.iter().map(|param| param.unraw().to_string()).collect();
    let first = names.iter().find(|name| *name != "self");
    let text = Text {
        template,
        values,
        // With parameters but no placeholder, text such as `order:id` or `%s` was probably meant as one.
        wants_value: values.is_empty() && first.is_some(),
        names: &names,
    };
    let example = first.map_or("id", String::as_str);
    let found = text.in_braces().chain(text.after_sigils()).chain(text.printf_verbs());
    let mistake = |range: Range<usize>| {
        let found = &template[range.clone()];
        let wrong = format!("`{found}` is literal text, not a placeholder");
        let message = match intended_placeholder(found, scope) {
            Some(value) if found.starts_with('{') => {
                let tag = format!("`{{<{value}>}}` for a Redis Cluster hash tag");
                message(wrong, format_args!("write `<{value}>`, or {tag}"))
            }
            Some(value) => message(wrong, format_args!("write `<{value}>`")),
            None => message(wrong, format_args!("name a {}, as in `<{example}>`", scope.noun)),
        };
        Mistake(range, message)
    };
    let errors: Vec<Mistake> = found.map(mistake).collect();
    if !errors.is_empty() || !values.is_empty() {
        return Lookalikes { errors, warnings: Vec::new() };
    }
    let unbracketed = text.without_brackets(scope.is_guessed).map(mistake);
    let advice = "; if you mean this text, put the key into a `const`";
    let is_field_after_hash = |found: &str| found.starts_with('#') && found.contains('.');
    let (errors, warnings) = unbracketed
        .map(|Mistake(range, message)| Mistake(range, message + advice))
        .partition(|Mistake(range, _)| is_field_after_hash(&template[range.clone()]));
    Lookalikes { errors, warnings }
}

/// Returns the words of a template that are probably variables, where these are unknown: the names of
/// ids, or all words if the template has no placeholder.
pub(crate) fn probable_variables(template: &str) -> impl Iterator<Item = &str> {
    template.split(|c| !is_word(c)).filter(|word| is_id(word) || !template.contains('<'))
}

/// A template whose placeholders are masked, with what the guesses depend on.
struct Text<'a> {
    template: &'a str,
    /// The placeholders of the template.
    values: &'a [&'a Value],
    /// Whether there are parameters, but no placeholders.
    wants_value: bool,
    /// The names of the parameters.
    names: &'a [String],
}

impl Text<'_> {
    /// Finds `{}`, `{0}`, `{id}`, `{order.id}`, `{id:?}` and the like.
    fn in_braces(&self) -> impl Iterator<Item = Range<usize>> {
        let braces = self.template.match_indices('{').filter_map(move |(start, _)| {
            let (content, _) = self.template[start + 1..].split_once('}')?;
            Some((start..start + content.len() + 2, content))
        });
        let innermost = braces.filter(|(_, content)| !content.contains(['{', '<', '>']));
        innermost.filter(|(_, content)| self.is_value(content.trim())).map(|(range, _)| range)
    }

    /// Returns whether the text between braces was meant as a value, and not as a hash tag.
    fn is_value(&self, text: &str) -> bool {
        let (name, rest) = text.split_at(text.find(|c| !is_word(c)).unwrap_or(text.len()));
        if !(rest.is_empty() || rest.starts_with(['.', ':', '(', '[', '?', '!', ' '])) {
            return false;
        }
        let is_field = rest.starts_with('.');
        // Three cases: `{}` or `{:?}`; a field of a parameter, or a parameter that no placeholder
        // uses; and `{0}` or `{user_id}` in a template that lacks placeholders.
        name.is_empty()
            || (name == "self" || self.has_param(name)) && (is_field || !self.uses(name))
            || self.wants_value && (is_number(name) || is_id(text))
    }

    /// Finds `$id`, `/:id`, and the `id` of `order:id` and `order#id`.
    fn after_sigils(&self) -> impl Iterator<Item = Range<usize>> {
        let names = self.names.iter().filter(|name| !self.uses(name));
        names.flat_map(move |name| {
            let places = self.template.match_indices(name.as_str());
            places.filter_map(move |(start, _)| {
                let end = start + name.len();
                let mut before = self.template[..start].chars();
                let start = match before.next_back()? {
                    '$' => start - 1,
                    ':' if before.next_back() == Some('/') => start - 1,
                    ':' | '#' if self.wants_value && is_id(name) => start,
                    _ => return None,
                };
                (!self.template[end..].starts_with(is_word)).then_some(start..end)
            })
        })
    }

    /// Finds `%s` and `%d`.
    fn printf_verbs(&self) -> impl Iterator<Item = Range<usize>> {
        let marks = ["%s", "%d"].into_iter().filter(|_| self.wants_value);
        marks.flat_map(move |mark| {
            let places = self.template.match_indices(mark).map(|(start, _)| start..start + 2);
            places.filter(|range| !self.template[range.end..].starts_with(is_word))
        })
    }

    /// Finds Spring's `#event` and `#event.id`, a field such as `event.id`, and a key that is only `event_id`.
    ///
    /// `key!` cannot see which variables exist, so any word might be one. There, only an id after a `#` counts.
    fn without_brackets(&self, is_guessed: bool) -> impl Iterator<Item = Range<usize>> {
        let is_path = |c: char| is_word(c) || c == '.';
        let starts = self.template.char_indices().map(|(start, _)| start);
        starts.filter_map(move |start| {
            let (before, rest) = self.template.split_at(start);
            let path = rest.split(|c| !is_path(c)).next()?.trim_end_matches('.');
            if before.ends_with(is_path) {
                return None;
            }
            let root = path.split('.').next()?;
            // `queue#high` is a name with a suffix.
            let has_hash = before.strip_suffix('#').is_some_and(|text| !text.ends_with(is_word));
            let is_mistake = if has_hash {
                self.resembles_param(root) && (!is_guessed || is_id(path))
            } else {
                // `user.id-migration` is a name, and not a field.
                let is_field = path.contains('.') && !rest[path.len()..].starts_with('-');
                !is_guessed
                    && self.has_param(root)
                    && is_id(path)
                    && (is_field || path == self.template)
            };
            is_mistake.then_some(start - usize::from(has_hash)..start + path.len())
        })
    }

    /// Returns whether a name is that of a parameter, also in Java's spelling: `orderId` for `order_id`.
    fn resembles_param(&self, name: &str) -> bool {
        let letters = |name: &str| name.replace('_', "").to_lowercase();
        self.names.iter().any(|param| letters(param) == letters(name))
    }

    fn has_param(&self, name: &str) -> bool {
        self.names.iter().any(|param| param == name)
    }

    /// Returns whether a placeholder names the parameter.
    fn uses(&self, name: &str) -> bool {
        self.values.iter().any(|value| value.param.unraw() == name)
    }
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn is_number(name: &str) -> bool {
    name.chars().all(|c| c.is_ascii_digit())
}

/// Returns whether a name is that of an id, as `order_id` and `order.id` are.
fn is_id(name: &str) -> bool {
    name.rsplit(['.', '_']).next() == Some("id")
}

/// Returns the content of the placeholder that was probably meant, if that is a valid one.
fn intended_placeholder<'a>(found: &'a str, scope: &Scope) -> Option<&'a str> {
    let text = found.trim_matches(|c: char| "{}$#:".contains(c) || c.is_whitespace());
    let path = text.split(|c| !is_word(c) && c != '.').next()?;
    let is_valid = |text: &&str| placeholder::parse(text, scope, Span::call_site()).is_ok();
    [text, path].into_iter().find(is_valid)
}

#[cfg(test)]
mod tests {
    use quote::format_ident;

    use super::*;

    fn params(names: &[&str]) -> Scope {
        Scope::params(names.iter().map(|name| format_ident!("{name}")))
    }

    /// Returns the errors and the warnings.
    fn mistakes(template: &str, values: &[&Value], scope: &Scope) -> Vec<Mistake> {
        let Lookalikes { errors, warnings } = find(template, values, scope);
        errors.into_iter().chain(warnings).collect()
    }

    /// Returns what looks like a placeholder in a template without placeholders, for a method with
    /// the parameters `id` and `order`.
    fn found(template: &str) -> Vec<&str> {
        let found = mistakes(template, &[], &params(&["self", "id", "order"]));
        found.into_iter().map(|Mistake(range, _)| &template[range]).collect()
    }

    fn help(template: &str, names: &[&str]) -> String {
        let Mistake(_, message) = mistakes(template, &[], &params(names)).remove(0);
        message.lines().last().unwrap().trim_start_matches("help: ").to_owned()
    }

    #[test]
    fn finds_placeholders_of_other_languages() {
        for text in [
            "{}",
            "{ }",
            "{:?}",
            "{0}",
            "{0:04}",
            "{id}",
            "{ id }",
            "{id:?}",
            "{order.id}",
            "{order.id()}",
            "{self.id}",
            "{order_id}",
            "{user.id}",
            "$id",
            "%s",
        ] {
            assert_eq!(found(&format!("order:{text}")), [text]);
            assert_eq!(found(&format!("/é/{text}/日")), [text]);
        }
        assert_eq!(found("${id}:{{order}}:%d"), ["{id}", "{order}", "%d"]);
        for text in ["order:id", "order::id", "order#id", "é#id:日"] {
            assert_eq!(found(text), ["id"]);
        }
        assert_eq!(found("/orders/:order"), [":order"]);
    }

    #[test]
    fn keeps_hash_tags_and_names_in_the_text() {
        for text in [
            "{users}",
            "order:{eu}:1",
            "{eu-1}",
            "{id-list}",
            "{",
            "}{",
            "{order",
            "$ids",
            "#",
            "a:order",
            "a::order",
            "a#order",
            "{eu}:order",
            "orders:ids",
            "100%",
            "100%sure",
            "$1",
            "{a<b}",
        ] {
            assert_eq!(found(text), [""; 0], "{text}");
        }
    }

    /// Constant keys that were meant, each beside a parameter that it could be mistaken for.
    #[test]
    fn keeps_constant_keys_that_mention_a_parameter() {
        for (template, param) in [
            ("db.migrate", "db"),
            ("db", "db"),
            ("queue#high", "high"),
            ("shard_1#high", "high"),
            ("#general", "channel"),
            ("#highest", "high"),
            ("config.reload", "config"),
            ("cache.warm_up", "self"),
            ("user.ids", "user"),
            ("user.id.migrate", "user"),
            ("user.id-migration", "user"),
            ("com.shop.user.id", "user"),
            ("users.id", "user"),
            ("order.paid", "order"),
            ("next_id", "order_id"),
            ("order_id_sequence", "order_id"),
            ("order_id:sequence", "order_id"),
            ("migrate order_id", "order_id"),
        ] {
            assert!(mistakes(template, &[], &params(&[param])).is_empty(), "{template}");
        }
    }

    #[test]
    fn finds_a_parameter_without_angle_brackets() {
        for (template, param, meant) in [
            ("#event", "event", "event"),
            ("#event.id", "event", "event.id"),
            ("#event.name", "event", "event.name"),
            ("'pay:' + #event.id", "event", "event.id"),
            ("pay:#event", "event", "event"),
            ("#event-lock", "event", "event"),
            ("pay-event.id", "event", "event.id"),
            ("é-#event.", "event", "event"),
            ("event.id", "event", "event.id"),
            ("pay:event.order_id:now", "event", "event.order_id"),
            ("pay#event.order.id", "event", "event.order.id"),
            ("self.id", "self", "self.id"),
            ("event_id", "event_id", "event_id"),
            ("id", "id", "id"),
        ] {
            assert_eq!(mistakes(template, &[], &params(&[param])).len(), 1, "{template}");
            let help = help(template, &[param]);
            assert!(help.starts_with(&format!("write `<{meant}>`")), "{template}: {help}");
        }
        let help = help("'pay:' + #orderId", &["order_id"]);
        assert!(help.starts_with("name a parameter, as in `<order_id>`"), "{help}");
    }

    #[test]
    fn refuses_only_a_field_after_a_hash_without_brackets() {
        for (template, param, errors, warnings) in [
            ("db.next_id", "db", 0, 1),
            ("slack:#alerts", "alerts", 0, 1),
            ("slack:#alerts.", "alerts", 0, 1),
            ("order_id", "order_id", 0, 1),
            ("#orderId", "order_id", 0, 1),
            ("pay#event.id", "event", 0, 1),
            ("#event.id", "event", 1, 0),
            ("'pay:' + #event.name", "event", 1, 0),
        ] {
            let found = find(template, &[], &params(&[param]));
            assert_eq!(
                (found.errors.len(), found.warnings.len()),
                (errors, warnings),
                "{template}"
            );
        }
    }

    #[test]
    fn keeps_a_parameter_that_stands_beside_a_placeholder() {
        let params = params(&["id", "stock"]);
        let value = placeholder::parse("id", &params, Span::call_site()).unwrap();
        for template in [
            "<<<>:stock",
            "id:<<<>",
            "{id}:<<<>#stock",
            "{id:a}:<<<>:%s:{0}",
            "#stock:<<<>:stock.id",
        ] {
            assert!(mistakes(template, &[&value], &params).is_empty(), "{template}");
        }
        assert_eq!(mistakes("{stock}:{id.a}:<<<>", &[&value], &params).len(), 2);
    }

    #[test]
    fn keeps_numbers_in_the_key_of_a_function_without_parameters() {
        assert!(mistakes("{0}:%s", &[], &params(&["self"])).is_empty());
        assert_eq!(mistakes("{}", &[], &params(&[])).len(), 1);
        assert_eq!(mistakes("{self.id}", &[], &params(&[])).len(), 1);
    }

    #[test]
    fn shows_the_placeholder_that_was_meant() {
        let order = ["self", "order"];
        assert_eq!(help("$order", &order), "write `<order>`");
        assert_eq!(help("{}", &order), "name a parameter, as in `<order>`");
        assert_eq!(help("{order_id}", &order), "name a parameter, as in `<order>`");
        assert_eq!(help("{self.id}", &[]), "name a parameter, as in `<id>`");
        for (text, meant) in [
            ("{ order }", "order"),
            ("{order:04}", "order:04"),
            ("{order:8}", "order"),
            ("{order.id()}", "order.id"),
        ] {
            let help = help(text, &order);
            assert!(help.starts_with(&format!("write `<{meant}>`, or `{{<{meant}>}}`")), "{help}");
        }
    }
}
