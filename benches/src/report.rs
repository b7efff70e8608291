//! The results as Markdown, CSV and plots.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;
use std::{env, fs};

use anyhow::Result;
use clap::ValueEnum as _;

use crate::bench::Bench;
use crate::contenders::Contender;
use crate::rounds::{Metric, Row, Section};
use crate::stats::{median, quantile};
use crate::{machine, plot, versions};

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
    for section in sections {
        write_summary(&mut text, section)?;
    }
    for chapter in sections.chunk_by(|a, b| a.chapter == b.chapter) {
        write_chapter(&mut text, chapter)?;
    }
    Ok(text + &reproduction(bench))
}

/// Writes each description once: under the chapter's heading if all of its sections share it.
fn write_chapter(text: &mut String, sections: &[Section]) -> Result<()> {
    let (first, mut described) = (&sections[0], BTreeSet::new());
    writeln!(text, "\n## {}", first.chapter)?;
    if sections.iter().all(|section| section.description == first.description) {
        described.insert(&first.description);
        writeln!(text, "\n{}", first.description)?;
    }
    for section in sections {
        writeln!(text, "\n### {}\n", section.title)?;
        if described.insert(&section.description) {
            writeln!(text, "{}\n", section.description)?;
        }
        write_results(text, section)?;
    }
    Ok(())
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

/// Writes the row of the summary, if the section measures the attribute: its first metric, and all that beat it.
fn write_summary(text: &mut String, section: &Section) -> Result<()> {
    let Some(ours) = section.rows.iter().find(|row| row.name == Contender::Attribute.name()) else {
        return Ok(());
    };
    let metric = &section.metrics[0];
    let is_ahead = |row: &&Row| {
        let ratio = median(&section.ratios(row, ours.name, 0));
        row.name != Contender::This.name()
            && if metric.more_is_better { ratio > 1.0 } else { ratio < 1.0 }
    };
    let ahead: Vec<_> = section.rows.iter().filter(is_ahead).map(|row| row.name).collect();
    Ok(writeln!(
        text,
        "| [{}](#{}) | {} | {} | {} | {} |",
        section.title,
        section.id(),
        label(metric),
        number((metric.average)(&ours.column(0))),
        ratio(&section.ratios(ours, Contender::Raw.name(), 0)),
        if ahead.is_empty() { "none".to_owned() } else { ahead.join("; ") },
    )?)
}

fn write_results(text: &mut String, section: &Section) -> Result<()> {
    write_table(text, section)?;
    let rounds = section.rows.iter().map(|row| row.samples.len()).max().unwrap_or(0);
    write!(text, "\n`{}`; rounds: {rounds}", section.arguments)?;
    if section.metrics.iter().any(|metric| metric.unit.contains("ping")) {
        write!(text, "; a `PING` took {} µs", number(median(&section.pings)))?;
    }
    writeln!(text, ".")?;
    for (name, reason) in &section.excluded {
        let note = format!("\n- {name} is left out: {reason}\n");
        if !text.contains(&note) {
            text.push_str(&note);
        }
    }
    for (name, round, error) in &section.failures {
        writeln!(text, "\n- {name} failed in round {round}: {error}")?;
    }
    for (name, overlaps) in &section.overlaps {
        writeln!(text, "\n- **{name} ran {overlaps} bodies while another body ran.**")?;
    }
    Ok(())
}

fn write_table(text: &mut String, section: &Section) -> Result<()> {
    let (mut head, mut rule) = (String::from("| |"), String::from("| --- |"));
    for metric in section.metrics {
        write!(head, " {} |", label(metric))?;
        rule.push_str(" ---: |");
        for baseline in baselines(section, metric) {
            write!(head, " × {baseline} |")?;
            rule.push_str(" ---: |");
        }
    }
    writeln!(text, "{head}\n{rule}")?;
    for row in &section.rows {
        writeln!(text, "{}", line(section, row)?)?;
    }
    Ok(())
}

fn line(section: &Section, row: &Row) -> Result<String> {
    let mut line = format!("| {} |", row.name);
    for (index, metric) in section.metrics.iter().enumerate() {
        write!(line, " {} |", number((metric.average)(&row.column(index))))?;
        for baseline in baselines(section, metric) {
            write!(line, " {} |", ratio(&section.ratios(row, baseline, index)))?;
        }
    }
    Ok(line)
}

fn baselines<'a>(section: &'a Section, metric: &Metric) -> &'a [&'static str] {
    if metric.ratio { section.baselines } else { &[] }
}

/// Returns the name of a metric with its unit.
pub(crate) fn label(metric: &Metric) -> String {
    match metric.unit {
        "" => metric.name.to_owned(),
        unit => format!("{} ({unit})", metric.name),
    }
}

/// Formats the median and, if they differ, the quartiles.
fn ratio(ratios: &[f64]) -> String {
    let [low, median, high] =
        [250, 500, 750].map(|permille| format!("{:.2}", quantile(ratios, permille)));
    match ratios {
        [] => "–".to_owned(),
        _ if low == high => median,
        _ => format!("{median} ({low}–{high})"),
    }
}

/// Formats a value with three significant digits.
fn number(value: f64) -> String {
    match value {
        _ if value.is_infinite() => "∞".to_owned(),
        _ if value.abs() >= 100.0 || value == 0.0 => format!("{value:.0}"),
        _ if value.abs() >= 10.0 => format!("{value:.1}"),
        _ if value.abs() >= 1.0 => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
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
