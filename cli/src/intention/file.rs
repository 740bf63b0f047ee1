//! Reads the files of `weft intention create -file`.

use serde::Deserialize;
use serde_json::Value;
use weft_proto::service_name::is_default;

use super::request::IntentionWriteRequest;
use crate::failure::{CliExit, CliFailure};
use crate::input::{closest_name, unknown_field};
use crate::object_file;
use crate::output::note;

/// Fields that are supported when the source is in a peered cluster.
const PEER_FIELDS: [&str; 9] = [
    "SourceName",
    "SourceNS",
    "SourcePeer",
    "SourceType",
    "DestinationName",
    "DestinationNS",
    "Action",
    "Permissions",
    "Description",
];
/// Server-generated fields, which may be present in a saved API response.
const SERVER_FIELDS: [&str; 7] = [
    "ID",
    "Precedence",
    "Hash",
    "CreatedAt",
    "UpdatedAt",
    "CreateIndex",
    "ModifyIndex",
];
/// Fields that restrict an intention. Ignoring them would allow more traffic than intended.
const NARROWING_FIELDS: [&str; 6] = [
    "JWT",
    "SourcePartition",
    "DestinationPartition",
    "SourceSamenessGroup",
    "SamenessGroup",
    "Namespace",
];

pub(super) fn read(path: &str) -> Result<IntentionWriteRequest, CliFailure> {
    let invalid = |why: String| CliFailure::usage(format!("{path}: {why}"));
    let intention = object_file::read(path, CliExit::Usage)?;
    for warning in check_fields(&intention).map_err(invalid)? {
        note!("warning: {path}: {warning}");
    }
    parse(&intention).map_err(invalid)
}

fn parse(intention: &Value) -> Result<IntentionWriteRequest, String> {
    IntentionWriteRequest::deserialize(intention).map_err(|error| error.to_string())
}

/// Validates the fields and returns warnings for fields that will be ignored. The agent normally reports unknown fields
/// itself. An intention with a peer is converted to a config entry first, so the agent never receives its unknown
/// fields.
fn check_fields(intention: &Value) -> Result<Vec<String>, String> {
    let fields = || intention.as_object().into_iter().flatten();
    // Check the types here, because these fields are sent as untyped query parameters.
    for name in [
        "SourceName",
        "SourceNS",
        "SourcePeer",
        "DestinationName",
        "DestinationNS",
    ] {
        if matches!(
            intention[name],
            Value::Object(_) | Value::Array(_) | Value::Bool(_)
        ) {
            return Err(format!("{name} must be a string"));
        }
    }
    let request = parse(intention)?;
    for (required, value) in [
        ("SourceName", &request.source_name),
        ("DestinationName", &request.destination_name),
    ] {
        if value.is_empty() {
            let misspelt = fields().map(|(name, _)| name).find(|name| {
                *name != required && closest_name(name, &PEER_FIELDS) == Some(required)
            });
            return Err(match misspelt {
                Some(name) => format!(
                    "{required} is missing: {}",
                    unknown_field(name, &PEER_FIELDS)
                ),
                None => format!("{required} is missing"),
            });
        }
    }
    if request.source_peer.is_empty() {
        return Ok(Vec::new());
    }
    let mut warnings = Vec::new();
    for (name, value) in fields() {
        if PEER_FIELDS.contains(&name.as_str()) || SERVER_FIELDS.contains(&name.as_str()) {
            continue;
        }
        if !NARROWING_FIELDS
            .iter()
            .any(|field| field.eq_ignore_ascii_case(name))
        {
            warnings.push(format!(
                "an intention with SourcePeer ignores the {}",
                unknown_field(name, &PEER_FIELDS)
            ));
        } else if !value.is_null() && !value.as_str().is_some_and(is_default) {
            return Err(format!(
                "{name} is not supported in an intention with SourcePeer: remove the field"
            ));
        }
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn misspelled_required_field_is_reported_with_suggestion() {
        let error = check_fields(&json!({"SorceName": "web", "DestinationName": "db"}));
        assert_eq!(
            error.unwrap_err(),
            r#"SourceName is missing: unknown field "SorceName" (did you mean "SourceName"?)"#
        );
    }

    #[test]
    fn unsupported_fields_of_peer_intention_are_reported() {
        let with = |name: &str, value: Value| {
            check_fields(
                &json!({"SourceName": "web", "SourcePeer": "west", "DestinationName": "db", name: value}),
            )
        };
        assert!(with("Permisions", json!([])).unwrap()[0].contains("did you mean \"Permissions\""));
        assert!(with("JWT", json!({})).unwrap_err().contains("JWT"));
        assert_eq!(with("SourcePartition", json!("default")), Ok(Vec::new()));
        assert_eq!(with("CreateIndex", json!(7)), Ok(Vec::new()));
    }
}
