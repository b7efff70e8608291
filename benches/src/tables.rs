//! The tables of a chapter, in Markdown.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use anyhow::Result;

use crate::rounds::{Metric, Row, Section};
use crate::stats::{median, quantile};

/// Writes each description once: under the chapter's heading if all of its sections share it. In a `brief` chapter,
/// a long series of such sections shares its tables, too.
pub(crate) fn write_chapter(text: &mut String, sections: &[Section], brief: bool) -> Result<()> {
    let (first, mut described) = (&sections[0], BTreeSet::new());
    writeln!(text, "\n## {}", first.chapter)?;
    if sections.iter().all(|section| section.description == first.description) {
        described.insert(&first.description);
        writeln!(text, "\n{}", first.description)?;
        if brief && sections.len() > 2 {
            return write_series(text, sections);
        }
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

/// Writes a table for each metric, with a row for each section and a column for each subject.
fn write_series(text: &mut String, sections: &[Section]) -> Result<()> {
    let subjects = distinct(sections.iter().flat_map(|section| &section.rows).map(|row| row.name));
    let metrics = sections.iter().flat_map(|section| section.metrics);
    for name in distinct(metrics.filter(|metric| !metric.is_detail).map(label)) {
        writeln!(text, "\n| {name} | rounds | {} |", subjects.join(" | "))?;
        writeln!(text, "| --- |{}", " ---: |".repeat(1 + subjects.len()))?;
        for section in sections {
            if let Some(index) = section.metrics.iter().position(|metric| label(metric) == name) {
                let cells: Vec<_> =
                    subjects.iter().map(|name| cell(section, name, index)).collect();
                writeln!(
                    text,
                    "| {} | {} | {} |",
                    section.title,
                    rounds(section),
                    cells.join(" | ")
                )?;
            }
        }
    }
    let scenarios = sections.iter().filter_map(|section| section.arguments.split(' ').nth(1));
    writeln!(text, "\n`--scenario {}`.", distinct(scenarios).join(","))?;
    sections.iter().try_for_each(|section| write_notes(text, section))
}

/// Formats a value of a series: as a ratio if the metric has one, and the subject is not the baseline.
fn cell(section: &Section, subject: &str, index: usize) -> String {
    let Some(row) = section.rows.iter().find(|row| row.name == subject) else {
        return String::new();
    };
    let metric = &section.metrics[index];
    match baselines(section, metric).first().filter(|baseline| **baseline != subject) {
        Some(baseline) => format!("×{}", ratio(&section.ratios(row, baseline, index))),
        None => number((metric.average)(&row.column(index))),
    }
}

fn distinct<T: Ord + Clone>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items.filter(|item| seen.insert(item.clone())).collect()
}

fn rounds(section: &Section) -> usize {
    section.rows.iter().map(|row| row.samples.len()).max().unwrap_or(0)
}

fn write_results(text: &mut String, section: &Section) -> Result<()> {
    write_table(text, section)?;
    write!(text, "\n`{}`; rounds: {}", section.arguments, rounds(section))?;
    if section.metrics.iter().any(|metric| metric.unit.contains("ping")) {
        write!(text, "; a `PING` took {} µs", number(median(&section.pings)))?;
    }
    writeln!(text, ".")?;
    write_notes(text, section)
}

fn write_notes(text: &mut String, section: &Section) -> Result<()> {
    let title = &section.title;
    for (name, reason) in &section.excluded {
        let note = format!("\n- {name} is left out: {reason}\n");
        if !text.contains(&note) {
            text.push_str(&note);
        }
    }
    for (name, round, error) in &section.failures {
        writeln!(text, "\n- {title}: {name} failed in round {round}: {error}")?;
    }
    for (name, overlaps) in &section.overlaps {
        writeln!(text, "\n- **{title}: {name} ran {overlaps} bodies while another body ran.**")?;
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
