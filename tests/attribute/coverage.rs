//! Coverage (`-C instrument-coverage`), from the compiler's list of the code that it counts.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

const SOURCE: &str = r#"
use lock_runtime::{LockError, redis_lock};

#[redis_lock(key = "a:<id>", ttl = "5s")]
pub async fn function(id: u64) -> Result<u64, LockError> {
    let mut sum = 0;
    if id > 7 {
        sum += 1;
    }
    Ok(sum)
}

pub struct Shop;

impl Shop {
    #[redis_lock(key = "a:<id>", ttl = "5s", lease = held, or_else = |_| 0)]
    pub async fn method(&self, id: u64) -> u64 {
        let sum = 0;
        if held.is_lost() {
            return id;
        }
        sum + 1
    }
}
"#;

#[test]
fn counts_every_line_of_a_locked_body() {
    let mir = instrument(SOURCE);
    for (line, text) in (1..).zip(SOURCE.lines()) {
        let is_code =
            text.starts_with("    ") && !text.contains("fn ") && text.contains([';', '(']);
        // For example `coverage Code { bcb: bcb0 } => main.rs:6:9: 6:16 (#0);`.
        let is_counted = |entry: &str| {
            let range = entry.split_once(".rs:").map(|(_, range)| range.trim_end_matches(" (#0);"));
            let (begin, end) = range.and_then(|range| range.split_once(": ")).unwrap();
            let line_of = |place: &str| place.split(':').next().unwrap().parse::<usize>().unwrap();
            (line_of(begin)..=line_of(end)).contains(&line)
        };
        let mut entries = mir.lines().filter(|entry| entry.contains("coverage Code"));
        if is_code && !text.contains("#[") {
            assert!(entries.any(is_counted), "line {line} has no count: {text}\n{mir}");
        }
    }
}

/// Compiles a library with coverage, and returns its MIR.
fn instrument(source: &str) -> String {
    let output = compile(source, &runtime_library());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the newest build of the runtime that has the attribute.
///
/// Cargo does not say which build a test was linked with, and keeps one for each set of features and each compiler.
/// The newest of all may therefore lack the feature `macros`, or be unreadable for this compiler.
fn runtime_library() -> PathBuf {
    let test = env::current_exe().unwrap();
    let files = fs::read_dir(test.parent().unwrap()).unwrap().map(|entry| entry.unwrap().path());
    let is_runtime = |path: &PathBuf| {
        path.extension().is_some_and(|extension| extension == "rlib")
            && path.file_name().unwrap().to_string_lossy().starts_with("liblock_runtime-")
    };
    let mut libraries: Vec<_> = files.filter(is_runtime).collect();
    libraries.sort_by_key(|path| fs::metadata(path).unwrap().modified().unwrap());
    // Only the import is tried. Trying `SOURCE` would pass over a broken build, and test an outdated one.
    let has_attribute =
        |library: &PathBuf| compile("pub use lock_runtime::redis_lock;", library).status.success();
    libraries.into_iter().rfind(has_attribute).expect("no build of the runtime has the attribute")
}

fn compile(source: &str, runtime: &Path) -> Output {
    let file = env::temp_dir().join(format!("coverage-{}.rs", std::process::id()));
    fs::write(&file, source).unwrap();
    let output = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()))
        .args(["--edition=2024", "--crate-type=lib", "-Cinstrument-coverage", "--emit=mir=-"])
        .arg(&file)
        .arg("-L")
        .arg(runtime.parent().unwrap())
        .arg("--extern")
        .arg(format!("lock_runtime={}", runtime.display()))
        .output()
        .unwrap();
    fs::remove_file(&file).unwrap();
    output
}
