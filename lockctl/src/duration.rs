//! The durations of the command line.

use std::time::Duration;

/// The section of `--help`.
pub(crate) const UNITS: &str = "\
Durations:
  A number and a unit, as in 90s or 1h30m: ms, s, m (minutes), h, d (days), w (weeks), months or years.";

/// Parses a duration, but refuses the unit `M`, which `humantime` reads as months. With `--once 10M`, a job that should
/// run every ten minutes would be skipped for 304 days.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if text.contains('M') {
        let [minutes, months] = ["m", "months"].map(|unit| text.replace('M', unit));
        return Err(format!("`M` is ambiguous; write `{minutes}` for minutes, or `{months}`"));
    }
    Ok(duration)
}
