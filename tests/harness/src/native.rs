//! Small programs and libraries in C, which make the system behave as it does elsewhere.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::{env, fs};

use tempfile::TempDir;

use crate::program;

/// Returns a library for `LD_PRELOAD` that changes how two names are resolved:
///
/// - `localhost` has the addresses 127.0.0.2 and 127.0.0.1, in this order.
/// - The lookup of `hangs.test` takes ten minutes, and then fails.
#[must_use]
pub fn resolver() -> String {
    c_library(include_str!("resolver.c"))
}

/// Compiles a library for `LD_PRELOAD`, and returns its path.
#[must_use]
pub fn c_library(source: &str) -> String {
    compile(source, &["-shared", "-fPIC"])
}

/// Compiles a program, and returns its path.
#[must_use]
pub fn c_program(source: &str) -> String {
    compile(source, &["-pthread"])
}

/// The result is kept beside the test programs, so that only the first test compiles it.
fn compile(source: &str, flags: &[&str]) -> String {
    let version = BuildHasherDefault::<DefaultHasher>::default().hash_one(source);
    let test = env::current_exe().expect("the program has a path");
    let compiled = test.with_file_name(format!("native-{version:x}"));
    if !compiled.exists() {
        let dir = TempDir::new_in(test.with_file_name("")).expect("a folder can be created");
        fs::write(dir.path().join("source.c"), source).expect("the folder is writable");
        let mut cc = program("cc", "gcc");
        cc.current_dir(dir.path()).args(flags).args(["-o", "compiled", "source.c"]);
        let output = cc.output().expect("`cc` can be run");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        // Renamed, so that no test finds half a program.
        fs::rename(dir.path().join("compiled"), &compiled).expect("a file can be renamed");
    }
    compiled.display().to_string()
}
