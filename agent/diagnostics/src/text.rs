//! Formatting helpers for user-facing messages.

use std::fmt::Display;
use std::time::Duration;

/// Formats a duration in its largest unit, rounded down: `40 s`, `12 min`, `3 h`, `5 days`.
pub(crate) fn rounded_duration(time: Duration) -> String {
    let seconds = time.as_secs();
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3_600 => format!("{} min", seconds / 60),
        3_600..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Formats the first three names and summarizes the rest: `a, b, c and 2 more`.
pub(crate) fn listed(names: impl IntoIterator<Item = impl Display>) -> String {
    let mut names = names.into_iter().map(|name| name.to_string());
    let first = names.by_ref().take(3).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// Formats a byte size in its largest unit: `12 KiB`, `1.5 GiB`.
pub(crate) fn rounded_size(bytes: f64) -> String {
    match bytes / f64::from(1 << 20) {
        mib if mib < 1.0 => format!("{:.0} KiB", mib * 1_024.0),
        mib if mib < 1_024.0 => format!("{mib:.0} MiB"),
        mib => format!("{:.1} GiB", mib / 1_024.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_counts_sizes_and_lists() {
        assert_eq!(
            [4e3, 3e7, 2e9].map(rounded_size),
            ["4 KiB", "29 MiB", "1.9 GiB"]
        );
        assert_eq!(listed(1..=5), "1, 2, 3 and 2 more");
    }

    #[test]
    fn durations_are_rounded_down_to_largest_unit() {
        for (seconds, text) in [
            (0, "0 s"),
            (59, "59 s"),
            (60, "1 min"),
            (3_599, "59 min"),
            (3_600, "1 h"),
            (172_799, "47 h"),
            (200_000, "2 days"),
        ] {
            assert_eq!(rounded_duration(Duration::from_secs(seconds)), text);
        }
    }
}
