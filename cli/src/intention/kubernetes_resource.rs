//! Converts a suggested config entry to the resource from which the controller would write it.

use serde_json::{Map, Value, json};
use weft_pod_records::CLUSTER_META;
use weft_proto::service_name::{DEFAULT_NAMESPACE, WILDCARD};

use crate::output::yaml_document;

/// Metadata that the controller adds to the entries of its resources.
const CONTROLLER_META: [&str; 4] = [
    CLUSTER_META,
    "weft-hash",
    "weft-resource",
    "external-source",
];

/// Returns the resource for a `service-intentions` entry. The resource has no namespace, because it belongs in the
/// Kubernetes namespace of its destination, which a weft namespace does not always reveal.
pub(super) fn of_entry(mut entry: Map<String, Value>) -> Value {
    entry.remove("Kind");
    let name = entry.remove("Name").unwrap_or_default();
    let namespace = entry.remove("Namespace");
    let mut meta = entry
        .remove("Meta")
        .and_then(|meta| meta.as_object().cloned())
        .unwrap_or_default();
    meta.retain(|key, _| !CONTROLLER_META.contains(&key.as_str()));
    let sources = entry.get_mut("Sources").and_then(Value::as_array_mut);
    for source in sources
        .into_iter()
        .flatten()
        .filter_map(Value::as_object_mut)
    {
        // Without a namespace, a source of an entry in `default` would mean a service of the resource's namespace.
        if namespace
            .as_ref()
            .is_none_or(|own| own == DEFAULT_NAMESPACE)
            && !source.contains_key("Peer")
            && source.get("Name").is_some_and(|name| name != WILDCARD)
        {
            source
                .entry("Namespace")
                .or_insert(DEFAULT_NAMESPACE.into());
        }
    }
    let mut spec = in_camel_case(entry.into());
    spec["destination"] = json!({"name": name});
    if !meta.is_empty() {
        spec["meta"] = meta.into();
    }
    // Kubernetes allows no underscore in a name, and a dot cannot occur in the names of its services.
    let own_name = name.as_str().unwrap_or_default().replace('_', ".");
    resource("ServiceIntentions", &own_name, &spec)
}

/// Returns the resource for a `service-defaults` entry that defines an external host.
pub(super) fn of_destination(mut entry: Map<String, Value>) -> Value {
    entry.remove("Kind");
    let name = entry.remove("Name").unwrap_or_default();
    resource(
        "ServiceDefaults",
        name.as_str().unwrap_or_default(),
        &in_camel_case(entry.into()),
    )
}

fn resource(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "consul.hashicorp.com/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

/// Renders resources as a stream of YAML documents.
pub(super) fn yaml(resources: impl Iterator<Item = Value>) -> String {
    resources
        .map(|resource| format!("---\n{}", yaml_document::render(&resource)))
        .collect()
}

fn in_camel_case(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(in_camel_case).collect(),
        Value::Object(fields) => {
            let renamed = fields.into_iter().map(|(mut name, value)| {
                // An abbreviation such as `HTTP` is written entirely in lower case.
                let is_abbreviation = !name.contains(char::is_lowercase);
                let start = if is_abbreviation {
                    name.get_mut(..)
                } else {
                    name.get_mut(..1)
                };
                start.into_iter().for_each(str::make_ascii_lowercase);
                (name, in_camel_case(value))
            });
            renamed.collect()
        }
        scalar => scalar,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(entry: Value) -> Value {
        of_entry(serde_json::from_value(entry).unwrap())["spec"].take()
    }

    #[test]
    fn resource_has_the_spelling_of_kubernetes_and_no_marks_of_the_controller() {
        let permissions = json!([{"Action": "allow", "HTTP": {"PathPrefix": "/a"}}]);
        let entry = json!({
            "Kind": "service-intentions", "Namespace": "shop", "Name": "db",
            "Meta": {"Team": "pay", "weft-hash": "1"}, "Sources": [{"Name": "web", "Permissions": permissions}],
        });
        let permissions = json!([{"action": "allow", "http": {"pathPrefix": "/a"}}]);
        let expected = json!({
            "destination": {"name": "db"}, "meta": {"Team": "pay"}, "sources": [{"name": "web", "permissions": permissions}],
        });
        assert_eq!(spec(entry), expected);
    }

    #[test]
    fn external_host_becomes_service_defaults() {
        let entry = json!({"Kind": "service-defaults", "Name": "bank", "Destination": {"Addresses": ["bank.example"], "Port": 443}});
        let spec = json!({"destination": {"addresses": ["bank.example"], "port": 443}});
        assert_eq!(
            of_destination(serde_json::from_value(entry).unwrap()),
            resource("ServiceDefaults", "bank", &spec)
        );
    }

    #[test]
    fn source_in_default_is_qualified() {
        let entry = json!({"Name": "db", "Sources": [{"Name": "web", "Action": "allow"}]});
        assert_eq!(spec(entry)["sources"][0]["namespace"], "default");
    }
}
