//! Measures several subjects in turns, A B C A B C …, so that drift over time affects all of them.

use std::collections::BTreeMap;

use anyhow::Result;

use crate::bench::Bench;
use crate::stats::{mean, median};

/// Number of failures after which a subject is no longer measured.
const MAX_FAILURES: usize = 2;

/// One column of a scenario's table.
#[derive(Debug)]
pub(crate) struct Metric {
    pub(crate) name: &'static str,
    pub(crate) unit: &'static str,
    /// Whether the metric is also shown as a multiple of the baselines.
    pub(crate) ratio: bool,
    /// Whether the metric only helps to explain the others, and a brief report may omit it.
    pub(crate) is_detail: bool,
    /// The value of a row: the median or the mean of its rounds.
    pub(crate) average: fn(&[f64]) -> f64,
}

impl Metric {
    pub(crate) const fn plain(name: &'static str, unit: &'static str) -> Self {
        Self { name, unit, ratio: false, is_detail: false, average: median }
    }

    pub(crate) const fn ratio(name: &'static str, unit: &'static str) -> Self {
        Self { name, unit, ratio: true, is_detail: false, average: median }
    }

    pub(crate) const fn detail(name: &'static str, unit: &'static str) -> Self {
        Self { is_detail: true, ..Self::mean(name, unit) }
    }

    pub(crate) const fn mean(name: &'static str, unit: &'static str) -> Self {
        Self { name, unit, ratio: false, is_detail: false, average: mean }
    }
}

/// The values of one subject in one round, one per metric.
pub(crate) type Sample = Vec<f64>;

/// The samples of one subject in all rounds.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) name: &'static str,
    /// Samples by round, without the failed rounds.
    pub(crate) samples: BTreeMap<usize, Sample>,
}

/// The results of one scenario.
#[derive(Debug)]
pub(crate) struct Section {
    /// The arguments that repeat the measurement.
    pub(crate) arguments: String,
    /// The heading above this section and related ones.
    pub(crate) chapter: &'static str,
    pub(crate) title: String,
    /// What is measured, and how.
    pub(crate) description: String,
    pub(crate) metrics: &'static [Metric],
    /// Names of the rows with which the others are compared.
    pub(crate) baselines: &'static [&'static str],
    pub(crate) rows: Vec<Row>,
    /// Contenders that are not measured, and why.
    pub(crate) excluded: Vec<(&'static str, String)>,
    /// Failed subjects, with the round and the error.
    pub(crate) failures: Vec<(&'static str, usize, String)>,
    /// Subjects with overlapping bodies, and how many.
    pub(crate) overlaps: Vec<(&'static str, u64)>,
    /// The median `PING` of each round, in microseconds.
    pub(crate) pings: Vec<f64>,
}

impl Row {
    pub(crate) fn column(&self, metric: usize) -> Vec<f64> {
        self.samples.values().map(|sample| sample[metric]).collect()
    }
}

impl Section {
    pub(crate) fn new(
        title: impl Into<String>,
        description: impl Into<String>,
        metrics: &'static [Metric],
        baselines: &'static [&'static str],
    ) -> Self {
        let (title, description) = (title.into(), description.into());
        let (rows, excluded, failures, overlaps, pings) = Default::default();
        Self {
            arguments: String::new(),
            chapter: "",
            title,
            description,
            metrics,
            baselines,
            rows,
            excluded,
            failures,
            overlaps,
            pings,
        }
    }

    /// Measures all subjects once per round, except those that have failed [`MAX_FAILURES`] times.
    pub(crate) async fn measure<S: Copy>(
        mut self,
        bench: &Bench,
        subjects: &[(&'static str, S)],
        mut measure: impl AsyncFnMut(S, f64) -> Result<Sample>,
    ) -> Result<Self> {
        for round in 1..=bench.rounds() {
            let ping = bench.ping().await?;
            self.pings.push(ping);
            for &(name, subject) in subjects {
                let failures = self.failures.iter().filter(|&&(failed, ..)| failed == name);
                if failures.count() >= MAX_FAILURES {
                    continue;
                }
                let result = measure(subject, ping).await.map_err(|error| format!("{error:#}"));
                self.record(name, round, result);
                self.add_overlaps(name, bench.take_overlaps());
            }
        }
        Ok(self)
    }

    /// Returns the ratios of `row` to `baseline` in the rounds in which both were measured.
    pub(crate) fn ratios(&self, row: &Row, baseline: &str, metric: usize) -> Vec<f64> {
        let Some(baseline) = self.rows.iter().find(|row| row.name == baseline) else {
            return Vec::new();
        };
        let ratio = |(round, sample): (&usize, &Sample)| {
            Some(sample[metric] / baseline.samples.get(round)?[metric])
        };
        row.samples.iter().filter_map(ratio).collect()
    }

    /// Returns the anchor of the title, which is also the name of the plot.
    pub(crate) fn id(&self) -> String {
        self.title.to_lowercase().replace([':', ','], "").replace(' ', "-")
    }

    pub(crate) fn has_overlaps(&self) -> bool {
        !self.overlaps.is_empty()
    }

    pub(crate) fn record(
        &mut self,
        name: &'static str,
        round: usize,
        result: Result<Sample, String>,
    ) {
        let sample = match result {
            Ok(sample) => sample,
            Err(error) => return self.failures.push((name, round, error)),
        };
        let index = self.rows.iter().position(|row| row.name == name).unwrap_or_else(|| {
            self.rows.push(Row { name, samples: BTreeMap::new() });
            self.rows.len() - 1
        });
        self.rows[index].samples.insert(round, sample);
    }

    fn add_overlaps(&mut self, name: &'static str, overlaps: u64) {
        match self.overlaps.iter_mut().find(|(seen, _)| *seen == name) {
            _ if overlaps == 0 => {}
            Some((_, total)) => *total += overlaps,
            None => self.overlaps.push((name, overlaps)),
        }
    }
}
