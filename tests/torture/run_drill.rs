//! Two drills, whose tables have to fit into `docs/maintainers/torture.md`.

use std::process::Command;

#[test]
#[ignore = "the nightly part `drill` runs it"]
fn serves_calls_through_a_sentinel_failover() {
    passes("sentinel-failover");
}

#[test]
#[ignore = "the nightly part `drill` runs it"]
fn serves_calls_through_restarts_of_postgres() {
    passes("postgres-restart");
}

/// Runs a drill, and checks that its table fits into that page.
fn passes(drill: &str) {
    let mut torture = Command::new(env!("CARGO_BIN_EXE_torture"));
    let output = torture.args(["--drill", drill]).output().unwrap();
    let table = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{table}{}", String::from_utf8_lossy(&output.stderr));

    let (head, row) = table.trim_end().rsplit_once('\n').unwrap();
    assert!(include_str!("../../docs/maintainers/torture.md").contains(head), "{table}");
    assert!(row.starts_with(&format!("| `{drill}` |")) && row.ends_with("| 0 |"), "{table}");
    assert!(!row.contains("| 0.0 s |"), "the probe saw no pause: {table}");
}
