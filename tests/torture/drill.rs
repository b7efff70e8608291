//! The drill: an operator's procedure runs while a service keeps calling, and has to cost no more than a pause.
//!
//! - `drill/procedures.rs` starts the servers, and takes the operator's steps. Start there.
//! - `drill/silence.rs` has the drills in which a server is first dead, and then silent.
//! - `drill/service.rs` runs the client processes, whose calls are in `load.rs`.
//! - `drill/probe.rs` writes to the store without a manager, which shows how long each pause really was.
//! - `checker/drill.rs` has the rules.
//!
//! This file runs the procedures one after the other, and prints the table of `docs/maintainers/torture.md`.

mod probe;
mod procedures;
mod service;
mod silence;

use std::collections::BTreeMap;
use std::slice;

use clap::ValueEnum as _;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use tempfile::TempDir;
use tokio::task::spawn_local;

use crate::checker::drill::{Figures, check};
use crate::checker::{Kind, Violation};
use crate::{history, load};
pub(crate) use procedures::Procedure;
use service::Plan;

/// Number of violations of each kind that are printed.
const MAX_PRINTED: usize = 3;

/// Returns the parser of `--drill`, whose value is the name of a procedure or `all`.
pub(crate) fn parser() -> impl TypedValueParser<Value = &'static [Procedure]> {
    let all = Procedure::value_variants();
    let names = all.iter().filter_map(Procedure::to_possible_value);
    let names = names.chain([PossibleValue::new("all").help("Each of these in turn")]);
    PossibleValuesParser::new(names).map(move |name| {
        all.iter().find(|procedure| procedure.to_string() == name).map_or(all, slice::from_ref)
    })
}

/// Runs the procedures, also after a failure, and returns whether all have passed. The tables are printed last, so that
/// no message comes between their rows.
pub(crate) async fn run_all(procedures: &[Procedure], seed: u64) -> bool {
    let (mut rows, mut silence_rows, mut passed) = (Vec::new(), Vec::new(), true);
    for &procedure in procedures {
        eprintln!("drill {procedure}, seed {seed}");
        let figures = run(procedure, seed).await;
        passed &= figures.as_ref().is_some_and(|figures| figures.violations.is_empty());
        let comparisons = figures.iter().flat_map(Figures::silence_cells);
        silence_rows.extend(comparisons.map(|cells| format!("| `{procedure}` {cells}")));
        let cells = figures.map_or_else(|| "| did not finish |".to_owned(), |it| it.cells());
        rows.push(format!("| `{procedure}` {cells}"));
    }
    println!("{}\n{}", Figures::HEAD, rows.join("\n"));
    if !silence_rows.is_empty() {
        println!("\n{}\n{}", Figures::SILENCE_HEAD, silence_rows.join("\n"));
    }
    passed
}

/// Runs one procedure and checks its history. Returns `None` if a server or a client has failed.
async fn run(procedure: Procedure, seed: u64) -> Option<Figures> {
    let dir = TempDir::with_prefix("drill-").expect("failed to create a temporary folder");
    let topology = procedure.topology();
    // The harness panics at each error. That ends only this task, and the servers and clients that it owns.
    let plan = Plan { dir: dir.path().to_owned(), topology, seed };
    if spawn_local(procedure.run(plan)).await.is_err() {
        eprintln!("the drill did not finish; the history is in {}", dir.keep().display());
        return None;
    }
    let figures = check(&history::read(dir.path()), &load::calls(topology));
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
