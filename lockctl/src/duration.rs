//! The durations of the command line.

use std::time::Duration;

use humantime::DurationError;

use crate::log::report;

/// The section of `--help`.
pub(crate) const UNITS: &str = "\
Durations:
  A number and a unit, as in 90s or 1h30m: ms, s, m (minutes), h, d (days), w (weeks), months or years.
  A capital M means months.";

/// Parses a duration, and warns about the unit `M`. With `--once 10M`, a job that should run every ten minutes would be
/// skipped for ten months. It cannot be an error, because some scripts do mean months.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    let duration = humantime::parse_duration(text)?;
    if text.contains('M') {
        let days = duration.as_secs() / 86_400;
        let [minutes, months] = ["m", "months"].map(|unit| text.replace('M', unit));
        report(&format!(
            "warning: `{text}` is {days} days; write `{minutes}` for minutes, or `{months}` to avoid this warning"
        ));
    }
    Ok(duration)
}
