//! The fields that the versions of keys and of config entries have in common.

use weft_catalog::StateReader;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::json::JsonWriter;
use weft_proto::v1::RecordVersion;

use crate::request::call::ApiCall;

/// Writes the index, time and author of a version into the current JSON object, and whether it is a deletion. Omits the
/// fields that are unknown.
pub(super) fn write_origin(
    json: &mut JsonWriter,
    call: &ApiCall,
    reader: StateReader<'_>,
    version: &RecordVersion,
) {
    json.key("ModifyIndex").number(version.index);
    if version.at_millis > 0 {
        json.key("ModifyTime")
            .string(&rfc3339(UnixMillis(version.at_millis)));
    }
    for (name, text) in [
        ("AccessorID", version.accessor.as_str()),
        ("Who", token_description(call, reader, &version.accessor)),
    ] {
        if !text.is_empty() {
            json.key(name).string(text);
        }
    }
    json.key("Deleted").boolean(version.deleted);
}

/// Returns the description of a token, or an empty string if the token is unknown or the caller lacks `acl:read`.
pub(super) fn token_description<'s>(
    call: &ApiCall,
    reader: StateReader<'s>,
    accessor: &str,
) -> &'s str {
    let may_read = call.guard.allows(AclResource::Acl, b"", AclAccess::Read);
    let token = if may_read && !accessor.is_empty() {
        reader.acl_token(accessor).rows
    } else {
        None
    };
    token.map_or("", |token| token.description.as_str())
}
