//! The tables of a chapter, in Markdown.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use anyhow::Result;

use crate::contenders::{OURS, is_ours};
use crate::rounds::{Metric, Row, Section, Statistic};
use crate::scenarios::Part;
use crate::stats::{median, number, quantile};

/// The width of the guide's lines.
const WIDTH: usize = 120;

/// How much a page shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    /// What a user asks for. Sections that are columns share their tables.
    Published,
    /// Also what explains it, for those who work on the speed. Each section has its own table.
    Full,
}

/// Writes the results of all parts of a chapter, and each description once.
pub(crate) fn write_chapter(text: &mut String, parts: &[&Part], detail: Detail) -> Result<()> {
    let sections = parts.iter().flat_map(|&part| part.sections.iter().map(move |it| (part, it)));
    let (columns, others): (Vec<_>, Vec<_>) =
        sections.partition(|(_, section)| section.is_column && detail == Detail::Published);
    if let Some((_, first)) = columns.first() {
        paragraph(text, &first.description);
        write_columns(text, &columns)?;
    }
    let mut described = BTreeSet::new();
    for (part, section) in others {
        writeln!(text, "\n### {}", section.title)?;
        if described.insert(&section.description) {
            paragraph(text, &section.description);
        }
        if let Some((file, charted)) = part.chart()
            && charted.id == section.id
            && detail == Detail::Published
        {
            writeln!(text, "\n![{}]({file})", section.title)?;
        }
        write_section(text, section, detail)?;
        let rounds = match (section.metrics[0].statistic, rounds(section)) {
            (Statistic::Trials, _) => String::new(),
            (_, 1) => " one round,".to_owned(),
            (_, rounds) => format!(" {rounds} rounds,"),
        };
        let (arguments, steal) = (part.arguments(), part.ticks.steal_percent());
        writeln!(text, "\n`{arguments}`:{rounds} {steal:.1} % steal time.")?;
        write_notes(text, section);
    }
    for part in parts {
        if let Some(error) = &part.error {
            paragraph(text, &format!("**`{}` failed:** {error}", part.arguments()));
        }
    }
    Ok(())
}

/// Writes one table for each first metric, with a column for each section that has it.
fn write_columns(text: &mut String, sections: &[(&Part, &Section)]) -> Result<()> {
    let head = |section: &Section| section.metrics[0].label();
    for label in distinct(sections.iter().map(|(_, section)| head(section))) {
        let columns: Vec<_> = sections.iter().filter(|(_, it)| head(it) == label).collect();
        let line = |first: &str, cell: &dyn Fn(&Part, &Section) -> String| {
            let cells = columns.iter().map(|(part, section)| cell(part, section));
            [first.to_owned()].into_iter().chain(cells).collect::<Vec<_>>()
        };
        let mut lines = vec![line(&label, &|_, section| section.title.clone())];
        let rows = columns.iter().flat_map(|(_, section)| &section.rows);
        for name in distinct(rows.map(|row| &row.name)) {
            lines.push(line(&row_head(name), &|_, section| {
                section.row(name).map_or_else(String::new, |row| cell(section, row, 0))
            }));
        }
        lines.push(line("*ratio of `redis_lock`, lower to upper quartile*", &|_, it| spread(it)));
        lines.push(line("*rounds; steal time*", &|part, section| {
            format!("{}; {:.1} %", rounds(section), part.ticks.steal_percent())
        }));
        write_table(text, &lines, "---:")?;
    }
    let scenarios = distinct(sections.iter().map(|(part, _)| part.scenario.name()));
    paragraph(text, &format!("`--scenario {}`", scenarios.join(",")));
    for (_, section) in sections {
        write_notes(text, section);
    }
    Ok(())
}

fn write_section(text: &mut String, section: &Section, detail: Detail) -> Result<()> {
    let is_shown = |(_, metric): &(usize, &Metric)| !metric.is_detail || detail == Detail::Full;
    let metrics: Vec<_> = section.metrics.iter().enumerate().filter(is_shown).collect();
    let mut lines = vec![vec![String::new()]];
    for (_, metric) in &metrics {
        if metric.statistic == Statistic::Trials {
            let heads = ["median", "99th percentile", "longest"];
            lines[0].extend(heads.map(|head| format!("{head} ({})", metric.unit)));
            lines[0].push("trials".to_owned());
        } else {
            lines[0].push(metric.label());
        }
    }
    for row in &section.rows {
        let mut line = vec![row_head(&row.name)];
        for &(index, metric) in &metrics {
            line.push(cell(section, row, index));
            if metric.statistic == Statistic::Trials {
                let trials = row.column(index);
                line.extend([990, 1000].map(|permille| number(quantile(&trials, permille))));
                line.push(trials.len().to_string());
            }
        }
        lines.push(line);
    }
    write_table(text, &lines, "---:")
}

/// Writes a table whose first line is its head. `alignment` is the rule of all columns but the first.
pub(crate) fn write_table(text: &mut String, lines: &[Vec<String>], alignment: &str) -> Result<()> {
    writeln!(text, "\n| {} |", lines[0].join(" | "))?;
    writeln!(text, "| --- |{}", format!(" {alignment} |").repeat(lines[0].len() - 1))?;
    for line in &lines[1..] {
        writeln!(text, "| {} |", line.join(" | "))?;
    }
    Ok(())
}

fn write_notes(text: &mut String, section: &Section) {
    let title = &section.title;
    for (name, reason) in &section.excluded {
        let mut note = String::new();
        paragraph(&mut note, &format!("\"{name}\" is left out: {reason}."));
        if !text.contains(&note) {
            text.push_str(&note);
        }
    }
    for (name, round, error) in &section.failures {
        paragraph(text, &format!("{title}: \"{name}\" failed in round {round}: {error}"));
    }
    for (name, overlaps) in &section.overlaps {
        paragraph(
            text,
            &format!("**{title}: {name} ran {overlaps} bodies while another body ran.**"),
        );
    }
}

fn row_head(name: &str) -> String {
    if is_ours(name) {
        format!("**{}**", name.replace(OURS, "`redis_lock`"))
    } else {
        name.to_owned()
    }
}

/// Formats the value of a row, and its ratio to the first baseline if the metric has one.
fn cell(section: &Section, row: &Row, metric: usize) -> String {
    let value = number(section.value(row, metric));
    match baseline(section) {
        Some(baseline) if section.metrics[metric].ratio && baseline.name != row.name => {
            format!("{value} ({:.2}×)", median(&row.ratios(baseline, metric)))
        }
        _ => value,
    }
}

/// Formats the quartiles of our ratio to the baseline, which show how noisy the machine was.
fn spread(section: &Section) -> String {
    let Some((ours, baseline)) = section.row(OURS).zip(baseline(section)) else {
        return String::new();
    };
    let ratios = ours.ratios(baseline, 0);
    format!("{:.2}–{:.2}×", quantile(&ratios, 250), quantile(&ratios, 750))
}

fn baseline(section: &Section) -> Option<&Row> {
    section.row(section.baselines.first()?)
}

fn rounds(section: &Section) -> usize {
    section.rows.iter().map(|row| row.samples.len()).max().unwrap_or(0)
}

fn distinct<T: Ord + Clone>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items.filter(|item| seen.insert(item.clone())).collect()
}

/// Appends a paragraph, wrapped as the guide's are.
pub(crate) fn paragraph(text: &mut String, words: &str) {
    let mut column = WIDTH;
    text.push('\n');
    for (index, word) in words.split_whitespace().enumerate() {
        let length = word.chars().count();
        if column + 1 + length > WIDTH {
            text.push_str(if index == 0 { "" } else { "\n" });
            column = length;
        } else {
            text.push(' ');
            column += 1 + length;
        }
        text.push_str(word);
    }
    text.push('\n');
}
