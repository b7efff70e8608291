//! Functions with the attribute that compile, on a real server. `compile-fail` has those that do not.

#![deny(warnings, clippy::all, clippy::pedantic)]

mod arguments;
mod coverage;
mod crash;
mod durations;
mod early_exit;
mod futures;
mod holders;
mod hygiene;
mod key_macro;
mod keys;
mod lints;
mod macros;
mod managers;
mod nested;
mod on_cancel;
mod on_loss;
mod once;
mod once_keys;
mod options;
mod other_attributes;
mod pasted_help;
mod receivers;
mod replay;
mod replay_shapes;
mod return_types;
mod span_shapes;
mod spans;
mod steps;
mod support;
mod template;
