//! The results of a run, and the two files that keep them.
//!
//! `rounds.csv` has every measured value. `run.json` has the rest: the machine, and the titles, descriptions and
//! failures of the sections. Together they are enough to write the page again.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;
use std::{env, fs};

use anyhow::{Context as _, Result, bail, ensure};
use clap::ValueEnum as _;
use serde::{Deserialize, Serialize};

use crate::contenders::Contender;
use crate::rounds::Section;
use crate::scenarios::Part;
use crate::{machine, versions};

const COMMAND: &str = "cargo run --release --manifest-path benches/Cargo.toml";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Results {
    pub(crate) command: String,
    pub(crate) machine: String,
    /// Names and versions.
    pub(crate) servers: BTreeSet<String>,
    /// Names and versions.
    pub(crate) packages: Vec<String>,
    pub(crate) is_quick: bool,
    pub(crate) parts: Vec<Part>,
}

impl Results {
    /// Describes this run, before anything is measured.
    pub(crate) fn new(is_quick: bool) -> Self {
        let mut arguments: Vec<_> = env::args().skip(1).collect();
        // A folder of this machine is of no use to the reader of the page.
        if let Some(at) = arguments.iter().position(|argument| argument == "--out") {
            arguments.drain(at..at + 2);
        }
        let arguments = arguments.join(" ");
        let packages = Contender::value_variants().iter().map(|contender| contender.package());
        let mut packages: Vec<_> = packages.map(versions::package).collect();
        packages.dedup();
        Self {
            command: format!("{COMMAND} -- {arguments}").trim_end_matches(" -- ").to_owned(),
            machine: machine::description(),
            packages,
            is_quick,
            ..Self::default()
        }
    }

    pub(crate) fn sections(&self) -> impl Iterator<Item = &Section> {
        self.parts.iter().flat_map(|part| &part.sections)
    }

    pub(crate) fn save(&self, dir: &Path) -> Result<()> {
        fs::create_dir_all(dir)?;
        let mut csv = String::from("scenario,subject,metric,unit,round,value\n");
        for section in self.sections() {
            for row in &section.rows {
                for (index, metric) in section.metrics.iter().enumerate() {
                    let names = [&*section.id, &row.name, &metric.name, &metric.unit].join("\",\"");
                    for (round, sample) in &row.samples {
                        writeln!(csv, "\"{names}\",{round},{}", sample[index])?;
                    }
                }
            }
        }
        fs::write(dir.join("rounds.csv"), csv)?;
        Ok(fs::write(dir.join("run.json"), serde_json::to_string_pretty(self)? + "\n")?)
    }

    pub(crate) fn load(dir: &Path) -> Result<Self> {
        let read = |name| {
            let path = dir.join(name);
            fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
        };
        let mut results: Self = serde_json::from_str(&read("run.json")?)?;
        for line in read("rounds.csv")?.lines().skip(1) {
            results
                .add_value(line)
                .with_context(|| format!("invalid line in rounds.csv: {line}"))?;
        }
        for section in results.sections() {
            let mut samples = section.rows.iter().flat_map(|row| row.samples.values());
            let is_whole = samples.all(|sample| sample.len() == section.metrics.len());
            ensure!(is_whole, "rounds.csv lacks values of `{}`, or has too many", section.id);
        }
        Ok(results)
    }

    /// Adds a line of `rounds.csv`. The lines of a row come in the order of its metrics.
    fn add_value(&mut self, line: &str) -> Result<()> {
        let ["", id, ",", subject, ",", _, ",", _, numbers] =
            line.split('"').collect::<Vec<_>>()[..]
        else {
            bail!("expected four names in quotes");
        };
        let numbers = numbers.trim_start_matches(',').split_once(',');
        let (round, value) = numbers.context("expected a round and a value")?;
        let mut sections = self.parts.iter_mut().flat_map(|part| &mut part.sections);
        let section = sections.find(|section| section.id == id).context("unknown scenario")?;
        section.record(subject, round.parse()?, Ok(vec![value.parse()?]));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Ticks;
    use crate::rounds::Metric;
    use crate::scenarios::Scenario;
    use crate::setup::Setup;

    fn results(sample: [f64; 2]) -> Results {
        let metrics = [Metric::plain("last of 1,000", "ms"), Metric::rate("locks a second")];
        let mut section = Section::new("A title", "", &metrics, &[]);
        section.record("by hand, retry 1 ms", 3, Ok(sample.into()));
        let part = Part {
            scenario: Scenario::HotKey,
            setup: Setup::Unpinned,
            seconds: 1.0,
            ticks: Ticks::default(),
            sections: vec![section],
            error: None,
        };
        Results { parts: vec![part], ..Results::default() }
    }

    #[test]
    fn loads_what_was_saved() {
        let values = |results: &Results| -> Vec<_> {
            let rows = results.sections().flat_map(|section| &section.rows);
            rows.map(|row| format!("{}: {:?}", row.name, row.samples)).collect()
        };
        let dir = tempfile::tempdir().unwrap();
        results([0.25, f64::NAN]).save(dir.path()).unwrap();
        let loaded = Results::load(dir.path()).unwrap();
        assert_eq!(values(&loaded), ["by hand, retry 1 ms: {3: [0.25, NaN]}"]);
    }
}
