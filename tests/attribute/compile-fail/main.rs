//! Inputs that must not compile, and the messages of the compiler.

mod compiler;

use self::compiler::{RELEASE, differences};

#[test]
fn reports_every_mistake() {
    compiler::check("cases", "reports_every_mistake");
}

/// Otherwise, no workflow would compare the messages word for word.
#[test]
fn workflows_pin_the_compiler_of_the_messages() {
    let action = include_str!("../../../.github/actions/rust/action.yml");
    assert!(action.contains(&format!("default: \"{RELEASE}\"")));
}

const ERRORS: &str = "\
error: no parameter named `idd`

       help: the only parameter is `<id>`
 --> cases/a.rs:5:20

error[E0277]: `u64` cannot express a lock failure
  --> cases/a.rs:16:39
   |  ^^^ a locked function returns this when the lock is busy, lost or unavailable
   = help: the trait `Outcome` is not implemented for `u64`

error[E0308]: mismatched types
  --> cases/a.rs:43:8
";

#[test]
fn lets_another_compiler_change_its_own_wording() {
    let reworded = ERRORS
        .replace("mismatched types", "the types differ")
        .replace("is not implemented", "is missing")
        .replace("`u64`", "`core::primitive::u64`");
    assert_eq!(differences(ERRORS, &reworded), [""; 0]);
}

#[test]
fn notices_what_another_compiler_leaves_out() {
    for (part, difference) in [
        ("no parameter named", "line 5 lacks \"error: no parameter named `idd`\""),
        ("the only parameter", "line 5 lacks \"help: the only parameter is `<id>`\""),
        ("cannot express", "line 16 lacks \"cannot express a lock failure\""),
        ("lost or unavailable", "line 16 lacks \"a locked function returns this when"),
        ("a.rs:43:8", "line 43 has no error"),
    ] {
        let found = differences(ERRORS, &ERRORS.replace(part, ""));
        assert!(found.len() == 1 && found[0].starts_with(difference), "{part}: {found:?}");
    }
}
