//! Mistakes in `key!`.

use lock_runtime::{Key, key};

pub fn gives_nothing(sku: &str) -> Key {
    key!()
}

pub fn gives_an_expression(sku: &str) -> Key {
    key!(sku)
}

pub fn gives_arguments(sku: &str) -> Key {
    key!("stock:{}", sku)
}

pub fn writes_braces(sku: &str) -> Key {
    key!("stock:{sku}")
}

pub fn writes_braces_beside_a_placeholder(sku: &str) -> Key {
    key!("stock:<sku>:{shop_id}")
}

pub fn misspells_a_variable(sku: &str) -> Key {
    key!("stock:<sk>")
}

pub fn calls_methods(sku: &str) -> Key {
    key!("stock:<sku.len()>:<sku.trim()>")
}

pub fn omits_a_separator(sku: &str) -> Key {
    key!("stock:<sku>-<sku>")
}

pub fn names_a_value_without_text(sku: Option<u8>) -> Key {
    key!("stock:<sku>")
}

fn main() {}
