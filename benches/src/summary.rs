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
    /// Each row is this project on another store, so there is nothing to compare with.
    Stores,
}

const QUESTIONS: &[Question] = &[
    ask("How long does one call take on a local Redis?", "redis-one-task-unpinned"),
    ask("How many locks a second do 64 tasks take?", "redis-64-tasks-unpinned"),
    ask("… with the tasks on one core, Redis on another?", "redis-64-tasks-pinned"),
    ask("… the same with a single-threaded runtime?", "redis-64-tasks-current-thread"),
    ask("… over a network link of 1 ms?", "redis-over-a-link-64-tasks-unpinned"),
    ask("How long can one of 16 callers wait on a hot key?", HOT_KEY)
        .among(Rows::At(Retry::Default)),
    ask("… if the other locks retry after 1 ms?", HOT_KEY).among(Rows::At(Retry::Short)),
    ask("How many turns a second does a hot key allow?", HOT_KEY).of(TURNS),
    ask("… over a network link of 1 ms?", "a-hot-key-over-a-link-unpinned").of(TURNS),
    ask("With `hot`, how many turns a second for 16 callers that update a row?", RUSH)
        .of(REAL_TURNS)
        .among(Rows::Rush(16)),
    ask("… for 256 callers?", RUSH).of(REAL_TURNS).among(Rows::Rush(256)),
    ask("How soon after a release does a waiter start?", HAND_OVER).among(Rows::At(Retry::Default)),
    ask("… if the other locks retry after 1 ms?", HAND_OVER).among(Rows::At(Retry::Short)),
    ask("How many commands a second do 1,000 waiters send?", "1000-waiters-for-one-key-unpinned"),
    ask("How long does one call take on PostgreSQL?", "postgresql-one-task-unpinned"),
    ask("How many locks a second on PostgreSQL, with 64 tasks?", "postgresql-64-tasks-unpinned"),
    ask("… on etcd?", "etcd-64-tasks-unpinned"),
    ask("… on ZooKeeper?", "zookeeper-64-tasks-unpinned"),
    ask("How many turns a second on a hot key in PostgreSQL?", "a-hot-key-in-postgresql-unpinned"),
    ask("… in ZooKeeper?", "a-hot-key-in-zookeeper-unpinned"),
    ask(
        "How many round trips does a call with 16 free keys take?",
        "round-trips-of-a-call-unpinned",
    )
    .of("16 keys")
    .among(Rows::Stores),
];

const HOT_KEY: &str = "a-hot-key-unpinned";
const HAND_OVER: &str = "hand-over-to-another-process-unpinned";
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
        paragraph(
            text,
            "For rates and for the time of a call, the last column is the median of the factors \
             within each round. So it may differ from what you get by dividing the two values \
             beside it, which may come from different rounds.",
        );
        write_table(text, &lines, "---")?;
        paragraph(
            text,
            "The last column compares `redis_lock` with the better of the lock by hand and the \
             best other library. \"Level\" means that the difference is below 5 %, or within the \
             noise between rounds. A hot key is a key that many callers want at once, and a turn \
             is one locked call on it. Each value is a median, except for the longest waits on a \
             hot key.",
        );
    }
    write_advisory_lock(text, results);
    Ok(())
}

/// Names each measurement in which a user would be served as well by an advisory lock.
fn write_advisory_lock(text: &mut String, results: &Results) {
    let (mut compared, mut cases) = (0, Vec::new());
    for (name, verdict) in results.sections().flat_map(compare_with_sqlx) {
        compared += 1;
        let how = match verdict {
            Verdict::Better(_) => continue,
            Verdict::Level => "level".to_owned(),
            Verdict::Worse(factor) => format!("{} as fast", times(factor)),
        };
        cases.push(format!("\"{name}\" ({how})"));
    }
    if !cases.is_empty() {
        let words = format!(
            "**The advisory lock of sqlx is as fast or faster in {} of {compared} measurements:** {}. \
             Each factor compares it with `{OURS}` without `hot`, around an empty body. The \
             advisory lock writes nothing to the disk, but occupies a connection for each holder \
             and each waiter.",
            cases.len(),
            cases.join("; ")
        );
        paragraph(text, &words);
    }
}

/// Compares each row of sqlx with this project's row for the same load, and names that measurement.
fn compare_with_sqlx(section: &Section) -> impl Iterator<Item = (String, Verdict)> {
    section.rows.iter().filter_map(|sqlx| {
        // A flash sale has several rows for each lock, whose names end with the load, such as ", 16 callers".
        let load = sqlx.name.strip_prefix(Contender::Sqlx.name())?;
        let ours = [Contender::Attribute, Contender::Guard]
            .iter()
            .find_map(|lock| section.row(&format!("{}{load}", lock.name())))?;
        Some((format!("{}{load}", section.title), Verdict::new(section, 0, ours, sqlx)?))
    })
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
            Rows::Stores => [range(section, metric)?, NONE.into(), NONE.into(), NONE.into()],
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

/// Returns the least and the greatest value, with the names of their rows.
fn range(section: &Section, metric: usize) -> Option<String> {
    let mut rows: Vec<_> = section.rows.iter().collect();
    rows.sort_by(|a, b| section.value(a, metric).total_cmp(&section.value(b, metric)));
    let [least, greatest] = [rows.first()?, rows.last()?].map(|row| cell(section, metric, row));
    Some(format!("{least} to {greatest}"))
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
    fn compares_sqlx_with_the_plain_lock_under_each_load() {
        let mut section = Section::new("Sale", "", &[Metric::rate("rate")], &[]);
        for (load, plain) in [("", 8.0), (", 16 callers", 1.0)] {
            for (lock, rate) in
                [(Contender::Hot, 40.0), (Contender::Attribute, plain), (Contender::Sqlx, 4.0)]
            {
                section.record(&format!("{}{load}", lock.name()), 0, Ok(vec![rate]));
            }
        }
        let expected = [("Sale", Verdict::Better(2.0)), ("Sale, 16 callers", Verdict::Worse(4.0))];
        assert_eq!(
            compare_with_sqlx(&section).collect::<Vec<_>>(),
            expected.map(|(name, verdict)| (name.to_owned(), verdict))
        );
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
