//! Rejects request body fields that would restrict a permission or select a namespace, but that weft cannot apply.
//!
//! Other unknown fields only produce a warning ([`super::body`]). Ignoring a restricting field would grant more than
//! the client requested, or modify data in the wrong namespace. Empty values, and `default` as a namespace or
//! partition, are accepted, because clients send these values for unset fields.

use serde_json::Value;
use weft_proto::json::JsonObject;
use weft_proto::json::decode::same_name;
use weft_proto::service_name::is_default;

use super::error::ApiError;

/// Namespace and partition fields, for which the value `default` is equivalent to unset.
const SCOPE_FIELDS: [&str; 6] = [
    "AuthMethodNamespace",
    "BindNamespace",
    "DestinationPartition",
    "Namespace",
    "Partition",
    "SourcePartition",
];

/// Fails if the field `name` of `object` is set. `advice` explains the reason and how to achieve the intended effect.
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

/// Rejects a `Partition` other than `default`.
pub(crate) fn refuse_partition(object: &JsonObject<'_>) -> Result<(), ApiError> {
    let advice = "weft has only the partition default; remove the field";
    refuse_field(object, "Partition", advice).map_err(|error| error.with_reason("scope.enterprise"))
}

/// Rejects a field that appears in several spellings with different values, because only one value would be applied.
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

/// Builds the error for an unsupported field at `path`.
pub(crate) fn unsupported(path: &str, advice: &str) -> ApiError {
    ApiError::bad_request(
        "scope.unsupported",
        format!("Invalid field: {path:?} - {advice}"),
    )
}

/// Returns the values of all keys in `object` that are a spelling of the field `name`.
fn spellings<'a>(object: &JsonObject<'a>, name: &str) -> impl Iterator<Item = &'a Value> {
    let members = object.map().iter();
    members.filter_map(move |(key, value)| same_name(key, name).then_some(value))
}

/// Returns `true` if the field is set, meaning that `value` differs from the zero value that Go's JSON encoder writes
/// for an unset field.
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
