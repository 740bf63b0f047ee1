//! Refuses fields of request bodies that would narrow a permission or select a namespace, where weft cannot apply them.
//!
//! Other unknown fields only get a warning ([`super::body`]). Ignoring one of these would grant more than the client
//! asked for, or change the data of another namespace. Empty values, and `default` as a namespace or partition, are
//! accepted, because clients send them for fields that are not set.

use serde_json::Value;
use weft_proto::json::JsonObject;
use weft_proto::json::decode::same_name;
use weft_proto::service_name::is_default;

use super::error::ApiError;

/// Fields that name a namespace or partition, for which `default` means that they are not set.
const SCOPE_FIELDS: [&str; 6] = [
    "AuthMethodNamespace",
    "BindNamespace",
    "DestinationPartition",
    "Namespace",
    "Partition",
    "SourcePartition",
];

/// Refuses the field `name` of `object` if it is set. `advice` says why, and how to get the intended effect.
pub(crate) fn refuse_field(
    object: &JsonObject<'_>,
    name: &str,
    advice: &str,
) -> Result<(), ApiError> {
    if spellings(object, name).any(|value| is_set(name, value)) {
        Err(unsupported(&object.path_of(name), advice))
    } else {
        Ok(())
    }
}

/// Refuses a `Partition` other than `default`.
pub(crate) fn refuse_partition(object: &JsonObject<'_>) -> Result<(), ApiError> {
    let advice = "weft has only the partition default; remove the field";
    refuse_field(object, "Partition", advice).map_err(|error| error.with_reason("scope.enterprise"))
}

/// Refuses a field that is written in several letter cases with different values, of which only one would be applied.
pub(crate) fn refuse_conflicting(object: &JsonObject<'_>, name: &str) -> Result<(), ApiError> {
    let mut values = spellings(object, name);
    let first = values.next();
    if values.all(|value| Some(value) == first) {
        Ok(())
    } else {
        Err(object
            .bad_value(name, "it is written more than once, with different values")
            .into())
    }
}

/// The refusal of the field at `path`.
pub(crate) fn unsupported(path: &str, advice: &str) -> ApiError {
    ApiError::bad_request(
        "scope.unsupported",
        format!("Invalid field: {path:?} - {advice}"),
    )
}

/// The values of all members that are the field `name`.
fn spellings<'a>(object: &JsonObject<'a>, name: &str) -> impl Iterator<Item = &'a Value> {
    let members = object.map().iter();
    members.filter_map(move |(key, value)| same_name(key, name).then_some(value))
}

/// Whether the value of the field `name` differs from what Go's JSON encoder writes for a field that is not set.
pub(crate) fn is_set(name: &str, value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_u64() != Some(0),
        Value::String(text) if SCOPE_FIELDS.iter().any(|scope| same_name(name, scope)) => {
            !is_default(text)
        }
        Value::String(text) => !matches!(text.as_str(), "" | "0s" | "0001-01-01T00:00:00Z"),
        Value::Array(items) => !items.is_empty(),
        Value::Object(members) => members.iter().any(|(key, value)| is_set(key, value)),
    }
}
