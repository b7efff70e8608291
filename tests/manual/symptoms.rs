//! Each log message that the page of symptoms quotes is one that the library logs.

use std::fs;
use std::path::Path;

use crate::root;

/// Adds the message of each warning and error in the sources below a folder.
fn collect_messages(folder: &Path, messages: &mut Vec<String>) {
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            collect_messages(&path, messages);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(path).unwrap();
            let source = source.split_whitespace().collect::<Vec<_>>().join(" ");
            for call in ["tracing::warn!(", "tracing::error!(", "log!(warn", "log!( warn"] {
                // The message is the first literal with a word in it. Others are separators, such as ", ".
                let message = |rest: &str| {
                    let mut literals = rest.split('"').skip(1).step_by(2);
                    literals.find(|text| text.contains(char::is_alphabetic)).unwrap().to_owned()
                };
                messages.extend(source.split(call).skip(1).map(message));
            }
        }
    }
}

/// Returns the messages that the first cell of a row quotes.
fn quotations(row: &str) -> impl Iterator<Item = &str> {
    let cell = row.split(" | ").next().unwrap().trim_start_matches("| ");
    cell.split("`, `").map(|quoted| quoted.trim_matches(['`', ' ']))
}

#[test]
fn quotes_only_messages_that_are_logged() {
    let page = fs::read_to_string(root().join("docs/reference/symptoms.md")).unwrap();
    let (_, events) = page.split_once("## Log events").unwrap();
    let rows = events.lines().filter(|line| line.starts_with("| `"));
    let mut beginnings: Vec<_> =
        rows.flat_map(quotations).map(|quoted| quoted.split(" …").next().unwrap()).collect();
    assert!(beginnings.contains(&"lost"), "{beginnings:?}");
    let mut messages = Vec::new();
    for folder in ["lock-runtime/src", "lock-stores"] {
        collect_messages(&root().join(folder), &mut messages);
    }

    beginnings.retain(|beginning| !messages.iter().any(|message| message.starts_with(*beginning)));

    assert_eq!(beginnings, [""; 0], "correct these rows in docs/reference/symptoms.md");
}
