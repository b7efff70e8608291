//! The results as pages with charts.
//!
//! A user needs only the summary, so that is all that the manual gets. The tables behind it are published on a page of
//! their own. Each run also gets one page with both, for whoever works on the speed.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::machine::Ticks;
use crate::results::Results;
use crate::scenarios::Part;
use crate::tables::{self, Detail, paragraph};
use crate::{plot, summary};

const HERE: &str = env!("CARGO_MANIFEST_DIR");

/// The link from the summary in the manual to the published tables.
const TABLES_PAGE: &str = "../../benches/results/README.md";

/// Returns the folder of the published tables, charts and values.
pub(crate) fn published_dir() -> PathBuf {
    Path::new(HERE).join("results")
}

/// Returns the folder of a run without `--out`.
pub(crate) fn default_dir() -> PathBuf {
    Path::new(HERE).join("target/results")
}

/// Writes the summary and all tables with all their columns as `README.md`, and a chart for each section. Returns the
/// page.
pub(crate) fn write(results: &Results, dir: &Path) -> Result<String> {
    let mut page = String::from("# Results of a run\n");
    write_conditions(&mut page, results)?;
    summary::write(&mut page, results, "")?;
    write_tables(&mut page, results, Detail::Full)?;
    fs::write(dir.join("README.md"), &page)?;
    for section in results.sections() {
        plot::draw(&dir.join(format!("{}.svg", section.id)), section)?;
    }
    Ok(page)
}

/// Replaces the summary in the manual, and the tables, charts and values in [`published_dir`].
pub(crate) fn publish(results: &Results) -> Result<()> {
    let dir = published_dir();
    results.save(&dir)?;
    for part in &results.parts {
        if let Some((file, section)) = part.chart() {
            plot::draw(&dir.join(file), section)?;
        }
    }
    fs::write(dir.join("README.md"), tables_page(results)?)?;
    fs::write(Path::new(HERE).join("../docs/reference/performance.md"), summary_page(results)?)?;
    Ok(())
}

fn summary_page(results: &Results) -> Result<String> {
    let mut text = String::from("# Performance\n");
    paragraph(
        &mut text,
        "What `#[redis_lock]` costs, compared with other libraries and with a lock written by hand, \
         which has neither renewal nor a queue. Each question links to the full results.",
    );
    summary::write(&mut text, results, TABLES_PAGE)?;
    paragraph(
        &mut text,
        "The advisory lock of sqlx writes nothing to the disk, so slow commits favour it further. \
         But it occupies a connection for each holder and waiter.",
    );
    text.push_str("\n## How it was measured\n");
    write_conditions(&mut text, results)?;
    paragraph(
        &mut text,
        "The factors depend on the machine. PostgreSQL ran without [a pooler](postgresql.md#poolers), \
         which adds work. See also [ten times the load](../../benches/README.md#ten-times-the-load) and \
         [the method](../../benches/README.md#how-it-is-measured).",
    );
    Ok(text)
}

fn tables_page(results: &Results) -> Result<String> {
    let mut text = String::from("# Results of the benchmarks\n");
    paragraph(
        &mut text,
        "These are the tables behind the summary in [Performance](../../docs/reference/performance.md). \
         The benchmarks write both pages, so change their text in `benches/src`.",
    );
    write_conditions(&mut text, results)?;
    write_tables(&mut text, results, Detail::Published)?;
    Ok(text)
}

/// Writes what a reader needs to judge the figures, and to repeat them.
fn write_conditions(text: &mut String, results: &Results) -> Result<()> {
    let minutes = results.parts.iter().map(|part| part.seconds).sum::<f64>() / 60.0;
    let steal = results.parts.iter().map(|part| part.ticks).sum::<Ticks>().steal_percent();
    let version = results.packages.iter().find_map(|package| package.strip_prefix("lock-runtime "));
    let version = version.context("the results do not name the version of lock-runtime")?;
    paragraph(
        text,
        &format!(
            "The figures are for version {version}. Clients and servers shared one machine: {}. Its \
             host withheld {steal:.1} % of the CPU time (steal time). To repeat the measurements, \
             which take {minutes:.0} min:",
            results.machine
        ),
    );
    writeln!(text, "\n```sh\n{}\n```", results.command)?;
    if results.is_quick {
        paragraph(text, "**This was a quick run: the numbers mean little.**");
    }
    Ok(())
}

/// Writes how to read the tables, the tables of each chapter, and the versions of what was measured.
fn write_tables(text: &mut String, results: &Results, detail: Detail) -> Result<()> {
    write!(text, "\n{}", include_str!("introduction.md"))?;
    let mut chapters = Vec::new();
    for chapter in results.parts.iter().map(|part| part.scenario.chapter()) {
        if !chapters.contains(&chapter) {
            chapters.push(chapter);
            let parts = results.parts.iter().filter(|part| part.scenario.chapter() == chapter);
            writeln!(text, "\n## {chapter}")?;
            tables::write_chapter(text, &parts.collect::<Vec<&Part>>(), detail)?;
        }
    }
    text.push_str("\n## Versions\n");
    paragraph(text, &format!("Servers: {}.", Vec::from_iter(results.servers.clone()).join(", ")));
    paragraph(text, &format!("Crates: {}.", results.packages.join(", ")));
    Ok(())
}
