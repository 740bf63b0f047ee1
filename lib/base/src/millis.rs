//! Conversion of durations for records and messages, which store milliseconds as `u64`.

use std::time::Duration;

/// Returns the whole milliseconds of `duration`, or `u64::MAX` if the number does not fit.
#[inline]
#[must_use]
pub fn saturating_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversion_truncates_fractions_and_saturates() {
        assert_eq!(saturating_millis(Duration::from_micros(1_999)), 1);
        assert_eq!(saturating_millis(Duration::MAX), u64::MAX);
    }
}
