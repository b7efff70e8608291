//! Inputs that must not compile, and the messages of the compiler.

#[path = "../compile-fail/compiler.rs"]
mod compiler;

#[test]
fn reports_every_mistake() {
    compiler::check("ui", "ui::reports_every_mistake");
}
