//! Normalizes API responses that span all namespaces.
//!
//! Lists the requests that are sent for all namespaces, and converts Consul's separate name and `Namespace` fields to
//! qualified keys such as `shop/db`. Checks can then compare and print names without handling namespaces.

use std::collections::BTreeMap;

use serde_json::Value;
use weft_api::catalog::ServiceInstanceEntry;
use weft_api::health::HealthCheckEntry;
use weft_api::overview::CatalogOverviewResponse;
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_proto::service_name::ServiceName;

use super::paths::{
    ANOMALIES, CATALOG_SERVICES, CHECK_CHANGES, CHECKS, CRITICAL_CHECKS, ENTRIES, MESH_PROXIES,
    OVERVIEW, PROXIES, SERVICES, TRAFFIC,
};

/// List endpoints that return only rows from the `default` namespace unless the request specifies a namespace.
pub(crate) const LISTS: [&str; 11] = [
    ANOMALIES,
    CATALOG_SERVICES,
    CHECK_CHANGES,
    CHECKS,
    CRITICAL_CHECKS,
    ENTRIES,
    MESH_PROXIES,
    OVERVIEW,
    PROXIES,
    SERVICES,
    TRAFFIC,
];

/// A response that contains names or IDs that are relative to a namespace.
pub(crate) trait QualifyNames {
    /// Replaces the names and IDs with namespace-qualified keys.
    fn qualify_names(&mut self);
}

impl QualifyNames for ServiceInstanceEntry {
    fn qualify_names(&mut self) {
        let proxy = &mut self.proxy;
        qualify(
            &self.namespace,
            [
                &mut self.id,
                &mut self.service,
                &mut proxy.destination_service_id,
                &mut proxy.destination_service_name,
            ],
        );
    }
}

impl QualifyNames for HealthCheckEntry {
    fn qualify_names(&mut self) {
        qualify(
            &self.namespace,
            [
                &mut self.check_id,
                &mut self.service_id,
                &mut self.service_name,
            ],
        );
    }
}

impl QualifyNames for CatalogOverviewResponse {
    fn qualify_names(&mut self) {
        for service in &mut self.services {
            qualify(&service.namespace, [&mut service.name]);
        }
    }
}

impl<T: QualifyNames> QualifyNames for Vec<T> {
    fn qualify_names(&mut self) {
        self.iter_mut().for_each(T::qualify_names);
    }
}

impl<T: QualifyNames> QualifyNames for BTreeMap<String, T> {
    fn qualify_names(&mut self) {
        self.values_mut().for_each(T::qualify_names);
    }
}

fn qualify<const N: usize>(namespace: &str, names: [&mut String; N]) {
    for name in names.into_iter().filter(|name| !name.is_empty()) {
        *name = ServiceName::new(namespace, name).key().into_owned();
    }
}

/// Replaces the service names in a list of config entries with namespace-qualified keys.
pub(crate) fn qualify_entries(entries: &mut Value) {
    entries
        .as_array_mut()
        .into_iter()
        .flatten()
        .for_each(use_stored_form);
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
        let services = json!({"shop/p": sidecar, "team/api": {"ID": "team/api"}});
        let mut services: BTreeMap<String, ServiceInstanceEntry> =
            weft_api::decode(&services).unwrap();
        services.qualify_names();
        assert_eq!(services["shop/p"].proxy.destination_service_id, "shop/db");
        assert_eq!(services["team/api"].id, "team/api");

        let source =
            |namespace: &str| json!({"Name": "web", "Namespace": namespace, "Action": "allow"});
        let sources = [source("shop"), source("default")];
        let mut entries = json!([{"Kind": "service-intentions", "Name": "db", "Namespace": "shop", "Sources": sources}]);
        qualify_entries(&mut entries);
        let names = ["/Name", "/Sources/0/Name", "/Sources/1/Name"];
        let names = names.map(|name| entries[0].pointer(name).unwrap());
        assert_eq!(names, ["shop/db", "shop/web", "web"]);
        assert_eq!(
            ParsedConfigEntry::from_response(&entries[0]).unwrap().name,
            "shop/db"
        );
    }
}
