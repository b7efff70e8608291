//! Finds the installed programs that tests need.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The folder in which Debian keeps the programs of PostgreSQL, by version.
const POSTGRES_VERSIONS: &str = "/usr/lib/postgresql";

/// Returns a command for an installed program.
///
/// # Panics
///
/// If it is missing. The message names its Debian `package`.
#[must_use]
pub fn program(name: &str, package: &str) -> Command {
    Command::new(find(name, package))
}

/// Finds a file by its path, on the `PATH`, or in the folders of Debian that are not on the `PATH` of ordinary users.
pub(crate) fn find(name: &str, package: &str) -> PathBuf {
    let path = env::var_os("PATH").unwrap_or_default();
    let versions = fs::read_dir(POSTGRES_VERSIONS).into_iter().flatten().flatten();
    let mut versions: Vec<PathBuf> = versions.map(|version| version.path().join("bin")).collect();
    versions.sort_by_key(|bin| bin.parent()?.file_name()?.to_str()?.parse::<u32>().ok());
    let folders =
        env::split_paths(&path).chain(versions.into_iter().rev()).chain(["/usr/sbin".into()]);
    let given = name.contains('/').then(|| Path::new(name).to_owned());
    let mut files = given.into_iter().chain(folders.map(|folder| folder.join(name)));
    let found = files.find(|file| file.is_file());
    found.unwrap_or_else(|| panic!("cannot find `{name}` (Debian: `apt install {package}`)"))
}

#[cfg(test)]
mod tests {
    #[test]
    #[should_panic(expected = "cannot find `no-such-server` (Debian: `apt install its-package`)")]
    fn names_a_missing_program_and_its_package() {
        let _ = super::program("no-such-server", "its-package");
    }
}
