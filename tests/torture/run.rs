//! A short run of the whole program. Its leases last one second, which a busy machine cannot keep. So only a violation of
//! safety fails this test, and `.ci/nightly` checks the rest.

use std::path::Path;
use std::process::Command;

/// A file system that Linux keeps in memory.
const MEMORY: &str = "/dev/shm";

/// The exit code if no violation concerns safety.
const ONLY_LIVENESS: i32 = 3;

#[test]
fn finds_no_violation_of_safety_in_ten_seconds() {
    let mut torture = Command::new(env!("CARGO_BIN_EXE_torture"));
    // Redis and the clients write to files all the time, and a busy disk can hold up one write for longer than a lease.
    if Path::new(MEMORY).is_dir() {
        torture.env("TMPDIR", MEMORY);
    }
    let output = torture.args(["--seconds", "10", "--seed", "7"]).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(matches!(output.status.code(), Some(0 | ONLY_LIVENESS)), "{text}{errors}");
    assert!(text.starts_with("seed 7, 10 s: ") && text.lines().count() == 2, "{text}");
    for count in ["overlaps", "fenced violations", "lost updates"] {
        assert!(text.contains(&format!(", 0 {count},")), "{text}");
    }
    assert!(text.contains("bursts failed") && !text.contains(" of 0 bursts"), "{text}");
    assert!(!text.contains(" 0 faults,") && !text.contains(" 0 grants,"), "{text}");

    let head = include_str!("../../docs/maintainers/torture.md")
        .lines()
        .find(|line| line.contains("| seed |"));
    let cells = |line: Option<&str>| {
        line.unwrap().split('|').map(|cell| cell.trim().to_owned()).collect::<Vec<_>>()
    };
    let (head, row) = (cells(head), cells(text.lines().last()));
    assert_eq!(head.len(), row.len(), "{text}");
    for title in ["joined a group", "duplicates skipped"] {
        let column = head.iter().position(|cell| cell == title).unwrap();
        assert_ne!(row[column], "0", "the workload has not covered this: {title}: {text}");
    }
}
