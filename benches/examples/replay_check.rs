//! What it costs that `replay` checks its result, in CPU time. `benches/README.md` has the figures.
//!
//! ```text
//! cargo run --release --manifest-path benches/Cargo.toml --example replay_check
//! ```

use std::collections::HashMap;
use std::hint::black_box;
use std::time::Duration;

use lock_runtime::{LockError, LockGuard, LockManager};
use rustix::time::{ClockId, clock_gettime};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Receipt {
    id: u64,
    customer: String,
    cents: i64,
    note: Option<String>,
}

fn receipt(id: u64) -> Receipt {
    Receipt { id, customer: format!("customer-{id}@example.com"), cents: 1_999, note: None }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), LockError> {
    let locks = LockManager::in_memory();
    let guard = locks.lock("result").once(Duration::from_mins(1)).replay().await?;
    println!("| result | JSON | `serde_json::to_vec` | with the check | ratio |");
    measure(&guard, "a struct with four fields", &receipt(7));
    measure(&guard, "a list of 1,000 of them", &(0..1_000).map(receipt).collect::<Vec<_>>());
    let numbers: HashMap<_, _> = (0..10_000_u32).map(|number| (number, number)).collect();
    measure(&guard, "a `HashMap` of 10,000 numbers", &numbers);
    measure(&guard, "one long text", &"x".repeat(250_000));
    guard.release().await
}

fn measure<T: Serialize + DeserializeOwned>(guard: &LockGuard, name: &str, result: &T) {
    let write = || serde_json::to_vec(black_box(result)).expect("the result is valid JSON");
    let bytes = write().len();
    let calls = u32::try_from(1_000_000 / bytes).expect("the quotient is small");
    let plain = micros(calls, || drop(black_box(write())));
    let checked = micros(calls, || guard.mark_done_checked(black_box(result)));
    let ratio = checked / plain;
    println!("| {name} | {bytes} bytes | {plain:.2} µs | {checked:.2} µs | {ratio:.1} |");
}

/// Returns the CPU time of one call, in the fastest of several rounds.
fn micros(calls: u32, call: impl Fn()) -> f64 {
    let now = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    let round = |_| {
        let began = now();
        (0..calls).for_each(|_| call());
        now().saturating_sub(began)
    };
    (0..15).map(round).min().unwrap_or_default().as_secs_f64() * 1e6 / f64::from(calls)
}
