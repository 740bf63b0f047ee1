//! `weft intention suggest -egress`: suggests `service-defaults` entries for the external hosts that services have
//! called.
//!
//! Hosts that are already the destination of a service are omitted.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Map, Value, json};
use weft_base::terminal::printable_line;
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::service_name::ServiceName;

use super::observed_calls::SuggestExternalCall;
use super::suggestion::SuggestedEntry;
use crate::hcl_text;

/// Default port, which is omitted from generated service names.
const DEFAULT_PORT: u64 = 443;

/// A stored `service-defaults` entry.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct EgressServiceDefaults {
    name: String,
    namespace: String,
    destination: EgressServiceDestination,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct EgressServiceDestination {
    addresses: Vec<String>,
    port: u64,
}

/// An external host that was called and is not yet the destination of any service.
#[derive(Debug, Default, PartialEq, Eq)]
struct SuggestedHost {
    sources: BTreeSet<String>,
    passed: u64,
    denied: u64,
}

/// The suggested entries, each with a comment that describes the observed calls.
pub(super) struct EgressSuggestion {
    entries: Vec<(String, Map<String, Value>)>,
    since: Option<u64>,
}

impl EgressSuggestion {
    /// Builds suggestions for the observed `calls`. `stored` must contain all `service-defaults` entries. `only` limits
    /// the suggestions to one host.
    pub(super) fn new(
        calls: &[SuggestExternalCall],
        stored: &[EgressServiceDefaults],
        only: Option<&str>,
    ) -> Self {
        let known = known_hosts(stored);
        let mut names: BTreeSet<String> = stored.iter().map(stored_name).collect();
        let mut hosts: BTreeMap<(String, u64), SuggestedHost> = BTreeMap::new();
        let mut since = None;
        for row in calls {
            let called = (row.host.clone(), row.port);
            let is_wanted = only.is_none_or(|only| only.eq_ignore_ascii_case(&called.0));
            if !is_wanted || known.contains(&called) {
                continue;
            }
            since = since.into_iter().chain(row.since_millis).min();
            let host = hosts.entry(called).or_default();
            host.sources.insert(row.source.clone());
            host.passed += row.passed;
            host.denied += row.denied;
        }
        let entries = hosts.into_iter().map(|((host, port), called)| {
            let name = unused_name(&host, port, &mut names);
            let entry = json!({
                "Kind": "service-defaults",
                "Name": name,
                "Protocol": "tcp",
                "Destination": {"Addresses": [host], "Port": port},
            });
            let sources: Vec<String> = called.sources.into_iter().collect();
            let comment = format!(
                "called by {}: {} passed, {} denied",
                sources.join(", "),
                called.passed,
                called.denied
            );
            (comment, entry.as_object().cloned().unwrap_or_default())
        });
        Self {
            entries: entries.collect(),
            since,
        }
    }

    /// Returns the entries with a CAS index of 0, so that writing them cannot overwrite existing entries.
    pub(super) fn into_entries(self) -> Vec<SuggestedEntry> {
        let entries = self.entries.into_iter();
        entries
            .map(|(_, entry)| SuggestedEntry { entry, index: 0 })
            .collect()
    }

    /// Renders the entries as HCL with comments.
    pub(super) fn text(&self) -> String {
        let since = self.since.map_or(String::new(), |since| {
            format!(" since {}", rfc3339(UnixMillis(since)))
        });
        let mut text = if self.entries.is_empty() {
            "# No calls to other hosts were seen\n".to_owned()
        } else {
            format!("# Hosts called{since}; link the services to a terminating gateway\n")
        };
        let entries = self.entries.iter();
        let entries = entries.map(|(comment, entry)| {
            format!("# {}\n{}", printable_line(comment), hcl_text::entry(entry))
        });
        text.push_str(&entries.collect::<Vec<_>>().join("\n"));
        text
    }
}

fn stored_name(entry: &EgressServiceDefaults) -> String {
    let name = ServiceName::new(&entry.namespace, &entry.name);
    name.key().to_ascii_lowercase()
}

/// Returns the hosts and ports that are already the destination of a service.
fn known_hosts(stored: &[EgressServiceDefaults]) -> BTreeSet<(String, u64)> {
    let hosts = stored.iter().flat_map(|entry| {
        let port = entry.destination.port;
        let hosts = entry.destination.addresses.iter();
        hosts.map(move |host| (host.trim_end_matches('.').to_ascii_lowercase(), port))
    });
    hosts.collect()
}

/// Generates an unused service name for a host, such as `api-example-com`.
fn unused_name(host: &str, port: u64, taken: &mut BTreeSet<String>) -> String {
    let letter = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    let mut name: String = host.chars().map(letter).collect();
    if port != DEFAULT_PORT {
        name.push_str(&format!("-{port}"));
    }
    while !taken.insert(name.clone()) {
        name.push_str("-outside");
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decode;
    use crate::intention::observed_calls::SuggestCallsResponse;

    #[test]
    fn suggests_service_for_each_unregistered_host() {
        let row = |source: &str, host: &str, port: u64, denied: u64| json!({"Source": source, "Host": host, "Port": port, "Passed": 1, "Denied": denied, "SinceMillis": 1_800_000_000_000_u64});
        let seen = json!({"Outside": [
            row("web", "api.example.com", 443, 0),
            row("cron", "api.example.com", 443, 2),
            row("web", "198.51.100.7", 5432, 0),
            row("web", "known.example.com", 443, 0),
        ]});
        let stored = [
            json!({"Kind": "service-defaults", "Name": "known", "Destination": {"Addresses": ["Known.example.com"], "Port": 443}}),
            json!({"Kind": "service-defaults", "Name": "api-example-com"}),
        ];
        let seen = decode::<SuggestCallsResponse>(&seen).unwrap().outside;
        let stored = stored.map(|entry| decode(&entry).unwrap());
        let expected = "\
# Hosts called since 2027-01-15T08:00:00.000Z; link the services to a terminating gateway
# called by web: 1 passed, 0 denied
Kind        = \"service-defaults\"
Name        = \"198-51-100-7-5432\"
Destination = { Addresses = [\"198.51.100.7\"], Port = 5432 }
Protocol    = \"tcp\"

# called by cron, web: 2 passed, 2 denied
Kind        = \"service-defaults\"
Name        = \"api-example-com-outside\"
Destination = { Addresses = [\"api.example.com\"], Port = 443 }
Protocol    = \"tcp\"
";
        let suggestion = EgressSuggestion::new(&seen, &stored, None);
        assert_eq!(suggestion.text(), expected);
        assert_eq!(suggestion.into_entries().len(), 2);
        let nothing = EgressSuggestion::new(&seen, &stored, Some("other.example.com"));
        assert_eq!(nothing.text(), "# No calls to other hosts were seen\n");
    }
}
