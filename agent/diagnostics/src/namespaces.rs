//! Normalizes API responses that span all namespaces.
//!
//! Lists the requests that are sent for all namespaces, and converts Consul's separate name and `Namespace` fields to
//! qualified keys such as `shop/db`. Checks can then compare and print names without handling namespaces.

use serde_json::Value;
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_proto::service_name::ServiceName;

use super::facts::{
    ANOMALIES, CHECK_CHANGES, CHECKS, CRITICAL_CHECKS, ENTRIES, MESH_PROXIES, OVERVIEW, PROXIES,
    REFUSALS, SERVICES, TRAFFIC,
};
use super::text::field_text;

/// List endpoints that return only rows from the `default` namespace unless the request specifies a namespace.
pub(crate) const LISTS: [&str; 11] = [
    ANOMALIES,
    CHECK_CHANGES,
    CHECKS,
    CRITICAL_CHECKS,
    ENTRIES,
    MESH_PROXIES,
    OVERVIEW,
    PROXIES,
    REFUSALS,
    SERVICES,
    TRAFFIC,
];

/// Replaces the names and IDs in the response for `path` with namespace-qualified keys.
pub(crate) fn use_keys(path: &str, response: &mut Value) {
    let (rows, fields): (_, &[&str]) = match path {
        SERVICES => (
            Some(response),
            &[
                "/ID",
                "/Service",
                "/Proxy/DestinationServiceID",
                "/Proxy/DestinationServiceName",
            ],
        ),
        CHECKS | CRITICAL_CHECKS => (Some(response), &["/CheckID", "/ServiceID", "/ServiceName"]),
        OVERVIEW => (response.get_mut("Services"), &["/Name"]),
        ENTRIES => return rows_of(response).into_iter().for_each(use_stored_form),
        _ => return,
    };
    for row in rows.into_iter().flat_map(rows_of) {
        let namespace = field_text(row, "Namespace");
        for field in fields {
            if let Some(Value::String(name)) = row.pointer_mut(field)
                && !name.is_empty()
            {
                *name = ServiceName::new(&namespace, name).key().into_owned();
            }
        }
    }
}

fn rows_of(list: &mut Value) -> Vec<&mut Value> {
    match list {
        Value::Object(rows) => rows.values_mut().collect(),
        rows => rows.as_array_mut().into_iter().flatten().collect(),
    }
}

/// Converts a config entry to its stored form, in which all service names are namespace-qualified keys.
fn use_stored_form(entry: &mut Value) {
    if !entry.to_string().contains("\"Namespace\"") {
        return;
    }
    let parsed = ParsedConfigEntry::from_response(entry).ok();
    let stored = parsed.and_then(|parsed| serde_json::from_str(parsed.json()).ok());
    if let (Some(members), Some(Value::Object(stored))) = (entry.as_object_mut(), stored) {
        members.remove("Namespace");
        members.extend(stored);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn namespaced_names_are_converted_to_qualified_keys() {
        let sidecar =
            json!({"ID": "p", "Namespace": "shop", "Proxy": {"DestinationServiceID": "db"}});
        let mut services = json!({"shop/p": sidecar, "team/api": {"ID": "team/api"}});
        use_keys(SERVICES, &mut services);
        assert_eq!(
            services["shop/p"]["Proxy"]["DestinationServiceID"],
            "shop/db"
        );
        assert_eq!(services["team/api"]["ID"], "team/api");

        let source =
            |namespace: &str| json!({"Name": "web", "Namespace": namespace, "Action": "allow"});
        let sources = [source("shop"), source("default")];
        let mut entries = json!([{"Kind": "service-intentions", "Name": "db", "Namespace": "shop", "Sources": sources}]);
        use_keys(ENTRIES, &mut entries);
        let names = ["/Name", "/Sources/0/Name", "/Sources/1/Name"];
        let names = names.map(|name| entries[0].pointer(name).unwrap());
        assert_eq!(names, ["shop/db", "shop/web", "web"]);
        assert_eq!(
            ParsedConfigEntry::from_response(&entries[0]).unwrap().name,
            "shop/db"
        );
    }
}
