//! Counts the requests to a service by method and path prefix.
//!
//! The number of distinct prefixes is bounded. Query strings and IDs in paths are never stored.

use std::time::Duration;

use weft_proto::duration_histogram::{REQUEST_BOUNDS_MICROS, bucket_counts};
use weft_proto::traffic::is_redirect;
use weft_proto::v1;

/// Maximum number of distinct method and prefix combinations.
const ROWS_MAX: usize = 32;
/// Path segments longer than this are treated as IDs.
const SEGMENT_BYTES_MAX: usize = 40;
/// Placeholder that replaces an ID in a path.
const ANY_ID: &str = "*";

/// Request counts by method and path prefix. The prefix consists of the first two path segments, with IDs replaced by
/// `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CalledPaths {
    rows: Vec<PathCount>,
    /// True if more than 32 distinct method and prefix combinations were seen. The excess combinations are not counted.
    pub is_overflown: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct PathCount {
    method: Box<str>,
    prefix: Box<str>,
    counts: PathMetrics,
}

/// The requests for one method and path prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PathMetrics {
    pub requests: u64,
    failures: u64,
    client_errors: u64,
    redirects: u64,
    durations: [u64; REQUEST_BOUNDS_MICROS.len() + 1],
}

impl CalledPaths {
    /// Returns an iterator over `(method, prefix, metrics)` rows.
    pub fn rows(&self) -> impl Iterator<Item = (&str, &str, &PathMetrics)> {
        let rows = self.rows.iter();
        rows.map(|row| (&*row.method, &*row.prefix, &row.counts))
    }

    /// Counts a request. `path` must not include the query string, and `status` is 0 if there was no response.
    /// Allocates only when a new row is added.
    pub fn count(&mut self, method: &str, path: &str, status: u16, took: Duration) {
        let segments = prefix_of(path);
        let is_same = |row: &&mut PathCount| {
            *row.method == *method && matches_segments(&row.prefix, segments)
        };
        if let Some(row) = self.rows.iter_mut().find(is_same) {
            return row.counts.count(status, took);
        }
        let [first, second] = segments;
        let between = if second.is_empty() { "" } else { "/" };
        let mut counts = PathMetrics::default();
        counts.count(status, took);
        self.insert(method, &["/", first, between, second].concat(), counts);
    }

    /// Adds the counts of another shard or process.
    pub(crate) fn add(&mut self, other: &Self) {
        self.is_overflown |= other.is_overflown;
        for (method, prefix, counts) in other.rows() {
            self.add_row(method, prefix, counts);
        }
    }

    pub(crate) fn add_row(&mut self, method: &str, prefix: &str, counts: &PathMetrics) {
        let mut rows = self.rows.iter_mut();
        match rows.find(|row| *row.method == *method && *row.prefix == *prefix) {
            Some(row) => row.counts = row.counts.combine(counts, u64::saturating_add),
            None => self.insert(method, prefix, *counts),
        }
    }

    /// Returns the rows that have increased since `before`, with their increases.
    pub(crate) fn since(&self, before: &Self) -> Self {
        let rows = self.rows.iter().filter_map(|row| {
            let mut earlier = before.rows.iter();
            let counts =
                match earlier.find(|one| one.method == row.method && one.prefix == row.prefix) {
                    Some(earlier) => row.counts.combine(&earlier.counts, u64::saturating_sub),
                    // The sum over several shards can omit a row at the limit, and include it later with all its requests.
                    None if before.is_overflown => return None,
                    None => row.counts,
                };
            (counts.requests > 0).then(|| PathCount {
                counts,
                ..row.clone()
            })
        });
        Self {
            rows: rows.collect(),
            is_overflown: self.is_overflown && before.rows.is_empty(),
        }
    }

    fn insert(&mut self, method: &str, prefix: &str, counts: PathMetrics) {
        if self.rows.len() >= ROWS_MAX {
            self.is_overflown = true;
            return;
        }
        self.rows.push(PathCount {
            method: method.into(),
            prefix: prefix.into(),
            counts,
        });
    }
}

impl PathMetrics {
    fn count(&mut self, status: u16, took: Duration) {
        self.requests += 1;
        self.failures += u64::from(!(1..500).contains(&status));
        self.client_errors += u64::from(status / 100 == 4);
        self.redirects += u64::from(is_redirect(status.into()));
        let micros = took.as_micros();
        self.durations
            [REQUEST_BOUNDS_MICROS.partition_point(|bound| u128::from(*bound) < micros)] += 1;
    }

    fn combine(&self, other: &Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            requests: with(self.requests, other.requests),
            failures: with(self.failures, other.failures),
            client_errors: with(self.client_errors, other.client_errors),
            redirects: with(self.redirects, other.redirects),
            durations: std::array::from_fn(|at| with(self.durations[at], other.durations[at])),
        }
    }
}

impl From<&PathMetrics> for v1::RouteCounts {
    fn from(metrics: &PathMetrics) -> Self {
        // Most routes are fast, so omitting the empty buckets at the end makes the stored history smaller.
        let used = metrics
            .durations
            .iter()
            .rposition(|count| *count > 0)
            .map_or(0, |at| at + 1);
        Self {
            requests: metrics.requests,
            failures: metrics.failures,
            client_errors: metrics.client_errors,
            redirects: metrics.redirects,
            durations: metrics.durations[..used].to_vec(),
        }
    }
}

impl From<&v1::RouteCounts> for PathMetrics {
    fn from(counts: &v1::RouteCounts) -> Self {
        Self {
            requests: counts.requests,
            failures: counts.failures,
            client_errors: counts.client_errors,
            redirects: counts.redirects,
            durations: bucket_counts(&counts.durations),
        }
    }
}

/// Returns the first two segments of `path`, with IDs replaced by `*`. Missing segments are empty.
fn prefix_of(path: &str) -> [&str; 2] {
    let segments = path.split('/').filter(|segment| !segment.is_empty());
    let mut segments = segments.map(|segment| if is_id(segment) { ANY_ID } else { segment });
    [(); 2].map(|()| segments.next().unwrap_or_default())
}

/// Returns `true` if `prefix` consists of exactly the given segments.
fn matches_segments(prefix: &str, [first, second]: [&str; 2]) -> bool {
    let rest = prefix
        .strip_prefix('/')
        .and_then(|rest| rest.strip_prefix(first));
    match second {
        "" => rest == Some(""),
        second => rest.and_then(|rest| rest.strip_prefix('/')) == Some(second),
    }
}

/// Returns `true` if a path segment looks like an ID: a number, a UUID, or a very long string.
fn is_id(segment: &str) -> bool {
    let is_uuid = || {
        let mut bytes = segment.bytes().enumerate();
        segment.len() == 36
            && bytes.all(|(at, byte)| match at {
                8 | 13 | 18 | 23 => byte == b'-',
                _ => byte.is_ascii_hexdigit(),
            })
    };
    segment.len() > SEGMENT_BYTES_MAX
        || segment.bytes().all(|byte| byte.is_ascii_digit())
        || is_uuid()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests(paths: &CalledPaths) -> Vec<(&str, &str, u64)> {
        let rows = paths.rows();
        rows.map(|(method, prefix, counts)| (method, prefix, counts.requests))
            .collect()
    }

    #[test]
    fn increase_contains_only_changed_rows_with_their_outcomes() {
        let mut paths = CalledPaths::default();
        paths.count("GET", "/a", 200, Duration::ZERO);
        paths.count("GET", "/b", 200, Duration::ZERO);
        let before = paths.clone();
        for status in [0, 302, 304, 404, 503] {
            paths.count("GET", "/b", status, Duration::from_millis(2));
        }
        let increase = paths.since(&before);
        let rows: Vec<_> = increase
            .rows()
            .map(|(_, prefix, counts)| (prefix, counts.into()))
            .collect();
        let expected = v1::RouteCounts {
            requests: 5,
            failures: 2,
            client_errors: 1,
            redirects: 1,
            durations: vec![0, 0, 5],
        };
        assert_eq!(rows, [("/b", expected)]);
    }

    #[test]
    fn path_is_counted_by_prefix_with_ids_masked() {
        let long = format!("/{}/x", "a".repeat(SEGMENT_BYTES_MAX + 1));
        let uuid = "/users/00f067aa-0ba9-02b7-4bf9-2f3577b34da6";
        for (path, prefix) in [
            ("/", "/"),
            ("/api", "/api"),
            ("/api/", "/api"),
            ("/api/orders", "/api/orders"),
            ("/api/orders/7/items", "/api/orders"),
            ("//api//orders", "/api/orders"),
            ("/orders/4711", "/orders/*"),
            ("/4711/items", "/*/items"),
            ("/v1/7a", "/v1/7a"),
            (uuid, "/users/*"),
            (&uuid[..uuid.len() - 1], &uuid[..uuid.len() - 1]),
            (long.as_str(), "/*/x"),
        ] {
            let mut paths = CalledPaths::default();
            // Count the path twice to check that the second request reuses the existing row.
            paths.count("GET", path, 200, Duration::ZERO);
            paths.count("GET", path, 200, Duration::ZERO);
            let rows = requests(&paths);
            assert_eq!(rows, [("GET", prefix, 2)], "{path}");
        }
    }

    #[test]
    fn distinct_methods_and_prefixes_are_counted_separately() {
        let mut paths = CalledPaths::default();
        for path in ["/a", "/ab", "/a/b", "/a/bc", "/a"] {
            paths.count("GET", path, 200, Duration::ZERO);
        }
        paths.count("PUT", "/a", 200, Duration::ZERO);
        let mut other = CalledPaths::default();
        other.count("PUT", "/a/1", 200, Duration::ZERO);
        other.count("PUT", "/a", 200, Duration::ZERO);
        paths.add(&other);
        let rows = requests(&paths);
        let expected = [
            ("GET", "/a", 2),
            ("GET", "/ab", 1),
            ("GET", "/a/b", 1),
            ("GET", "/a/bc", 1),
            ("PUT", "/a", 2),
            ("PUT", "/a/*", 1),
        ];
        assert_eq!(rows, expected);
    }

    #[test]
    fn number_of_path_rows_is_bounded() {
        let mut paths = CalledPaths::default();
        for number in 0..ROWS_MAX {
            paths.count("GET", &format!("/page-{number}"), 200, Duration::ZERO);
        }
        assert!(!paths.is_overflown);
        paths.count("GET", "/one-more", 200, Duration::ZERO);
        paths.count("GET", "/page-0", 200, Duration::ZERO);
        assert_eq!((paths.rows().count(), paths.is_overflown), (ROWS_MAX, true));
        assert_eq!(requests(&paths)[0], ("GET", "/page-0", 2));
        let mut sum = CalledPaths::default();
        sum.add(&paths);
        assert_eq!(sum, paths);
    }
}
