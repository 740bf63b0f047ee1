//! Deserializes JSON responses into typed values.

use serde::de::DeserializeOwned;
use serde_json::Value;

/// A field of a response has an unexpected type.
#[derive(Debug, thiserror::Error)]
#[error("unexpected value at `{path}`: {cause}")]
pub struct ResponseDecodeError {
    path: String,
    cause: serde_json::Error,
}

/// Deserializes a response as `T`.
///
/// Go encodes an empty list or map as `null`, so a `null` response becomes `T::default()`, and `null` object fields are
/// removed recursively. This also applies inside maps and fields of type [`Value`].
pub fn decode<T: DeserializeOwned + Default>(response: &Value) -> Result<T, ResponseDecodeError> {
    if response.is_null() {
        return Ok(T::default());
    }
    serde_path_to_error::deserialize(without_null_members(response)).map_err(|error| {
        ResponseDecodeError {
            path: error.path().to_string(),
            cause: error.into_inner(),
        }
    })
}

fn without_null_members(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(without_null_members).collect(),
        Value::Object(members) => members
            .iter()
            .filter(|(_, member)| !member.is_null())
            .map(|(name, member)| (name.clone(), without_null_members(member)))
            .collect(),
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::health::ServiceHealthEntry;

    #[test]
    fn null_and_missing_fields_decode_to_defaults() {
        let response =
            json!([{"Service": {"Service": "web", "Tags": null}, "Checks": null, "Newer": 1}]);
        let entries: Vec<ServiceHealthEntry> = decode(&response).unwrap();
        assert_eq!(entries[0].service.service, "web");
        assert!(entries[0].service.tags.is_empty() && entries[0].checks.is_empty());
        assert_eq!(entries[0].node.node, "");
        assert!(decode::<Vec<String>>(&Value::Null).unwrap().is_empty());
    }

    #[test]
    fn decode_error_includes_field_path() {
        let response = json!([{"Service": {"Port": "eighty"}}]);
        let error = decode::<Vec<ServiceHealthEntry>>(&response).unwrap_err();
        let message = error.to_string();
        assert!(message.contains("`[0].Service.Port`"), "{message}");
    }
}
