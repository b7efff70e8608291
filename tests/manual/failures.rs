//! Each row of `docs/maintainers/failure-modes.md` has a test, so that the page cannot keep a promise
//! that nothing checks.
//!
//! The last section of the page links each row to its tests.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use crate::root;

/// The verdicts of rows that need no test.
const WITHOUT_TEST: [&str; 2] = ["cannot happen", "not tested"];

#[test]
fn has_a_test_or_a_reason_for_each_row() {
    let page = Page::read();
    let needs_test =
        page.verdicts.iter().filter(|(_, verdict)| !WITHOUT_TEST.contains(&verdict.as_str()));
    let without: Vec<_> =
        needs_test.map(|(id, _)| *id).filter(|id| !page.tests.contains_key(id)).collect();
    assert_eq!(without, [0; 0], "rows without a test");
    let unknown: Vec<_> =
        page.tests.keys().copied().filter(|id| !page.verdicts.contains_key(id)).collect();
    assert_eq!(unknown, [0; 0], "tests of rows that do not exist");
}

#[test]
fn links_only_tests_that_exist() {
    let functions = functions();
    let linked = Page::read().tests.into_values().flatten();
    let missing: Vec<_> =
        linked.filter(|test| !functions.contains(test)).map(|test| test.link()).collect();
    assert_eq!(missing, [""; 0], "correct these links in docs/maintainers/failure-modes.md");
}

/// The tables of the page, by the number of the failure.
struct Page {
    verdicts: BTreeMap<u8, String>,
    tests: BTreeMap<u8, Vec<Function>>,
}

impl Page {
    fn read() -> Self {
        let text = fs::read_to_string(root().join("docs/maintainers/failure-modes.md")).unwrap();
        let (failures, tests) = text.split_once("\n## The tests\n").expect("a section of tests");
        let links = |cell: String| cell.split("<br>").map(Function::from_link).collect();
        let tests = last_cells(tests).into_iter().map(|(id, cell)| (id, links(cell))).collect();
        Self { verdicts: last_cells(failures), tests }
    }
}

/// Returns the last cell of each row that begins with a number, as in `| F01 | … |`.
fn last_cells(text: &str) -> BTreeMap<u8, String> {
    let mut cells = BTreeMap::new();
    for row in text.lines().filter_map(|line| line.strip_prefix("| F")) {
        let id = row.split(' ').next().unwrap().parse().expect(row);
        let cell = row.trim_end_matches('|').rsplit('|').next().unwrap().trim();
        assert!(cells.insert(id, cell.to_owned()).is_none(), "F{id:02} has two rows");
    }
    assert!(!cells.is_empty(), "the page has no numbered rows");
    cells
}

/// A function in the repository, which may be a test.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Function {
    name: String,
    /// Relative to the root of the repository.
    file: String,
}

impl Function {
    fn from_link(link: &str) -> Self {
        let parts = link
            .strip_prefix("[`")
            .and_then(|rest| rest.strip_suffix(')')?.split_once("`](../../"));
        let (name, file) = parts.unwrap_or_else(|| panic!("{link:?} is not a link to a test"));
        Self { name: name.to_owned(), file: file.to_owned() }
    }

    fn link(&self) -> String {
        format!("[`{}`](../../{})", self.name, self.file)
    }
}

/// Returns the functions of all folders with tests, sorted by name.
fn functions() -> BTreeSet<Function> {
    let root = root();
    let mut functions = BTreeSet::new();
    for folder in [
        "lock-macros/src",
        "lock-runtime/src",
        "lock-stores",
        "lock-store-tests/src",
        "lockctl/tests",
        "tests",
    ] {
        for path in rust_files(&root.join(folder)) {
            let text = fs::read_to_string(&path).unwrap();
            // With slashes also on Windows, as in a link.
            let file = path.strip_prefix(&root).unwrap().display().to_string().replace('\\', "/");
            for name in text.lines().filter_map(function) {
                functions.insert(Function { name: name.to_owned(), file: file.clone() });
            }
        }
    }
    functions
}

fn rust_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(rust_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files
}

/// Returns the name of the function that begins in this line.
fn function(line: &str) -> Option<&str> {
    let line = line.trim_start();
    let line = line.strip_prefix("pub ").unwrap_or(line);
    let rest = line.strip_prefix("async ").unwrap_or(line).strip_prefix("fn ")?;
    rest.split_once('(').map(|(name, _)| name)
}
