//! Reports requests that were allowed only by the default policy and would be denied under `default_policy = "deny"`.
//!
//! Requests are counted by token, source address, permission and resource name, up to fixed limits. Tokens are
//! identified by accessor id, so the report contains no secrets.

use std::borrow::Cow;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;

use parking_lot::Mutex;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

/// Maximum number of resource names in the report. Requests beyond this limit are aggregated.
const REPORT_NAMES_MAX: usize = 8_192;
/// Maximum number of names per token, source and permission, so that one client with many keys does not fill the report.
const NAMES_PER_CALLER_MAX: usize = 20;
/// Maximum length of a resource name. Longer names are truncated.
const NAME_BYTES_MAX: usize = 256;
/// Wildcard used as the name, resource and access level of aggregated entries.
const AGGREGATE_WILDCARD: &str = "*";

/// A report entry that counts similar requests that `default_policy = "deny"` would deny.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DefaultAllowed {
    /// Accessor id of the token. Empty for the overflow entry, which aggregates all requests beyond the report's size
    /// limit.
    pub accessor_id: String,
    pub description: String,
    /// Address of the client; `None` if it is unknown.
    pub source: Option<IpAddr>,
    /// Resource type as written in ACL rules, for example `service`.
    pub resource: &'static str,
    /// Access level: `read`, `list` or `write`.
    pub access: &'static str,
    /// Name of the resource, or `*` for an entry that aggregates a client's requests beyond the name limit.
    pub name: String,
    pub count: u64,
    /// Time of the last request, in Unix milliseconds.
    pub last_millis: u64,
}

/// A client and the permission that it lacks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct CallerPermission {
    accessor_id: String,
    source: Option<IpAddr>,
    resource: &'static str,
    access: &'static str,
}

#[derive(Clone, Copy, Default)]
struct RequestCount {
    count: u64,
    last_millis: u64,
}

impl RequestCount {
    fn add(&mut self, now: UnixMillis) {
        self.count += 1;
        self.last_millis = self.last_millis.max(now.get());
    }
}

struct CallerRequests {
    description: String,
    names: HashMap<String, RequestCount>,
}

#[derive(Default)]
struct ReportTable {
    callers: HashMap<CallerPermission, CallerRequests>,
    /// Total number of resource names across all callers.
    names: usize,
    beyond_limit: RequestCount,
}

/// A request that was allowed only by the default policy.
pub(crate) struct DefaultAllowedRequest<'a> {
    pub(crate) token: &'a v1::AclResolvedToken,
    pub(crate) source: Option<IpAddr>,
    pub(crate) resource: &'static str,
    pub(crate) access: &'static str,
    pub(crate) name: &'a [u8],
}

/// Counts requests that were allowed only by the default policy.
#[derive(Default)]
pub(crate) struct DefaultPolicyReport {
    table: Mutex<ReportTable>,
}

impl DefaultPolicyReport {
    pub(crate) fn note(&self, request: &DefaultAllowedRequest<'_>, now: UnixMillis) {
        self.table.lock().count(request).add(now);
    }

    /// Returns all entries, most frequent first.
    pub(crate) fn entries(&self) -> Vec<DefaultAllowed> {
        let table = self.table.lock();
        let by_caller = table.callers.iter().flat_map(|(caller, requests)| {
            let names = requests.names.iter();
            names.map(move |(name, count)| entry(caller, &requests.description, name, *count))
        });
        let mut entries: Vec<DefaultAllowed> = by_caller.collect();
        if table.beyond_limit.count > 0 {
            let several = CallerPermission {
                accessor_id: String::new(),
                source: None,
                resource: AGGREGATE_WILDCARD,
                access: AGGREGATE_WILDCARD,
            };
            let description = "requests beyond the limit of this report";
            entries.push(entry(
                &several,
                description,
                AGGREGATE_WILDCARD,
                table.beyond_limit,
            ));
        }
        drop(table);
        entries.sort_by(|a, b| {
            let first = (
                b.count,
                &a.accessor_id,
                a.resource,
                a.access,
                a.source,
                &a.name,
            );
            let second = (
                a.count,
                &b.accessor_id,
                b.resource,
                b.access,
                b.source,
                &b.name,
            );
            first.cmp(&second)
        });
        entries
    }
}

impl ReportTable {
    /// Returns the counter for `request`, creating it if necessary.
    fn count(&mut self, request: &DefaultAllowedRequest<'_>) -> &mut RequestCount {
        let has_room = self.names < REPORT_NAMES_MAX;
        let caller = CallerPermission {
            accessor_id: request.token.accessor_id.clone(),
            source: request.source,
            resource: request.resource,
            access: request.access,
        };
        let requests = match self.callers.entry(caller) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(free) if has_room => free.insert(CallerRequests {
                description: request.token.description.clone(),
                names: HashMap::new(),
            }),
            Entry::Vacant(_) => return &mut self.beyond_limit,
        };
        let length = request.name.len().min(NAME_BYTES_MAX);
        let mut name = String::from_utf8_lossy(&request.name[..length]);
        if !requests.names.contains_key(&*name) {
            if has_room && requests.names.len() < NAMES_PER_CALLER_MAX {
                self.names += 1;
            } else {
                name = Cow::Borrowed(AGGREGATE_WILDCARD);
            }
        }
        requests.names.entry(name.into_owned()).or_default()
    }
}

fn entry(
    caller: &CallerPermission,
    description: &str,
    name: &str,
    requests: RequestCount,
) -> DefaultAllowed {
    DefaultAllowed {
        accessor_id: caller.accessor_id.clone(),
        description: description.to_owned(),
        source: caller.source,
        resource: caller.resource,
        access: caller.access,
        name: name.to_owned(),
        count: requests.count,
        last_millis: requests.last_millis,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(report: &DefaultPolicyReport, accessor: &str, name: &str, at: u64) {
        let token = v1::AclResolvedToken {
            accessor_id: accessor.to_owned(),
            description: "ci".to_owned(),
            ..Default::default()
        };
        let request = DefaultAllowedRequest {
            token: &token,
            source: Some([10, 0, 0, 7].into()),
            resource: "key",
            access: "write",
            name: name.as_bytes(),
        };
        report.note(&request, UnixMillis(at));
    }

    #[test]
    fn requests_are_counted_by_token_and_name() {
        let report = DefaultPolicyReport::default();
        note(&report, "a1", "app/color", 5);
        note(&report, "a1", "app/size", 6);
        note(&report, "a1", "app/color", 9);
        note(&report, "b2", "app/color", 7);
        let entries = report.entries();
        let expected = DefaultAllowed {
            accessor_id: "a1".to_owned(),
            description: "ci".to_owned(),
            source: Some([10, 0, 0, 7].into()),
            resource: "key",
            access: "write",
            name: "app/color".to_owned(),
            count: 2,
            last_millis: 9,
        };
        assert_eq!(entries[0], expected);
        let others: Vec<_> = entries[1..]
            .iter()
            .map(|entry| (entry.accessor_id.as_str(), entry.name.as_str(), entry.count))
            .collect();
        assert_eq!(others, [("a1", "app/size", 1), ("b2", "app/color", 1)]);
    }

    #[test]
    fn names_are_limited_per_caller_and_truncated() {
        let report = DefaultPolicyReport::default();
        for number in 0..10_000 {
            note(&report, "a1", &format!("lock/{number}"), number);
        }
        note(&report, "b2", &"é".repeat(1_000), 1);
        let entries = report.entries();
        assert_eq!(entries.len(), NAMES_PER_CALLER_MAX + 2);
        assert_eq!((entries[0].name.as_str(), entries[0].count), ("*", 9_980));
        let last = entries.last().unwrap();
        assert_eq!(last.accessor_id, "b2");
        assert_eq!(last.name.len(), NAME_BYTES_MAX);
    }

    #[test]
    fn requests_beyond_report_limit_are_aggregated_in_one_entry() {
        let report = DefaultPolicyReport::default();
        for number in 0..REPORT_NAMES_MAX + 50 {
            note(&report, &format!("{number:05}"), "app/color", 3);
        }
        // Callers already in the report are still counted: under an existing name, or under `*` for a new name.
        note(&report, "00001", "app/color", 4);
        note(&report, "00001", "app/size", 4);
        let entries = report.entries();
        assert_eq!(entries.len(), REPORT_NAMES_MAX + 2);
        let summary = &entries[0];
        assert_eq!((summary.accessor_id.as_str(), summary.count), ("", 50));
        assert_eq!((summary.resource, summary.name.as_str()), ("*", "*"));
        assert_eq!(
            (entries[1].accessor_id.as_str(), entries[1].count),
            ("00001", 2)
        );
    }
}
