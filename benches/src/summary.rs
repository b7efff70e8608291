//! The summary: the questions of a user, answered from the measured values.
//!
//! The questions are fixed, but no answer is. Each compares this project with the best other row of a section,
//! whichever that turns out to be.

use anyhow::Result;

use crate::contenders::{BY_HAND, Contender, OURS, Retry, is_ours};
use crate::results::Results;
use crate::rounds::{Row, Section, Statistic};
use crate::scenarios::{Scenario, anchor};
use crate::stats::{median, number, quantile};
use crate::tables::{paragraph, write_table};

/// Values within this factor of each other count as level.
const LEVEL: f64 = 1.05;

/// The least number of rounds whose quartiles say something about the noise.
const ROUNDS_FOR_QUARTILES: usize = 4;

/// A cell without a value.
const NONE: &str = "–";

struct Question {
    text: &'static str,
    /// The id of the section that answers it.
    section: &'static str,
    /// The name of the metric, unless it is the first.
    metric: Option<&'static str>,
    rows: Rows,
}

/// The rows of a section that answer a question.
#[derive(Clone, Copy)]
enum Rows {
    All,
    /// This project, and the others with one retry interval.
    At(Retry),
    /// This project with `hot`, and the others, with this number of callers.
    Rush(usize),
}

const QUESTIONS: &[Question] = &[
    ask("How long does one call take on a local Redis?", "redis-one-task-unpinned"),
    ask("How many locks a second do 64 tasks take?", "redis-64-tasks-unpinned"),
    ask("How long can one of 16 callers wait on a hot key?", HOT_KEY)
        .among(Rows::At(Retry::Default)),
    ask("… if the other locks retry after 1 ms?", HOT_KEY).among(Rows::At(Retry::Short)),
    ask("How many turns a second does a hot key allow?", HOT_KEY).of(TURNS),
    ask("… with `hot`, if each turn updates a row?", RUSH).of(REAL_TURNS).among(Rows::Rush(16)),
    ask("How many first calls a second with `once`, with 64 tasks?", ONCE),
    ask("… and how many duplicates?", ONCE).of(DUPLICATES),
    ask("How long does one call take on PostgreSQL?", "postgresql-one-task-unpinned"),
    ask("How many locks a second on PostgreSQL, with 64 tasks?", "postgresql-64-tasks-unpinned"),
    ask("… on etcd?", "etcd-64-tasks-unpinned"),
    ask("… on ZooKeeper?", "zookeeper-64-tasks-unpinned"),
    ask("How many turns a second on a hot key in PostgreSQL?", "a-hot-key-in-postgresql-unpinned"),
    ask("How many first calls a second with `mark_done`?", ONCE_IN_POSTGRES),
    ask("… and how many duplicates?", ONCE_IN_POSTGRES).of(DUPLICATES),
];

const ONCE: &str = "once-on-redis-64-tasks-unpinned";
const ONCE_IN_POSTGRES: &str = "once-on-postgresql-64-tasks-unpinned";
const DUPLICATES: &str = "duplicates a second";
const HOT_KEY: &str = "a-hot-key-unpinned";
const RUSH: &str = "a-flash-sale-in-redis-unpinned";
const TURNS: &str = "turns a second";
const REAL_TURNS: &str = "turns a second, real body";

const fn ask(text: &'static str, section: &'static str) -> Question {
    Question { text, section, metric: None, rows: Rows::All }
}

/// How this project compares with another row.
#[derive(Debug, PartialEq)]
enum Verdict {
    Better(f64),
    Level,
    Worse(f64),
}

/// Writes the summary. Its questions link to the tables on `page`, which is empty if they follow on the same page.
pub(crate) fn write(text: &mut String, results: &Results, page: &str) -> Result<()> {
    let head = ["", "`redis_lock`", "by hand", "the best other library", "`redis_lock` is"];
    let mut lines = vec![head.map(str::to_owned).to_vec()];
    // A run of a few scenarios answers a few questions. In a run of all, a missing answer has to show.
    let has_run = |scenario| results.parts.iter().any(|part| part.scenario == scenario);
    let shows_gaps = Scenario::all().into_iter().all(has_run);
    for question in QUESTIONS {
        let gap = [question.text, "not measured", "", "", ""].map(str::to_owned).to_vec();
        lines.extend(question.answer(results, page).or(shows_gaps.then_some(gap)));
    }
    if lines.len() > 1 {
        write_table(text, &lines, "---")?;
        paragraph(
            text,
            "A hot key is one that many callers want at once, and a turn is one call on it. Values \
             are medians, but waits are the longest. The last column compares `redis_lock` with its \
             best rival. Most factors are formed within each round, so dividing the values may give \
             another. \"Level\" means within 5 %, or within the noise.",
        );
    }
    Ok(())
}

impl Question {
    const fn of(self, metric: &'static str) -> Self {
        Self { metric: Some(metric), ..self }
    }

    const fn among(self, rows: Rows) -> Self {
        Self { rows, ..self }
    }

    /// Returns the cells of its line, unless the values are missing.
    fn answer(&self, results: &Results, page: &str) -> Option<Vec<String>> {
        let (part, section) = results.parts.iter().find_map(|part| {
            Some((part, part.sections.iter().find(|section| section.id == self.section)?))
        })?;
        let metric = match self.metric {
            Some(name) => section.metrics.iter().position(|metric| metric.name == name)?,
            None => 0,
        };
        let heading = if section.is_column { part.scenario.chapter() } else { &section.title };
        let answer = match self.rows {
            Rows::All => compare(section, metric, our_row(section)?, |_| true),
            Rows::At(retry) => {
                compare(section, metric, our_row(section)?, |name| Retry::of(name) == Some(retry))
            }
            Rows::Rush(callers) => {
                let suffix = format!(", {callers} callers");
                let ours = section.row(&format!("{}{suffix}", Contender::Hot.name()))?;
                compare(section, metric, ours, |name| name.ends_with(&suffix))
            }
        };
        let link = format!("[{}]({page}#{})", self.text, anchor(heading));
        Some([link].into_iter().chain(answer).collect())
    }
}

/// Returns the cells of this project, of the best lock by hand, of the best other library, and the verdict.
/// `is_comparable` chooses among the other rows by their names.
fn compare(
    section: &Section,
    metric: usize,
    ours: &Row,
    is_comparable: impl Fn(&str) -> bool,
) -> [String; 4] {
    let others = section.rows.iter().filter(|row| !is_ours(&row.name) && is_comparable(&row.name));
    let (by_hand, libraries): (Vec<_>, Vec<_>) =
        others.partition(|row| row.name.starts_with(BY_HAND));
    let [by_hand, library] = [by_hand, libraries].map(|rows| best(section, metric, rows));
    let rival = best(section, metric, by_hand.into_iter().chain(library));
    let verdict = match rival.and_then(|rival| Verdict::new(section, metric, ours, rival)) {
        Some(Verdict::Better(factor)) => format!("{} better", times(factor)),
        Some(Verdict::Level) => "level".to_owned(),
        Some(Verdict::Worse(factor)) => format!("**{} worse**", times(factor)),
        None => NONE.to_owned(),
    };
    let [ours, by_hand, library] = [Some(ours), by_hand, library]
        .map(|row| row.map_or_else(|| NONE.to_owned(), |row| cell(section, metric, row)));
    [ours, by_hand, library, verdict]
}

/// Returns a value with its unit, and with that part of the row's name which the column's head does not tell.
fn cell(section: &Section, metric: usize, row: &Row) -> String {
    let value = format!("{} {}", number(section.value(row, metric)), section.metrics[metric].unit);
    let name = row.name.trim_start_matches(BY_HAND).trim_start_matches(OURS);
    match name.trim_start_matches([',', ' ']) {
        "" => value.trim_end().to_owned(),
        name => format!("{} ({name})", value.trim_end()),
    }
}

impl Verdict {
    /// Returns `None` if one of the values is zero or missing, which says more about the run than about the lock.
    fn new(section: &Section, metric: usize, ours: &Row, other: &Row) -> Option<Self> {
        let ratios = ours.ratios(other, metric);
        // A machine's speed drifts between rounds, so take the median of the rounds' ratios, as the detailed tables do.
        let ratio = if section.metrics[metric].ratio {
            median(&ratios)
        } else {
            section.value(ours, metric) / section.value(other, metric)
        };
        if !ratio.is_normal() {
            return None;
        }
        let advantage = if section.metrics[metric].more_is_better { ratio } else { ratio.recip() };
        // Only rounds are pairs. For single trials, the order is chance, so the spread of `ratios` says nothing.
        let is_noise = section.metrics[metric].statistic != Statistic::Trials
            && ratios.len() >= ROUNDS_FOR_QUARTILES
            && (quantile(&ratios, 250)..=quantile(&ratios, 750)).contains(&1.0);
        Some(match advantage {
            _ if is_noise => Self::Level,
            LEVEL.. => Self::Better(advantage),
            _ if advantage.recip() >= LEVEL => Self::Worse(advantage.recip()),
            _ => Self::Level,
        })
    }
}

/// Returns the row of the attribute, or else another one of this project.
fn our_row(section: &Section) -> Option<&Row> {
    section.row(OURS).or_else(|| section.rows.iter().find(|row| is_ours(&row.name)))
}

fn best<'a>(
    section: &Section,
    metric: usize,
    rows: impl IntoIterator<Item = &'a Row>,
) -> Option<&'a Row> {
    let sign = if section.metrics[metric].more_is_better { -1.0 } else { 1.0 };
    let cost = |row| sign * section.value(row, metric);
    let rows = rows.into_iter().filter(|row| !cost(*row).is_nan());
    rows.min_by(|a, b| cost(*a).total_cmp(&cost(*b)))
}

fn times(factor: f64) -> String {
    let decimals = match factor {
        ..1.2 => 2,
        ..10.0 => 1,
        _ => 0,
    };
    format!("{factor:.decimals$}×")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rounds::Metric;

    fn verdict(metric: Metric, ours: &[f64], other: &[f64]) -> Option<Verdict> {
        let mut section = Section::new("", "", &[metric], &[]);
        for (name, values) in [(OURS, ours), (BY_HAND, other)] {
            for (round, &value) in values.iter().enumerate() {
                section.record(name, round, Ok(vec![value]));
            }
        }
        Verdict::new(&section, 0, &section.rows[0], &section.rows[1])
    }

    #[test]
    fn compares_rates_within_each_round() {
        let verdict = verdict(Metric::rate("rate"), &[2.0, 3.0, 8.0], &[1.0, 3.0, 4.0]);
        assert_eq!(verdict, Some(Verdict::Better(2.0)));
    }

    #[test]
    fn a_verdict_follows_the_values_and_their_direction() {
        let (time, rate) = (|| Metric::plain("time", "ms"), || Metric::rate("rate"));
        assert_eq!(verdict(time(), &[1.0], &[2.0]), Some(Verdict::Better(2.0)));
        assert_eq!(verdict(rate(), &[1.0], &[2.0]), Some(Verdict::Worse(2.0)));
        assert_eq!(verdict(rate(), &[1.0], &[1.04]), Some(Verdict::Level));
        assert_eq!(verdict(rate(), &[1.0], &[0.0]), None);
        assert_eq!(verdict(rate(), &[0.5, 0.5, 3.0, 3.0], &[1.0; 4]), Some(Verdict::Level));
    }
}
