//! Converts intention request bodies to sources in `service-intentions` entries.

use serde_json::{Map, Value, json};
use weft_catalog::intention::ANY_SERVICE;
use weft_proto::json::JsonObject;
use weft_proto::service_name::ServiceName;

use super::service_name::checked_key;
use crate::request::error::ApiError;
use crate::request::narrowing_fields::{refuse_conflicting, refuse_field, refuse_partition};

/// Looks up the field `name` in a JSON body, ignoring case and underscores.
pub(super) fn field<'v>(body: &'v Value, name: &str) -> Option<&'v Value> {
    let same = |key: &str| key.replace('_', "").eq_ignore_ascii_case(name);
    body.as_object()?
        .iter()
        .find(|(key, _)| same(key))
        .map(|(_, value)| value)
}

/// Returns the `Source` or `Destination` service from a body. A missing name or namespace defaults to the value in
/// `known`.
pub(super) fn named<'a>(body: &'a Value, side: &str, known: ServiceName<'a>) -> ServiceName<'a> {
    let text = |part: &str| {
        field(body, &format!("{side}{part}"))?
            .as_str()
            .filter(|text| !text.is_empty())
    };
    let namespace = text("NS").unwrap_or(known.namespace());
    match text("Name") {
        Some(name) => ServiceName::parse_in(namespace, name),
        None => ServiceName::new(namespace, known.name()),
    }
}

/// Converts an intention request body to a source in a `service-intentions` entry. The source is validated later, when
/// the entry is written.
pub(super) fn read_source(body: &Value) -> Result<Map<String, Value>, ApiError> {
    if !body.is_object() {
        return Err(ApiError::bad_request(
            "json.decode",
            "Bad request: Request decode failed: expected an object",
        ));
    }
    let mut source = Map::new();
    for (theirs, ours) in [
        ("SourceType", "Type"),
        ("Action", "Action"),
        ("Permissions", "Permissions"),
        ("Description", "Description"),
        ("SourcePeer", "Peer"),
    ] {
        if let Some(value) = field(body, theirs).filter(|value| !value.is_null()) {
            source.insert(ours.to_owned(), value.clone());
        }
    }
    refuse_ignored_fields(&JsonObject::root(body)?)?;
    Ok(source)
}

/// Rejects fields that appear to restrict the intention but would not be copied into the config entry.
fn refuse_ignored_fields(body: &JsonObject<'_>) -> Result<(), ApiError> {
    const PARTITIONS: &str = "only the default partition exists";
    const GROUPS: &str =
        "weft has no sameness groups; write an intention with SourcePeer for each peer";
    refuse_partition(body)?;
    for (name, advice) in [
        ("SourcePartition", PARTITIONS),
        ("DestinationPartition", PARTITIONS),
        ("SourceSamenessGroup", GROUPS),
        ("SamenessGroup", GROUPS),
        (
            "JWT",
            "set it in the service-intentions entry of the destination, or in Permissions",
        ),
        ("Namespace", "write SourceNS and DestinationNS"),
        ("Peer", "write SourcePeer"),
    ] {
        refuse_field(body, name, advice)?;
    }
    for name in ["SourceNS", "DestinationNS", "SourcePeer"] {
        body.text(name)?;
        refuse_conflicting(body, name)?;
    }
    for name in ["SourceName", "SourceType", "DestinationName"] {
        body.text(name)?;
    }
    refuse_conflicting(body, "Permissions")
}

/// Parses an intention body from the legacy API, where the body contains the service names. Returns the source and the
/// destination's key.
///
/// `known` provides defaults for an omitted source or destination. The error messages match Consul's.
pub(super) fn parse_legacy_intention(
    body: &Value,
    known: [ServiceName<'_>; 2],
) -> Result<(Map<String, Value>, String), ApiError> {
    let mut source = read_source(body)?;
    let text = |name: &str| {
        field(body, name)
            .and_then(Value::as_str)
            .unwrap_or_default()
            .to_owned()
    };
    let name = named(body, "Source", known[0]);
    let destination = named(body, "Destination", known[1]);
    let mut errors = Vec::new();
    for (field, value) in [
        ("SourceName", name.name()),
        ("DestinationName", destination.name()),
    ] {
        if value.is_empty() {
            errors.push(format!("{field} must be set"));
        } else if value != ANY_SERVICE && value.contains('*') {
            errors.push(format!(
                "{field}: wildcard character '*' cannot be used with partial values"
            ));
        }
    }
    if source.contains_key("Permissions") {
        errors.push(
            "Permissions need a service-intentions entry or PUT /v1/connect/intentions/exact"
                .to_owned(),
        );
    } else if !matches!(text("Action").as_str(), "allow" | "deny") {
        errors.push("Action must be set to 'allow' or 'deny'".to_owned());
    }
    if !errors.is_empty() {
        let noun = if errors.len() == 1 { "error" } else { "errors" };
        let lines: String = errors
            .iter()
            .map(|error| format!("\t* {error}\n"))
            .collect();
        let text = format!("{} {noun} occurred:\n{lines}\n", errors.len());
        return Err(ApiError::internal("intention.invalid", text));
    }
    source.insert("Name".to_owned(), json!(checked_key("SourceNS", name)?));
    if let Some(meta) = field(body, "Meta").filter(|meta| !meta.is_null()) {
        source.insert("LegacyMeta".to_owned(), meta.clone());
    }
    Ok((source, checked_key("DestinationNS", destination)?))
}
