//! The links and the examples of all pages.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, mem};

use crate::root;

/// Begins the comment that names the file from which the next example is quoted.
const MARK: &str = "<!-- from ";

/// Returns the Markdown files of the repository with their text.
fn pages() -> Vec<(PathBuf, String)> {
    let root = root();
    let folders = [
        "",
        "benches",
        "benches/results",
        "docs",
        "docs/guide",
        "docs/maintainers",
        "docs/operators",
        "docs/reference",
        "examples",
        "fuzz",
        "lock-macros",
        "lock-runtime",
        "lock-store-tests",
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

/// Returns the anchors of the headings, as forges make them.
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
fn index_lists_all_pages() {
    let docs = root().join("docs");
    let index = fs::read_to_string(docs.join("README.md")).unwrap();
    let listed: BTreeSet<_> = links(&index).map(|link| docs.join(link)).collect();
    let mut unlisted: Vec<_> = pages().into_iter().map(|(page, _)| page).collect();
    unlisted.retain(|page| page.starts_with(&docs) && !listed.contains(page));
    assert_eq!(unlisted, [docs.join("README.md")]);
}

/// Returns the pages of the guide, relative to `docs`, in the order of the index.
fn guide() -> Vec<String> {
    let index = fs::read_to_string(root().join("docs/README.md")).unwrap();
    links(&index).filter(|link| link.starts_with("guide/")).map(str::to_owned).collect()
}

#[test]
fn guide_is_one_path() {
    let read = |page: &str| fs::read_to_string(root().join("docs").join(page)).unwrap();
    let guide = guide();
    for (page, next) in guide.iter().zip(&guide[1..]) {
        let text = read(page);
        let end = text.rsplit("\n\n").next().unwrap();
        assert_eq!(links(end).next(), next.strip_prefix("guide/"), "the end of {page}");
    }
}

#[test]
fn guide_leaves_other_stores_to_the_reference() {
    for page in guide() {
        let text = fs::read_to_string(root().join("docs").join(&page)).unwrap().to_lowercase();
        for word in ["etcd", "pooler", "postgres", "redlock", "zookeeper"] {
            assert!(!text.contains(word), "{page} mentions {word}");
        }
    }
}

/// A block of Rust code in Markdown.
struct Example {
    line: usize,
    /// Whether a documentation test would skip it.
    is_ignored: bool,
    /// Whether the line before it is a comment `<!-- from FILE -->`.
    is_quoted: bool,
}

/// Returns the Rust blocks of a page. As in rustdoc, a block that names no other language is Rust.
fn examples(text: &str) -> Vec<Example> {
    let mut examples = Vec::new();
    let mut lines = text.lines().zip(1..);
    let mut previous = "";
    while let Some((text, line)) = lines.next() {
        let before = mem::replace(&mut previous, text.trim());
        let Some(tags) = text.trim().strip_prefix("```") else { continue };
        lines.find(|(text, _)| text.trim() == "```"); // skips to the end of the block
        let language = tags.split([',', ' ']).next().unwrap();
        if ["", "rust", "rs", "ignore", "no_run"].contains(&language) {
            let is_quoted = before.starts_with(MARK);
            let is_ignored = tags.contains("ignore") || language == "rs";
            examples.push(Example { line, is_ignored, is_quoted });
        }
    }
    examples
}

/// Returns the pages that are included in the documentation of a crate, and so run as its tests.
fn doc_tested_pages() -> BTreeSet<PathBuf> {
    let mut pages = BTreeSet::new();
    let files = ["examples/lib.rs", "lock-macros/src/lib.rs", "lock-runtime/src/lib.rs"];
    for file in files.map(|file| root().join(file)) {
        let source = fs::read_to_string(&file).unwrap();
        for rest in source.split("[doc = include_str!(\"").skip(1) {
            let path = rest.split_once('"').unwrap().0;
            pages.insert(file.parent().unwrap().join(path).canonicalize().unwrap());
        }
    }
    pages
}

#[test]
fn compiles_every_example_of_a_page() {
    let doc_tested = doc_tested_pages();
    let mut uncompiled = Vec::new();
    for (page, text) in pages() {
        for Example { line, is_ignored, is_quoted } in examples(&text) {
            if !is_quoted && (is_ignored || !doc_tested.contains(&page)) {
                uncompiled.push(format!("{}:{line}", page.display()));
            }
        }
    }
    assert_eq!(
        uncompiled, [""; 0],
        "add the page to examples/lib.rs, or quote compiled code below `<!-- from FILE -->`"
    );
}

/// An example that needs more code than a page can show is quoted from a test or a program.
#[test]
fn examples_are_parts_of_their_files() {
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
fn readme_links_to_each_everyday_job() {
    let read = |page| fs::read_to_string(root().join(page)).unwrap();
    let readme = read("README.md");
    let (_, rest) = readme.split_once("## Everyday jobs\n").unwrap();
    let linked: BTreeSet<_> = links(rest.split("\n## ").next().unwrap()).collect();

    let mut recipes = anchors(&read("docs/guide/recipes.md"));
    recipes.remove("recipes"); // the title of the page
    let recipes = recipes.iter().map(|anchor| format!("recipes.md#{anchor}"));
    let pages =
        ["webhook.md", "webhook.md#an-idempotency-key", "jobs.md", "leader.md"].map(str::to_owned);
    for job in recipes.chain(pages) {
        assert!(linked.contains(format!("docs/guide/{job}").as_str()), "{job}");
    }
}

#[test]
fn recipes_quote_only_compiled_files() {
    for page in
        ["guide/recipes", "guide/webhook", "guide/jobs", "guide/leader", "reference/recipes"]
    {
        let text = fs::read_to_string(root().join(format!("docs/{page}.md"))).unwrap();
        let quotes = text.matches(MARK).count();
        assert_eq!(text.matches("```rust").count(), quotes, "{page}");
    }
}

/// `CONTRIBUTING.md` finds these lines by that mark, to change them before the first publication.
#[test]
fn marks_each_installation_from_a_clone() {
    let mut unmarked = Vec::new();
    for (page, text) in pages() {
        let installs = |line: &&str| {
            ["../redis_lock/", "{ git = ", "install --path"].iter().any(|form| line.contains(form))
        };
        let lines =
            text.lines().filter(installs).filter(|line| !line.contains("not on crates.io yet"));
        unmarked.extend(lines.map(|line| format!("{}: {line}", page.display())));
    }
    assert_eq!(unmarked, [""; 0]);
}
