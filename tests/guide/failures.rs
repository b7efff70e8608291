//! Generates `docs/failure-modes.md` from the rows in [`rows`] and the tests that show them.
//!
//! A test belongs to a row if its name begins with the row's number (`f01_…`, `f19_f21_…`), or if
//! the row names it. The tests below fail when a row loses its tests, so that the page cannot keep
//! a promise that nothing checks.

mod rows;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use self::rows::{Row, SECTIONS, Section, Verdict};
use crate::root;

const INTRODUCTION: &str = "\
# What can go wrong

<!-- Generated from tests/guide/failures/rows.rs by `UPDATE=1 cargo test -p guide`. -->

This page lists the failures that a distributed lock has to face, and says what this one does in each case. Use it to
review the lock before you rely on it. For the short version, read [When something goes wrong](loss.md).

The rows describe locks in Redis. Those about calls, bodies, `once`, `permits` and `shared` apply to the other stores
too, as far as [they support these](which-one.md). Each failure has a number, under which you find
[its tests](#the-tests) at the end of the page.

| verdict | meaning |
| --- | --- |
| safe | The lock handles this by itself. A call may fail, but the lock gets no second holder. |
| waits for the ttl | There is no second holder, but the lock stays taken until it expires. |
| **needs fences** | Two holders can overlap. Your data is safe only if it [compares fences](fences.md). |
| **up to you** | The lock cannot solve this alone. Your code or your setup has to. |
| cannot happen | The design rules this failure out. |
| not tested | No test can cause this failure. |
";

/// A function in the repository, which may be a test.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Function {
    name: String,
    /// Relative to the root of the repository.
    file: String,
}

fn rows() -> impl Iterator<Item = &'static Row> {
    SECTIONS.iter().flat_map(|section| section.rows)
}

/// Returns the functions of all folders with tests, sorted by name.
fn functions() -> BTreeSet<Function> {
    let root = root();
    let mut functions = BTreeSet::new();
    for folder in
        ["lock-macros/src", "lock-runtime/src", "lock-store-tests/src", "lockctl/tests", "tests"]
    {
        for path in rust_files(&root.join(folder)) {
            let text = fs::read_to_string(&path).unwrap();
            let file = path.strip_prefix(&root).unwrap().display().to_string();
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

/// Returns the numbers of failures at the beginning of a name.
fn ids(name: &str) -> impl Iterator<Item = u8> {
    let is_id = |word: &&str| {
        let digits = word.strip_prefix('f');
        digits.is_some_and(|digits| digits.len() >= 2 && digits.bytes().all(|b| b.is_ascii_digit()))
    };
    let ids = name.split('_').take_while(is_id);
    ids.filter_map(|id| id.strip_prefix('f')?.parse().ok())
}

fn tests_of<'a>(row: &Row, functions: &'a BTreeSet<Function>) -> Vec<&'a Function> {
    let shows_row = |name: &str| ids(name).any(|id| id == row.id) || row.tests.contains(&name);
    functions.iter().filter(|function| shows_row(&function.name)).collect()
}

fn page(functions: &BTreeSet<Function>) -> String {
    let mut text = String::from(INTRODUCTION);
    for Section { title, introduction, rows } in SECTIONS {
        writeln!(text, "\n## {title}\n").unwrap();
        if !introduction.is_empty() {
            writeln!(text, "{introduction}\n").unwrap();
        }
        text += "| number | what goes wrong | what happens then | verdict |\n";
        text += "| --- | --- | --- | --- |\n";
        for Row { id, verdict, failure, reaction, .. } in *rows {
            writeln!(text, "| F{id:02} | {failure} | {reaction} | {} |", label(*verdict)).unwrap();
        }
    }

    text += "\n## The tests\n\n\
             Most of these run against real servers. [The README of the tests](../tests/README.md) \
             says how to run one.\n\n\
             | number | tests |\n\
             | --- | --- |\n";
    let mut by_number: Vec<_> = rows().collect();
    by_number.sort_by_key(|row| row.id);
    for row in by_number {
        let link = |Function { name, file }: &Function| format!("[`{name}`](../{file})");
        let links: Vec<_> = tests_of(row, functions).into_iter().map(link).collect();
        if !links.is_empty() {
            writeln!(text, "| F{:02} | {} |", row.id, links.join("<br>")).unwrap();
        }
    }
    text
}

fn label(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Safe => "safe",
        Verdict::WaitsForTtl => "waits for the ttl",
        Verdict::NeedsFences => "**needs fences**",
        Verdict::UpToYou => "**up to you**",
        Verdict::Impossible => "cannot happen",
        Verdict::Untested => "not tested",
    }
}

#[test]
fn has_a_test_or_a_reason_for_each_row() {
    let functions = functions();
    let without: Vec<u8> = rows()
        .filter(|row| !matches!(row.verdict, Verdict::Impossible | Verdict::Untested))
        .filter(|row| tests_of(row, &functions).is_empty())
        .map(|row| row.id)
        .collect();
    assert_eq!(without, [0; 0], "rows without a test");
    let numbers = functions.iter().flat_map(|function| ids(&function.name));
    let unknown: Vec<u8> = numbers.filter(|id| rows().all(|row| row.id != *id)).collect();
    assert_eq!(unknown, [0; 0], "tests of rows that do not exist");
}

#[test]
fn names_only_tests_that_exist() {
    let functions = functions();
    let exists = |name: &str| functions.iter().any(|function| function.name == name);
    let named = rows().flat_map(|row| row.tests).copied();
    assert_eq!(named.filter(|name| !exists(name)).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn has_an_up_to_date_page() {
    let (path, text) = (root().join("docs/failure-modes.md"), page(&functions()));
    if env::var_os("UPDATE").is_some() {
        fs::write(&path, &text).unwrap();
    }
    let written = fs::read_to_string(&path).unwrap_or_default();
    assert!(written == text, "run `UPDATE=1 cargo test -p guide`");
}
