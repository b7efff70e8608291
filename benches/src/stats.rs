//! Averages, quantiles and conversions.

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
}
