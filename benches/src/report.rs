//! The results as Markdown, CSV and plots.

use std::fmt::Write as _;
use std::path::Path;
use std::{env, fs};

use anyhow::Result;
use clap::ValueEnum as _;

use crate::bench::Bench;
use crate::contenders::Contender;
use crate::rounds::{Metric, Section};
use crate::{machine, plot, tables, versions};

const HERE: &str = env!("CARGO_MANIFEST_DIR");
const COMMAND: &str = "cargo run --release --manifest-path benches/Cargo.toml";

/// The plot that the README shows.
const PUBLISHED_PLOT: &str = "hand-over";

/// Writes `README.md`, `rounds.csv` and one plot for each section to the folder of this run.
pub(crate) fn save(bench: &Bench, sections: &[Section]) -> Result<()> {
    let dir = bench.options.out.clone().unwrap_or_else(|| Path::new(HERE).join("target/results"));
    fs::create_dir_all(&dir)?;
    for section in sections {
        plot::draw(&dir.join(section.id()).with_extension("svg"), section)?;
    }
    fs::write(dir.join("rounds.csv"), csv(sections)?)?;
    Ok(fs::write(dir.join("README.md"), markdown(bench, sections)?)?)
}

/// Replaces the page of figures in the guide, and everything in `results`.
pub(crate) fn publish(bench: &Bench, sections: &[Section]) -> Result<()> {
    let dir = Path::new(HERE).join("results");
    fs::remove_dir_all(&dir)?;
    fs::create_dir(&dir)?;
    if let Some(section) = sections.iter().find(|section| section.id().starts_with(PUBLISHED_PLOT))
    {
        plot::draw(&dir.join(PUBLISHED_PLOT).with_extension("svg"), section)?;
    }
    fs::write(dir.join("rounds.csv"), csv(sections)?)?;
    Ok(fs::write(Path::new(HERE).join("../docs/performance.md"), markdown(bench, sections)?)?)
}

pub(crate) fn markdown(bench: &Bench, sections: &[Section]) -> Result<String> {
    let quick = bench.pick("", " **This was a quick run: the numbers mean little.**");
    let mut text = format!(include_str!("introduction.md"), quick = quick);
    for chapter in sections.chunk_by(|a, b| a.chapter == b.chapter) {
        tables::write_chapter(&mut text, chapter, bench.options.is_complete())?;
    }
    Ok(text + &reproduction(bench))
}

fn reproduction(bench: &Bench) -> String {
    let arguments = env::args().skip(1).collect::<Vec<_>>().join(" ");
    let packages = Contender::value_variants().iter().map(|contender| contender.package());
    let mut packages: Vec<_> = packages.map(versions::package).collect();
    packages.dedup();
    format!(
        include_str!("reproduction.md"),
        command = format!("{COMMAND} -- {arguments}").trim_end_matches(" -- "),
        machine = machine::description(),
        servers = Vec::from_iter(bench.servers.borrow().clone()).join(", "),
        packages = packages.join(", "),
    )
}

fn csv(sections: &[Section]) -> Result<String> {
    let mut text = String::from("scenario,subject,metric,unit,round,value\n");
    for section in sections {
        for row in &section.rows {
            for (index, Metric { name, unit, .. }) in section.metrics.iter().enumerate() {
                for (round, sample) in &row.samples {
                    let (id, subject, value) = (section.id(), row.name, sample[index]);
                    writeln!(text, "{id},{subject:?},{name},{unit},{round},{value}")?;
                }
            }
        }
    }
    Ok(text)
}
