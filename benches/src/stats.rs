//! Averages, quantiles, random times, and the format of numbers.

use std::time::Duration;

/// Converts a count to a float; all counts here are far below `u32::MAX`.
pub(crate) fn float(count: impl TryInto<u32>) -> f64 {
    count.try_into().map_or(f64::INFINITY, f64::from)
}

/// Returns the arithmetic mean, or NaN without values.
pub(crate) fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / float(values.len())
}

/// Returns the median, or NaN without values.
pub(crate) fn median(values: &[f64]) -> f64 {
    quantile(values, 500)
}

/// Returns the value that `permille` of all values do not exceed, or NaN without values. It is interpolated, or
/// the median of two rounds would be the greater one.
pub(crate) fn quantile(values: &[f64], permille: usize) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let place = values.len().saturating_sub(1) * permille;
    match values[place / 1000..] {
        [] => f64::NAN,
        [low, high, ..] if !place.is_multiple_of(1000) && low < high => {
            low + (high - low) * float(place % 1000) / 1000.0
        }
        [value, ..] => value,
    }
}

/// Returns the smallest count in percent of the mean: 100 if all had an even share, and 0 if one had nothing.
pub(crate) fn smallest_share(counts: impl IntoIterator<Item = impl TryInto<u32>>) -> f64 {
    let counts: Vec<f64> = counts.into_iter().map(float).collect();
    100.0 * quantile(&counts, 0) / mean(&counts)
}

/// Returns a random time between zero and `limit`.
pub(crate) fn random_up_to(limit: Duration) -> Result<Duration, getrandom::Error> {
    Ok(limit.mul_f64(f64::from(getrandom::u32()?) / f64::from(u32::MAX)))
}

/// Formats a value with three significant digits, which is more than two runs agree on.
pub(crate) fn number(value: f64) -> String {
    match value.abs() {
        size if !size.is_finite() => "–".to_owned(),
        0.0 => "0".to_owned(),
        ..1.0 => format!("{value:.3}"),
        ..10.0 => format!("{value:.2}"),
        ..100.0 => format!("{value:.1}"),
        size => {
            let step = 10_f64.powf(size.log10().floor() - 2.0);
            let mut digits = format!("{:.0}", (size / step).round() * step);
            for at in (1..digits.len()).rev().skip(2).step_by(3) {
                digits.insert(at, ',');
            }
            if value < 0.0 { format!("-{digits}") } else { digits }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_quantiles_at_and_between_the_values() {
        let values: Vec<f64> = (0..=100).rev().map(f64::from).collect();
        assert!((median(&values) - 50.0).abs() < f64::EPSILON);
        assert!((quantile(&values, 990) - 99.0).abs() < f64::EPSILON);
        assert!((quantile(&[7.0], 990) - 7.0).abs() < f64::EPSILON);
        assert!((median(&[1.0, 2.0]) - 1.5).abs() < f64::EPSILON);
        assert!(median(&[]).is_nan());
    }

    #[test]
    fn formats_three_significant_digits() {
        let numbers = [0.0, 0.0625, 1.234, 12.34, 123.4, -1234.0, 999_999.0, f64::INFINITY];
        let texts = ["0", "0.062", "1.23", "12.3", "123", "-1,230", "1,000,000", "–"];
        assert_eq!(numbers.map(number), texts);
    }
}
