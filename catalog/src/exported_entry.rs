//! Redacts routers, splitters and resolvers before they are exported to a peer, which another party operates.
//!
//! Removes metadata, header and query parameter values, and the names of services that are not exported to the peer. A
//! route to an unexported service is redirected to a nonexistent name, so that its requests do not fall through to the
//! next route.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;
use weft_proto::v1;

use crate::config_entry::ParsedConfigEntry;
use crate::keys;

const PRIVATE_KEYS: [&str; 3] = ["Meta", "RequestHeaders", "ResponseHeaders"];
/// Fields of a header or query match that do not reveal the value being matched.
const PUBLIC_MATCH_KEYS: [&str; 4] = ["Name", "Present", "Invert", "IgnoreCase"];

/// Returns the redacted entry to export to a peer, or `None` if the redacted entry is no longer valid.
pub(crate) fn for_peer(
    entry: &ParsedConfigEntry,
    exported: &BTreeSet<Arc<str>>,
) -> Option<v1::ConfigEntry> {
    let whole: Value = serde_json::from_str(entry.json()).ok()?;
    let mut public = whole.clone();
    if let Some(routes) = public.get_mut("Routes").and_then(Value::as_array_mut) {
        routes.retain(|route| !compares_values(route));
    }
    let is_public = |name: &str| {
        name.is_empty()
            || name.eq_ignore_ascii_case(&entry.name)
            || exported.contains(&*keys::fold(name))
    };
    remove_private(&mut public, &is_public, &mut 0);
    if public == whole {
        return Some(entry.row_without_indexes());
    }
    ParsedConfigEntry::parse(&public)
        .ok()
        .map(|entry| entry.row())
}

fn compares_values(route: &Value) -> bool {
    let lists = ["Header", "QueryParam"].map(|list| route["Match"]["HTTP"][list].as_array());
    let tests = lists
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(Value::as_object);
    tests
        .flat_map(|test| test.keys())
        .any(|key| !PUBLIC_MATCH_KEYS.contains(&key.as_str()))
}

/// Recursively removes private fields and replaces unexported service names with placeholders. `hidden` counts the
/// replacements and makes each placeholder unique, because a splitter must not contain duplicate destinations.
fn remove_private(value: &mut Value, is_public: &impl Fn(&str) -> bool, hidden: &mut u32) {
    match value {
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| remove_private(item, is_public, hidden)),
        Value::Object(members) => {
            members.retain(|key, _| !PRIVATE_KEYS.contains(&key.as_str()));
            let service = members.get("Service").and_then(Value::as_str);
            if service.is_some_and(|name| !is_public(name)) {
                *hidden += 1;
                members.insert(
                    "Service".to_owned(),
                    format!("not-exported-{hidden}").into(),
                );
                members.remove("ServiceSubset");
            }
            members
                .values_mut()
                .for_each(|member| remove_private(member, is_public, hidden));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn exported_entry_omits_private_service_names_and_header_values() {
        let headers = json!({"Set": {"x-api-key": "private"}});
        let path = |prefix: &str| json!({"HTTP": {"PathPrefix": prefix}});
        for entry in [
            json!({"Kind": "service-router", "Name": "orders", "Meta": {"owner": "private"}, "Routes": [
                {"Match": {"HTTP": {"Header": [{"Name": "x-debug", "Exact": "private"}]}}, "Destination": {"Service": "stock"}},
                {"Match": path("/internal"), "Destination": {"Service": "private-ledger"}},
                {"Match": path("/stock"), "Destination": {"Service": "stock", "RequestHeaders": headers}}]}),
            json!({"Kind": "service-splitter", "Name": "orders", "Splits": [
                {"Weight": 30, "Service": "private-a"}, {"Weight": 30, "Service": "private-b"}, {"Weight": 40, "Service": "stock", "ResponseHeaders": headers}]}),
            json!({"Kind": "service-resolver", "Name": "orders", "Failover": {"*": {"Targets": [{"Service": "private-copy"}, {"Service": "stock"}]}}}),
        ] {
            let entry = ParsedConfigEntry::parse(&entry).unwrap();
            let json = for_peer(&entry, &BTreeSet::from(["stock".into()]))
                .unwrap()
                .json;
            assert!(
                !json.contains("private")
                    && json.contains("not-exported-1")
                    && json.contains("\"stock\""),
                "{json}"
            );
        }
    }
}
