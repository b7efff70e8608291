//! The links and the examples of all pages.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::root;

/// Returns the Markdown files of the repository with their text.
fn pages() -> Vec<(PathBuf, String)> {
    let root = root();
    let folders = [
        "",
        "benches",
        "benches/results",
        "docs",
        "lock-macros",
        "lock-runtime",
        "lockctl",
        "tests",
    ];
    let mut pages = Vec::new();
    for folder in folders {
        for entry in fs::read_dir(root.join(folder)).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_some_and(|extension| extension == "md") {
                let text = fs::read_to_string(&path).unwrap();
                pages.push((path, text));
            }
        }
    }
    pages
}

/// Returns the targets of all links and pictures.
fn links(text: &str) -> impl Iterator<Item = &str> {
    text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0))
}

/// Returns the anchors of the headings, as forges and mdBook make them.
fn anchors(text: &str) -> BTreeSet<String> {
    let headings = text.lines().filter_map(|line| {
        line.trim_start_matches('#').strip_prefix(' ').filter(|_| line.starts_with('#'))
    });
    let anchor = |heading: &str| {
        let is_kept = |c: &char| c.is_alphanumeric() || " -_".contains(*c);
        heading.to_lowercase().chars().filter(is_kept).collect::<String>().replace(' ', "-")
    };
    headings.map(anchor).collect()
}

#[test]
fn links_lead_to_files_and_headings() {
    let mut broken = Vec::new();
    for (page, text) in pages() {
        for link in links(&text).filter(|link| !link.contains("://")) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target =
                if path.is_empty() { page.clone() } else { page.parent().unwrap().join(path) };
            let has_anchor =
                || fs::read_to_string(&target).is_ok_and(|text| anchors(&text).contains(anchor));
            if !target.exists() || !anchor.is_empty() && !has_anchor() {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert_eq!(broken, [""; 0]);
}

#[test]
fn summary_has_all_pages_of_the_guide() {
    let docs = root().join("docs");
    let summary = fs::read_to_string(docs.join("SUMMARY.md")).unwrap();
    let listed: BTreeSet<_> = links(&summary).map(|link| docs.join(link)).collect();
    let pages = pages().into_iter().map(|(page, _)| page);
    let pages: BTreeSet<_> = pages
        .filter(|page| page.parent() == Some(&docs) && !page.ends_with("SUMMARY.md"))
        .collect();
    assert_eq!(listed, pages);
}

/// An example that a documentation test cannot run names the file that it is from.
#[test]
fn examples_are_parts_of_their_files() {
    const MARK: &str = "<!-- from ";
    let mut examples = 0;
    for (page, text) in pages() {
        for part in text.split(MARK).skip(1) {
            let (file, rest) = part.split_once(" -->").unwrap();
            let example = rest.split("```").nth(1).unwrap().split_once('\n').unwrap().1;
            let source = fs::read_to_string(Path::new(&root()).join(file)).unwrap();
            assert!(
                source.contains(example),
                "{} does not quote the current text of {file}",
                page.display()
            );
            examples += 1;
        }
    }
    assert!(examples > 0);
}

#[test]
fn readme_lists_the_attributes_of_the_recipes() {
    let read = |page| fs::read_to_string(root().join(page)).unwrap();
    let (readme, recipes) = (read("README.md"), read("docs/recipes.md"));
    let tasks: Vec<_> = readme.lines().filter(|line| line.contains("recipes.md#")).collect();
    assert_eq!(tasks.len(), 8);
    for task in tasks {
        let arguments = task.split('`').nth(1).unwrap().replace("\\|", "|");
        assert!(
            recipes.replace(", ttl = \"30s\"", "").contains(&format!("({arguments})]")),
            "{task}"
        );
    }
}

#[test]
fn recipes_quote_only_tested_code() {
    let recipes = fs::read_to_string(root().join("docs/recipes.md")).unwrap();
    assert_eq!(recipes.matches("```rust").count(), recipes.matches("<!-- from tests/").count());
}
