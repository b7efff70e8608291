//! Compiles the cases of a folder, and compares the errors with their `.stderr` files. The package
//! `edition-2021` uses this file too.
//!
//! The compiler that wrote those files has to repeat them word for word. Other compilers draw
//! their errors differently, so only our part is compared: each line with an expected error has
//! an error, and each text that the macro or the runtime wrote appears in it.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// The release of the compiler that wrote the `.stderr` files.
pub(crate) const RELEASE: &str = "1.95";

/// The beginnings of the errors that have no code, as those of the macro, but come from rustc.
const BY_RUSTC: [&str; 2] =
    ["error: functions cannot be both", "error: use of deprecated constant"];

/// Set in the process that runs trybuild for another compiler.
const IN_CHILD: &str = "TEST_RUNS_TRYBUILD";

/// Checks all cases in `folder`. `test` is the full name of the calling test.
pub(crate) fn check(folder: &str, test: &str) {
    if env::var_os(IN_CHILD).is_some() || is_reference_compiler() {
        trybuild::TestCases::new().compile_fail(format!("{folder}/*.rs"));
        return;
    }
    let report = report_of_trybuild(test);
    let mut mistakes = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "rs") {
            let case = path.file_name().unwrap().to_str().unwrap();
            let expected = fs::read_to_string(path.with_extension("stderr")).unwrap();
            let found = match errors_in(&report, case, &expected) {
                Some(actual) => differences(&expected, actual),
                None => vec!["compiles, or was not built".to_owned()],
            };
            mistakes.extend(found.iter().map(|mistake| format!("{case}: {mistake}")));
        }
    }
    assert!(mistakes.is_empty(), "{report}\n{}", mistakes.join("\n"));
}

fn is_reference_compiler() -> bool {
    let rustc = |argument| {
        let program = env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
        String::from_utf8(Command::new(program).arg(argument).output().unwrap().stdout).unwrap()
    };
    // With the component `rust-src`, errors also quote the standard library.
    let sources = Path::new(rustc("--print=sysroot").trim()).join("lib/rustlib/src/rust");
    rustc("--version").starts_with(&format!("rustc {RELEASE}.")) && !sources.exists()
}

/// Returns what trybuild prints. It has no other way to hand out the errors.
fn report_of_trybuild(test: &str) -> String {
    let mut child = Command::new(env::current_exe().unwrap());
    child.args([test, "--exact", "--nocapture"]).env(IN_CHILD, "1");
    let overwrites = env::var_os("TRYBUILD").is_some_and(|mode| mode == "overwrite");
    assert!(!overwrites, "only rustc {RELEASE} without `rust-src` may write the `.stderr` files");
    let output = child.env("TERM", "dumb").output().unwrap(); // without colours
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Returns the errors of a case from the report of trybuild, or `None` if it has none.
fn errors_in<'a>(report: &'a str, case: &str, expected: &'a str) -> Option<&'a str> {
    let heading = |separator| report.split_once(&format!("{separator}{case} ... "));
    let (_, result) = heading('/').or_else(|| heading('\\'))?;
    if result.starts_with("ok") {
        return Some(expected);
    }
    let (_, actual) = result.strip_prefix("mismatch")?.split_once("ACTUAL OUTPUT:")?;
    // The errors stand between two dotted lines.
    actual.split('┈').find(|part| !part.trim().is_empty())
}

/// Returns what `actual` lacks of the errors in `expected`, apart from the wording of rustc.
pub(crate) fn differences(expected: &str, actual: &str) -> Vec<String> {
    let (expected, actual) = (errors(expected), errors(actual));
    assert!(!expected.is_empty(), "a case expects no error");
    let runtime = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../lock-runtime/src");
    let diagnostics = diagnostic_texts(&runtime);
    let mut missing = Vec::new();
    for error in expected {
        let line = error.line;
        let on_line: Vec<_> = actual.iter().filter(|other| other.line == line).collect();
        if on_line.is_empty() {
            missing.push(format!("line {line} has no error"));
            continue;
        }
        let mut texts: Vec<_> = diagnostics.iter().map(String::as_str).collect();
        texts.retain(|text| error.text.contains(text));
        texts.extend(error.lines_of_the_macro());
        texts.retain(|text| !on_line.iter().any(|other| other.text.contains(text)));
        missing.extend(texts.iter().map(|text| format!("line {line} lacks {text:?}")));
    }
    missing
}

/// One error of the compiler, with its notes.
struct Error {
    line: usize,
    text: String,
}

impl Error {
    /// Returns the message and its help if the macro wrote them, and nothing otherwise.
    fn lines_of_the_macro(&self) -> impl Iterator<Item = &str> {
        let is_ours = self.text.starts_with("error: ")
            && !BY_RUSTC.iter().any(|beginning| self.text.starts_with(beginning));
        let lines = self.text.lines().map(str::trim);
        lines.take_while(move |line| is_ours && !line.starts_with("-->"))
    }
}

/// Splits the output of the compiler into its errors, and leaves out the warnings.
fn errors(output: &str) -> Vec<Error> {
    let mut messages = vec![String::new()];
    for line in output.lines() {
        if line.starts_with("error") || line.starts_with("warning") {
            messages.push(String::new());
        }
        messages.last_mut().unwrap().extend([line, "\n"]);
    }
    let error = |text: String| {
        let place = text.lines().find_map(|line| line.trim().strip_prefix("--> "));
        // An error without a place in the case counts as line 0.
        let line = place.and_then(|place| place.split(':').nth(1)?.parse().ok()).unwrap_or(0);
        Error { line, text }
    };
    messages.into_iter().filter(|text| text.starts_with("error")).map(error).collect()
}

/// Returns the texts of each `#[diagnostic::on_unimplemented]` below `folder`, split at `{Self}`,
/// because compilers spell types differently.
fn diagnostic_texts(folder: &Path) -> Vec<String> {
    let mut texts = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            texts.extend(diagnostic_texts(&path));
            continue;
        }
        let source = fs::read_to_string(&path).unwrap();
        for attribute in source.split("diagnostic::on_unimplemented(").skip(1) {
            let arguments = attribute.lines().skip(1).map_while(|line| line.split_once(" = \""));
            for (_, literal) in arguments {
                let text = literal.rsplit_once('"').unwrap().0.replace("\\\"", "\"");
                let parts = text.split("`{Self}`").map(str::trim);
                texts.extend(parts.filter(|part| !part.is_empty()).map(str::to_owned));
            }
        }
    }
    texts
}
