//! Tests that cannot share their process.

use std::env;
use std::time::Duration;

use crate::Child;

const IN_OWN_PROCESS: &str = "TEST_IN_OWN_PROCESS";

/// Returns whether the current test has a process to itself. If not, this first runs the test in such a process, and
/// the caller only has to return.
///
/// A test needs that if it installs a manager, records log events, or measures memory or processor time. Nextest
/// starts a process for each test anyway, but `cargo test` runs all tests of a program in one.
///
/// # Panics
///
/// If the test fails in the other process.
pub async fn in_own_process() -> bool {
    let is_under_nextest =
        env::var("NEXTEST_EXECUTION_MODE").is_ok_and(|mode| mode == "process-per-test");
    if is_under_nextest || env::var_os(IN_OWN_PROCESS).is_some() {
        return true;
    }
    let child = Child::this_test(&[(IN_OWN_PROCESS, "1")]);
    child.line_matching("test result: ok. 1 passed", Duration::MAX).await;
    false
}
