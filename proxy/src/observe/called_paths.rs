//! What callers request of a service: methods, and the beginnings of paths.
//!
//! Owns: how a path is shortened, and the number of different ones. Never: keeps a query string or an id.

/// Maximum number of rows.
const ROWS_MAX: usize = 32;
/// Longer segments of a path are taken for ids.
const SEGMENT_BYTES_MAX: usize = 40;
/// Stands for an id in a path.
const ANY_ID: &str = "*";

/// Number of requests by method and prefix. A prefix is the first two segments of the path, with `*` for an id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CalledPaths {
    rows: Vec<PathCount>,
    /// Whether there were more than 32 different ones. The others are not counted.
    pub is_overflown: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct PathCount {
    method: Box<str>,
    prefix: Box<str>,
    requests: u64,
}

impl CalledPaths {
    /// Method, prefix and number of requests of each row.
    pub fn rows(&self) -> impl Iterator<Item = (&str, &str, u64)> {
        let rows = self.rows.iter();
        rows.map(|row| (&*row.method, &*row.prefix, row.requests))
    }

    /// Counts a request. `path` has no query string. Allocates only for a new row.
    pub fn count(&mut self, method: &str, path: &str) {
        let segments = prefix_of(path);
        let is_same =
            |row: &&mut PathCount| *row.method == *method && is_made_of(&row.prefix, segments);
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

/// The first two segments of a path; empty if there are fewer.
fn prefix_of(path: &str) -> [&str; 2] {
    let segments = path.split('/').filter(|segment| !segment.is_empty());
    let mut segments = segments.map(|segment| if is_id(segment) { ANY_ID } else { segment });
    [(); 2].map(|()| segments.next().unwrap_or_default())
}

/// Whether `prefix` consists of these segments.
fn is_made_of(prefix: &str, [first, second]: [&str; 2]) -> bool {
    let rest = prefix
        .strip_prefix('/')
        .and_then(|rest| rest.strip_prefix(first));
    match second {
        "" => rest == Some(""),
        second => rest.and_then(|rest| rest.strip_prefix('/')) == Some(second),
    }
}

/// Whether a segment looks like an id: a number, a UUID, or a long text.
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
    fn a_path_is_counted_by_its_beginning_without_ids() {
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
            // The second request finds the row of the first one.
            paths.count("GET", path);
            paths.count("GET", path);
            let rows: Vec<_> = paths.rows().collect();
            assert_eq!(rows, [("GET", prefix, 2)], "{path}");
        }
    }

    #[test]
    fn methods_and_similar_prefixes_are_different_rows() {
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
    fn a_caller_cannot_make_rows_without_end() {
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
