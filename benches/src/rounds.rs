//! Measures several subjects in turns, A B C A B C …, so that drift over time affects all of them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;

use anyhow::Result;
use futures_util::FutureExt as _;
use serde::{Deserialize, Serialize};

use crate::bench::Bench;
use crate::stats::{mean, median, quantile};

/// Number of failures after which a subject is no longer measured.
const MAX_FAILURES: usize = 2;

/// The results of one measurement, with the words that explain them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Section {
    /// Names the section in `rounds.csv` and in the summary, and is the name of its chart.
    pub(crate) id: String,
    pub(crate) title: String,
    /// What is measured, and how.
    pub(crate) description: String,
    /// Whether the published page shows the section as one column of a table that it shares with its like.
    pub(crate) is_column: bool,
    pub(crate) metrics: Vec<Metric>,
    /// Names of the rows with which the others are compared.
    pub(crate) baselines: Vec<String>,
    /// They are saved in `rounds.csv`.
    #[serde(skip)]
    pub(crate) rows: Vec<Row>,
    /// Contenders that are not measured, and why.
    pub(crate) excluded: Vec<(String, String)>,
    /// Failed subjects, with the round and the error.
    pub(crate) failures: Vec<(String, usize, String)>,
    /// Subjects with overlapping bodies, and how many.
    pub(crate) overlaps: BTreeMap<String, u64>,
}

/// One column of a section's table. Its name and unit are the head, so they have to make sense to a newcomer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Metric {
    pub(crate) name: Cow<'static, str>,
    pub(crate) unit: Cow<'static, str>,
    /// Whether the metric is also shown as a multiple of the baselines.
    pub(crate) ratio: bool,
    /// Whether the metric only helps to explain the others, so that the published page omits it.
    pub(crate) is_detail: bool,
    pub(crate) more_is_better: bool,
    pub(crate) statistic: Statistic,
}

/// How the rounds of a row become the value in its table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Statistic {
    Median,
    Mean,
    Greatest,
    /// Each round is a single trial. The value is their median, and the table adds the tail.
    Trials,
}

/// The samples of one subject in all rounds.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) name: String,
    /// Samples by round, without the failed rounds.
    pub(crate) samples: BTreeMap<usize, Sample>,
}

/// The values of one subject in one round, one per metric.
pub(crate) type Sample = Vec<f64>;

impl Section {
    pub(crate) fn new(
        title: impl Into<String>,
        description: impl Into<String>,
        metrics: &[Metric],
        baselines: &[&str],
    ) -> Self {
        Self {
            title: title.into(),
            description: description.into(),
            metrics: metrics.to_vec(),
            baselines: baselines.iter().map(|&name| name.to_owned()).collect(),
            ..Self::default()
        }
    }

    /// Measures all subjects once per round, except those that have failed [`MAX_FAILURES`] times.
    pub(crate) async fn measure<S: Copy>(
        mut self,
        bench: &Bench,
        subjects: &[(impl AsRef<str>, S)],
        mut measure: impl AsyncFnMut(S, f64) -> Result<Sample>,
    ) -> Result<Self> {
        for round in 1..=bench.rounds() {
            let ping = bench.ping().await?;
            for (name, subject) in subjects {
                let name = name.as_ref();
                let failures = self.failures.iter().filter(|(failed, ..)| failed == name);
                if failures.count() >= MAX_FAILURES {
                    continue;
                }
                self.record(name, round, attempt(measure(*subject, ping)).await);
                self.add_overlaps(name, bench.take_overlaps());
            }
        }
        Ok(self)
    }

    pub(crate) fn record(&mut self, name: &str, round: usize, result: Result<Sample, String>) {
        match result {
            Ok(sample) => self.samples_mut(name, round).extend(sample),
            Err(error) => self.failures.push((name.to_owned(), round, error)),
        }
    }

    fn samples_mut(&mut self, name: &str, round: usize) -> &mut Sample {
        let index = self.rows.iter().position(|row| row.name == name).unwrap_or_else(|| {
            self.rows.push(Row { name: name.to_owned(), samples: BTreeMap::new() });
            self.rows.len() - 1
        });
        self.rows[index].samples.entry(round).or_default()
    }

    pub(crate) fn add_overlaps(&mut self, name: &str, overlaps: u64) {
        if overlaps > 0 {
            *self.overlaps.entry(name.to_owned()).or_default() += overlaps;
        }
    }

    pub(crate) fn row(&self, name: &str) -> Option<&Row> {
        self.rows.iter().find(|row| row.name == name)
    }

    /// Returns the value that stands for all rounds of a row.
    pub(crate) fn value(&self, row: &Row, metric: usize) -> f64 {
        let values = row.column(metric);
        match self.metrics[metric].statistic {
            Statistic::Median | Statistic::Trials => median(&values),
            Statistic::Mean => mean(&values),
            Statistic::Greatest => quantile(&values, 1000),
        }
    }
}

impl Metric {
    /// A value of which less is better, shown as the median of the rounds.
    pub(crate) const fn plain(name: &'static str, unit: &'static str) -> Self {
        Self {
            name: Cow::Borrowed(name),
            unit: Cow::Borrowed(unit),
            ratio: false,
            is_detail: false,
            more_is_better: false,
            statistic: Statistic::Median,
        }
    }

    /// As [`plain`](Self::plain), and also shown as a multiple of the baselines.
    pub(crate) const fn ratio(name: &'static str, unit: &'static str) -> Self {
        let mut metric = Self::plain(name, unit);
        metric.ratio = true;
        metric
    }

    /// As [`ratio`](Self::ratio), for work per second, of which more is better.
    pub(crate) const fn rate(name: &'static str) -> Self {
        let mut metric = Self::ratio(name, "");
        metric.more_is_better = true;
        metric
    }

    /// A mean that the published page omits.
    pub(crate) const fn detail(name: &'static str, unit: &'static str) -> Self {
        let mut metric = Self::plain(name, unit).with(Statistic::Mean);
        metric.is_detail = true;
        metric
    }

    pub(crate) const fn with(mut self, statistic: Statistic) -> Self {
        self.statistic = statistic;
        self
    }

    /// Returns the name with the unit.
    pub(crate) fn label(&self) -> String {
        match &*self.unit {
            "" => self.name.to_string(),
            unit => format!("{} ({unit})", self.name),
        }
    }
}

impl Row {
    pub(crate) fn column(&self, metric: usize) -> Vec<f64> {
        self.samples.values().map(|sample| sample[metric]).collect()
    }

    /// Returns the ratios to `baseline` in the rounds in which both were measured.
    pub(crate) fn ratios(&self, baseline: &Self, metric: usize) -> Vec<f64> {
        let ratio = |(round, sample): (&usize, &Sample)| {
            Some(sample[metric] / baseline.samples.get(round)?[metric])
        };
        self.samples.iter().filter_map(ratio).collect()
    }
}

/// Runs a measurement, and returns its error or its panic as one line of text. The harness panics when a server or a
/// worker does not start, and that must not end a run of a quarter of an hour.
pub(crate) async fn attempt<T>(measurement: impl Future<Output = Result<T>>) -> Result<T, String> {
    let error = match AssertUnwindSafe(measurement).catch_unwind().await {
        Ok(Ok(result)) => return Ok(result),
        Ok(Err(error)) => format!("{error:#}"),
        Err(panic) => match panic.downcast::<String>() {
            Ok(message) => *message,
            Err(panic) => panic.downcast_ref::<&str>().copied().unwrap_or("a panic").to_owned(),
        },
    };
    eprintln!("failed: {error}");
    Err(error.lines().next().unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_becomes_an_error() {
        let server = "etcd";
        let result = attempt::<()>(async { panic!("{server} did not start\nits log") }).await;
        assert_eq!(result, Err("etcd did not start".to_owned()));
    }
}
