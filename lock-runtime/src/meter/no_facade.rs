//! The stand-in without the feature `metrics`, which records nothing.

#![expect(clippy::unused_self, reason = "the same interface as with the feature")]

use std::time::{Duration, Instant, SystemTime};

use contract::Key;

use super::{RunOutcome, Template};
use crate::error::LossCause;

#[derive(Debug)]
pub(super) struct Facade;

impl Facade {
    pub(super) fn new(_store: &str) -> Self {
        Self
    }

    pub(super) fn requested(&self, _: Template) {}
    pub(super) fn ended(&self, _: Template, _outcome: &'static str, _started: Instant) {}
    pub(super) fn hold_began(&self, _: Template) {}
    pub(super) fn hold_ended(&self, _: Template, _since: Instant) {}
    pub(super) fn lost(&self, _: Template, _: LossCause) {}
    pub(super) fn renewed(&self, _: Template, _margin: Option<Duration>) {}
    pub(super) fn passed_on(&self, _: Template) {}
    pub(super) fn abandoned(&self, _: Template) {}

    pub(super) fn job(&self, _: Template, _: &Key) -> JobMeter {
        JobMeter
    }

    pub(super) fn candidate(&self, _template: &'static str) -> Candidate {
        Candidate
    }
}

pub(crate) struct Candidate;

pub(crate) struct JobMeter;

impl JobMeter {
    pub(crate) fn count(&self, _: RunOutcome) {}
    pub(crate) fn set_last_success(&self, _due: SystemTime) {}
    pub(crate) fn set_overdue_at(&self, _: Option<SystemTime>) {}
}
