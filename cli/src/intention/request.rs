//! Request body for writing an intention, built from arguments or from a file.

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};
use weft_proto::service_name::ServiceName;

/// Request body for writing an intention. The CLI interprets only the names. All other fields are passed through
/// unchanged for the agent to validate.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct IntentionWriteRequest {
    #[serde(deserialize_with = "name_or_number")]
    pub(super) source_name: String,
    #[serde(
        rename = "SourceNS",
        deserialize_with = "name_or_number",
        skip_serializing_if = "String::is_empty"
    )]
    source_namespace: String,
    #[serde(
        deserialize_with = "name_or_number",
        skip_serializing_if = "String::is_empty"
    )]
    pub(super) source_peer: String,
    #[serde(deserialize_with = "name_or_number")]
    pub(super) destination_name: String,
    #[serde(
        rename = "DestinationNS",
        deserialize_with = "name_or_number",
        skip_serializing_if = "String::is_empty"
    )]
    destination_namespace: String,
    #[serde(skip_serializing_if = "Value::is_null")]
    source_type: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub(super) action: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub(super) permissions: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub(super) description: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub(super) meta: Value,
    #[serde(flatten)]
    other_fields: Map<String, Value>,
}

impl IntentionWriteRequest {
    pub(crate) fn new(source: &str, destination: &str, action: &str) -> Self {
        Self {
            source_name: source.to_owned(),
            destination_name: destination.to_owned(),
            source_type: "consul".into(),
            action: action.into(),
            ..Self::default()
        }
    }

    /// Splits qualified names into name and namespace fields. Unqualified names use the namespace `selected`.
    pub(crate) fn in_namespace(mut self, selected: &str) -> Self {
        let key = |namespace: &str, name: &str| match namespace {
            "" => service_key(selected, name),
            _ => service_key(namespace, name),
        };
        let source = key(&self.source_namespace, &self.source_name);
        let destination = key(&self.destination_namespace, &self.destination_name);
        let source = ServiceName::parse(&source);
        let destination = ServiceName::parse(&destination);
        source.name().clone_into(&mut self.source_name);
        destination.name().clone_into(&mut self.destination_name);
        // Omit the default namespace, because Consul and older agents do not support namespaces.
        if source.is_in_default() && destination.is_in_default() {
            self.source_namespace.clear();
            self.destination_namespace.clear();
        } else {
            source.namespace().clone_into(&mut self.source_namespace);
            destination
                .namespace()
                .clone_into(&mut self.destination_namespace);
        }
        self
    }

    pub(super) fn source_key(&self) -> String {
        service_key(&self.source_namespace, &self.source_name)
    }

    pub(super) fn destination_key(&self) -> String {
        service_key(&self.destination_namespace, &self.destination_name)
    }

    pub(super) fn has_meta(&self) -> bool {
        self.meta.as_object().is_some_and(|meta| !meta.is_empty())
    }
}

/// Returns `namespace/name`, or only `name` in the `default` namespace.
pub(super) fn service_key(namespace: &str, name: &str) -> String {
    ServiceName::parse_in(namespace, name).key().into_owned()
}

/// Deserializes a name from a string or a number. HCL and YAML allow numeric names without quotes.
fn name_or_number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(match Value::deserialize(deserializer)? {
        Value::String(text) => text,
        Value::Null => String::new(),
        other => other.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn namespaces_are_resolved_and_other_fields_are_preserved() {
        let written =
            json!({"SourceName": 7, "DestinationName": "mail/db", "Action": "deny", "JWT": null});
        let request = IntentionWriteRequest::deserialize(&written).unwrap();
        let expected = json!({
            "SourceName": "7", "SourceNS": "shop", "DestinationName": "db", "DestinationNS": "mail",
            "Action": "deny", "JWT": null,
        });
        assert_eq!(json!(request.in_namespace("shop")), expected);
    }

    #[test]
    fn default_namespace_is_omitted_from_request() {
        let request = IntentionWriteRequest::new("default/web", "db", "allow");
        let expected = json!({"SourceName": "web", "DestinationName": "db", "SourceType": "consul", "Action": "allow"});
        assert_eq!(json!(request.in_namespace("default")), expected);
    }
}
