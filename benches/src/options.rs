//! What a run measures.

use std::path::PathBuf;

use crate::contenders::Contender;
use crate::setup::Setup;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Whether no `--scenario` was given.
    #[arg(skip)]
    pub(crate) has_all_scenarios: bool,
    /// Contenders to measure in addition to `raw`, the lock by hand; all by default
    #[arg(long, value_delimiter = ',')]
    pub(crate) contender: Vec<Contender>,
    /// Runtimes and cores; each scenario has its defaults
    #[arg(long, value_delimiter = ',')]
    pub(crate) setup: Vec<Setup>,
    /// Number of rounds, in which contenders take turns; each scenario has its default
    #[arg(long)]
    pub(crate) rounds: Option<usize>,
    /// Folder for values, tables and charts; without it, a complete run replaces the published figures
    #[arg(long)]
    pub(crate) out: Option<PathBuf>,
    /// Only try everything out; the numbers mean little
    #[arg(long)]
    pub(crate) quick: bool,
}

impl Options {
    /// Whether the run measures everything, at full size.
    pub(crate) fn is_complete(&self) -> bool {
        let has_defaults =
            self.contender.is_empty() && self.setup.is_empty() && self.rounds.is_none();
        self.has_all_scenarios && has_defaults && !self.quick
    }
}
