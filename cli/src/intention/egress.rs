//! `weft intention suggest -egress`: `service-defaults` entries for the hosts outside the mesh that services have called.
//!
//! Owns: the names of the suggested services. Never: suggests a host that a service stands for already.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};
use weft_base::terminal::printable_line;
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;

use super::suggestion::SuggestedEntry;
use crate::hcl_text;
use crate::output::field_text;
use crate::service_names::key_of;

/// Port of the services whose names do not contain it.
const USUAL_PORT: u64 = 443;

/// A host that is called, but that no service stands for.
#[derive(Debug, Default, PartialEq, Eq)]
struct SuggestedHost {
    sources: BTreeSet<String>,
    passed: u64,
    denied: u64,
}

/// The suggested entries, each with a comment about the calls that it is for.
pub(super) struct EgressSuggestion {
    entries: Vec<(String, Map<String, Value>)>,
    since: Option<u64>,
}

impl EgressSuggestion {
    /// `seen`: the response with the calls. `stored`: all `service-defaults` entries. With `only`, for this host.
    pub(super) fn new(seen: &Value, stored: &[Value], only: Option<&str>) -> Self {
        let known = known_hosts(stored);
        let mut names: BTreeSet<String> = stored.iter().map(stored_name).collect();
        let mut hosts: BTreeMap<(String, u64), SuggestedHost> = BTreeMap::new();
        let mut since = None;
        for row in seen["Outside"].as_array().into_iter().flatten() {
            let number = |name: &str| row[name].as_u64().unwrap_or_default();
            let called = (field_text(row, "Host"), number("Port"));
            let is_wanted = only.is_none_or(|only| only.eq_ignore_ascii_case(&called.0));
            if !is_wanted || known.contains(&called) {
                continue;
            }
            since = since.into_iter().chain(row["SinceMillis"].as_u64()).min();
            let host = hosts.entry(called).or_default();
            host.sources.insert(field_text(row, "Source"));
            host.passed += number("Passed");
            host.denied += number("Denied");
        }
        let entries = hosts.into_iter().map(|((host, port), called)| {
            let name = free_name(&host, port, &mut names);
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

    /// The entries, which must not exist yet.
    pub(super) fn into_entries(self) -> Vec<SuggestedEntry> {
        let entries = self.entries.into_iter();
        entries
            .map(|(_, entry)| SuggestedEntry { entry, index: 0 })
            .collect()
    }

    /// The entries in HCL, with comments.
    pub(super) fn text(&self) -> String {
        let since = self.since.map_or(String::new(), |since| {
            format!(" since {}", rfc3339(UnixMillis(since)))
        });
        let mut text = match self.entries.is_empty() {
            true => "# No calls to other hosts were seen\n".to_owned(),
            false => format!("# Hosts called{since}; link the services to a terminating gateway\n"),
        };
        let entries = self.entries.iter();
        let entries = entries.map(|(comment, entry)| {
            format!("# {}\n{}", printable_line(comment), hcl_text::entry(entry))
        });
        text.push_str(&entries.collect::<Vec<_>>().join("\n"));
        text
    }
}

fn stored_name(entry: &Value) -> String {
    key_of(entry, "Name").to_ascii_lowercase()
}

/// Hosts and ports that services stand for.
fn known_hosts(stored: &[Value]) -> BTreeSet<(String, u64)> {
    let destinations = stored.iter().map(|entry| &entry["Destination"]);
    let hosts = destinations.flat_map(|destination| {
        let port = destination["Port"].as_u64().unwrap_or_default();
        let hosts = destination["Addresses"].as_array().into_iter().flatten();
        let hosts = hosts.filter_map(Value::as_str);
        hosts.map(move |host| (host.trim_end_matches('.').to_ascii_lowercase(), port))
    });
    hosts.collect()
}

/// A name for the service of a host, such as `api-example-com`, that no other entry has.
fn free_name(host: &str, port: u64, taken: &mut BTreeSet<String>) -> String {
    let letter = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    let mut name: String = host.chars().map(letter).collect();
    if port != USUAL_PORT {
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

    #[test]
    fn each_host_without_a_service_gets_one() {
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
