//! Counts the requests to a service by method and path prefix.
//!
//! The number of distinct prefixes is bounded. Query strings and IDs in paths are never stored.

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
    requests: u64,
}

impl CalledPaths {
    /// Returns an iterator over `(method, prefix, request count)` rows.
    pub fn rows(&self) -> impl Iterator<Item = (&str, &str, u64)> {
        let rows = self.rows.iter();
        rows.map(|row| (&*row.method, &*row.prefix, row.requests))
    }

    /// Counts a request. `path` must not include the query string. Allocates only when a new row is added.
    pub fn count(&mut self, method: &str, path: &str) {
        let segments = prefix_of(path);
        let is_same = |row: &&mut PathCount| {
            *row.method == *method && matches_segments(&row.prefix, segments)
        };
        match self.rows.iter_mut().find(is_same) {
            Some(row) => row.requests += 1,
            None => {
                let [first, second] = segments;
                let between = if second.is_empty() { "" } else { "/" };
                self.insert(method, &["/", first, between, second].concat(), 1);
            }
        }
    }

    /// Adds the counts of another shard or process.
    pub(crate) fn add(&mut self, other: &Self) {
        self.is_overflown |= other.is_overflown;
        for (method, prefix, requests) in other.rows() {
            self.add_row(method, prefix, requests);
        }
    }

    pub(crate) fn add_row(&mut self, method: &str, prefix: &str, requests: u64) {
        let mut rows = self.rows.iter_mut();
        match rows.find(|row| *row.method == *method && *row.prefix == *prefix) {
            Some(row) => row.requests += requests,
            None => self.insert(method, prefix, requests),
        }
    }

    fn insert(&mut self, method: &str, prefix: &str, requests: u64) {
        if self.rows.len() >= ROWS_MAX {
            self.is_overflown = true;
            return;
        }
        self.rows.push(PathCount {
            method: method.into(),
            prefix: prefix.into(),
            requests,
        });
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
            paths.count("GET", path);
            paths.count("GET", path);
            let rows: Vec<_> = paths.rows().collect();
            assert_eq!(rows, [("GET", prefix, 2)], "{path}");
        }
    }

    #[test]
    fn distinct_methods_and_prefixes_are_counted_separately() {
        let mut paths = CalledPaths::default();
        for path in ["/a", "/ab", "/a/b", "/a/bc", "/a"] {
            paths.count("GET", path);
        }
        paths.count("PUT", "/a");
        let mut other = CalledPaths::default();
        other.count("PUT", "/a/1");
        other.count("PUT", "/a");
        paths.add(&other);
        let rows: Vec<_> = paths.rows().collect();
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
            paths.count("GET", &format!("/page-{number}"));
        }
        assert!(!paths.is_overflown);
        paths.count("GET", "/one-more");
        paths.count("GET", "/page-0");
        assert_eq!((paths.rows().count(), paths.is_overflown), (ROWS_MAX, true));
        assert_eq!(paths.rows().next(), Some(("GET", "/page-0", 2)));
        let mut sum = CalledPaths::default();
        sum.add(&paths);
        assert_eq!(sum, paths);
    }
}
