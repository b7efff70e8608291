//! The drill: an operator's procedure runs while a service keeps calling, and has to cost no more than a pause.
//!
//! - `drill/procedures.rs` starts the servers, and takes the operator's steps. Start there.
//! - `drill/silence.rs` has the drills in which a server is first dead, and then silent.
//! - `drill/slow.rs` has the drills in which servers are slow, with a service and rules of their own.
//! - `drill/compare.rs` compares two versions. It shares `drill/servers.rs` with the slow drills.
//! - `drill/service.rs` runs the client processes.
//! - `workload.rs` makes the calls of every drill, and `plans.rs` says which calls each drill has.
//! - `drill/probe.rs` writes to the store without a manager, which shows how long each pause really was.
//! - `checker/drill.rs` has the rules.
//!
//! This file runs the procedures one after the other, and prints the table of `docs/maintainers/torture.md`.

pub(crate) mod compare;
mod probe;
mod procedures;
mod servers;
mod service;
mod silence;
pub(crate) mod slow;

use std::collections::BTreeMap;

use clap::ValueEnum as _;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use tempfile::TempDir;
use tokio::task::spawn_local;

use crate::checker::drill::{Figures, check};
use crate::checker::slow::StepFigures;
use crate::checker::{self, Kind, Violation};
use crate::{history, plans};
use procedures::Procedure;
use servers::Store;

/// Number of violations of each kind that are printed.
const MAX_PRINTED: usize = 3;

/// The drills that `--drill` names.
#[derive(Debug, Clone)]
pub(crate) struct Selection {
    procedures: Vec<Procedure>,
    slow: Vec<Store>,
}

/// Returns the parser of `--drill`, whose value is the name of a drill or of a group.
pub(crate) fn parser() -> impl TypedValueParser<Value = Selection> {
    let (procedures, stores) = (Procedure::value_variants(), Store::value_variants());
    let names = procedures.iter().filter_map(Procedure::to_possible_value);
    let names = names.chain(stores.iter().filter_map(Store::to_possible_value)).chain([
        PossibleValue::new("outages").help("Each drill with restarted, dead or silent servers"),
        PossibleValue::new("slow").help("Each drill with slow servers"),
        PossibleValue::new("all").help("Each drill"),
    ]);
    PossibleValuesParser::new(names).map(move |name| {
        let selects =
            |drill: String, group: &str| [drill.as_str(), group, "all"].contains(&name.as_str());
        let (mut procedures, mut slow) = (procedures.to_vec(), stores.to_vec());
        procedures.retain(|procedure| selects(procedure.to_string(), "outages"));
        slow.retain(|store| selects(store.to_string(), "slow"));
        Selection { procedures, slow }
    })
}

/// Runs the drills, also after a failure, and returns whether all have passed. The tables are printed last, so that
/// no message comes between their rows.
pub(crate) async fn run_all(drills: &Selection, seed: u64, options: &slow::Options) -> bool {
    let (mut rows, mut silence_rows, mut passed) = (Vec::new(), Vec::new(), true);
    for &procedure in &drills.procedures {
        eprintln!("drill {procedure}, seed {seed}");
        let figures = run(procedure, seed).await;
        passed &= figures.as_ref().is_some_and(|figures| figures.violations.is_empty());
        let comparisons = figures.iter().flat_map(Figures::silence_cells);
        silence_rows.extend(comparisons.map(|cells| format!("| `{procedure}` {cells}")));
        let cells = figures.map_or_else(|| "| did not finish |".to_owned(), |it| it.cells());
        rows.push(format!("| `{procedure}` {cells}"));
    }
    let mut slow_rows = Vec::new();
    for &store in &drills.slow {
        eprintln!("drill {store}");
        let Some(steps) = run_slow(store, options).await else {
            passed = false;
            slow_rows.push(format!("| `{store}` | did not finish |"));
            continue;
        };
        passed &= steps.iter().all(|step| step.violations.is_empty());
        slow_rows.extend(steps.iter().map(|step| format!("| `{store}` {}", step.cells())));
    }
    let tables = [
        (Figures::HEAD, rows),
        (Figures::SILENCE_HEAD, silence_rows),
        (StepFigures::HEAD, slow_rows),
    ];
    for (head, rows) in tables.iter().filter(|(_, rows)| !rows.is_empty()) {
        println!("{head}\n{}\n", rows.join("\n"));
    }
    passed
}

/// Runs one procedure and checks its history. Returns `None` if a server or a client has failed.
async fn run(procedure: Procedure, seed: u64) -> Option<Figures> {
    let dir = TempDir::with_prefix("drill-").expect("failed to create a temporary folder");
    let topology = procedure.layout().into();
    // The harness panics at each error. That ends only this task, and the servers and clients that it owns.
    if spawn_local(procedure.run(dir.path().to_owned(), seed)).await.is_err() {
        eprintln!("the drill did not finish; the history is in {}", dir.keep().display());
        return None;
    }
    let figures = check(&history::read(dir.path()), &plans::outage(topology, 0).calls());
    if figures.was_overloaded {
        eprintln!(
            "the store was slow for most of the time, which excuses delays; is the machine busy?"
        );
    }
    if !figures.violations.is_empty() {
        print(&figures.violations);
        eprintln!("the history is in {}", dir.keep().display());
    }
    Some(figures)
}

/// Runs one slow drill and checks its history. Returns `None` if a server has failed.
async fn run_slow(store: Store, options: &slow::Options) -> Option<Vec<StepFigures>> {
    let dir = TempDir::with_prefix("drill-").expect("failed to create a temporary folder");
    if spawn_local(slow::run(store, options.clone(), dir.path().to_owned())).await.is_err() {
        eprintln!("the drill did not finish; the history is in {}", dir.keep().display());
        return None;
    }
    let calls = plans::slow(store.topology(), 0).calls();
    let steps = checker::slow::check(&history::read(dir.path()), &calls);
    let failed: Vec<_> = steps.iter().filter(|step| !step.violations.is_empty()).collect();
    for step in &failed {
        eprintln!("\n{store} has failed in step {}", step.name);
        print(&step.violations);
    }
    if !failed.is_empty() {
        eprintln!("the history is in {}", dir.keep().display());
    }
    Some(steps)
}

/// Prints the first violations of each kind, so that a frequent kind hides no other.
fn print(violations: &[Violation]) {
    let mut kinds: BTreeMap<Kind, Vec<&Violation>> = BTreeMap::new();
    for violation in violations {
        kinds.entry(violation.kind).or_default().push(violation);
    }
    for (kind, violations) in kinds {
        eprintln!("{} violations of the kind {kind:?}:", violations.len());
        violations.iter().take(MAX_PRINTED).for_each(|violation| eprintln!("  {violation}"));
    }
}
