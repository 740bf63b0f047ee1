//! Reads earlier versions of config entries: `?history` for one entry, and `?undo=INDEX` for the operations that revert
//! one change.
//!
//! Both requests only read. The client sends the result as an ordinary write, so an undo is authorized, validated and
//! forwarded like any other change (ADR 86).

use http::StatusCode;
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
use weft_catalog::{ConfigEntryEdit, ConfigVersion, StateReader};
use weft_proto::json::JsonWriter;

use crate::endpoints::version_origin::write_origin;
use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Decides whether the caller may read an entry.
type EntryFilter<'a> = dyn Fn(&ParsedConfigEntry) -> bool + Send + Sync + 'a;

/// Rejects `?history` and `?undo` where they do not apply. `has_name` is true if the path names one entry.
pub(super) fn check_parameters(call: &ApiCall, path: &str, has_name: bool) -> Result<(), ApiError> {
    let query = &call.query;
    let text = if query.has("history") && !has_name {
        "?history requires the path /v1/config/KIND/NAME"
    } else if query.has("version") {
        "?version is not supported for config entries: ?history returns all versions"
    } else if query.has("undo") && !path.is_empty() {
        "?undo requires the path /v1/config/"
    } else if (query.has("history") || query.has("undo")) && call.options()?.index > 0 {
        "?index cannot be combined with ?history or ?undo"
    } else {
        return Ok(());
    };
    Err(ApiError::bad_request("history.parameter", text))
}

/// Lists the versions of an entry. The caller has authorized reading the entry `name` in `namespace`.
pub(super) async fn versions(
    call: &ApiCall,
    kind: Kind,
    name: &str,
    namespace: &str,
) -> Result<ApiReply, ApiError> {
    // A name with a slash may have belonged to a namespace that has since been deleted or created.
    let is_authorized = |entry: &ParsedConfigEntry| entry.service_name().is_in(namespace);
    read(call, ReadFeatures::PLAIN, |pass| {
        let current = pass
            .reader
            .config_entry(kind, name)
            .rows
            .filter(|entry| is_authorized(entry));
        let mut versions = pass.reader.config_history(kind, name);
        let last_authorized = versions
            .iter()
            .rposition(|version| version.entry.as_ref().is_some_and(is_authorized));
        versions.truncate(last_authorized.map_or(0, |position| position + 1));
        versions.retain(|version| version.entry.as_ref().is_none_or(is_authorized));
        let reply = ApiReply::json_from(|json| {
            json.object(|json| {
                json.key("Kind").string(kind.as_str());
                json.key("Name").string(name);
                json.key("ModifyIndex")
                    .number(current.map_or(0, |entry| entry.modify_index));
                if let Some(primary) = primary_datacenter(call, kind) {
                    json.key("PrimaryDatacenter").string(primary);
                }
                json.key("Versions").list(&versions, |json, version| {
                    write_version(json, call, pass.reader, version)
                });
            });
        });
        ReadResult::exact(pass.state.index().get(), reply.applied(["history"]))
    })
    .await
}

fn write_version(
    json: &mut JsonWriter,
    call: &ApiCall,
    reader: StateReader<'_>,
    version: &ConfigVersion,
) {
    json.object(|json| {
        write_origin(json, call, reader, &version.version);
        match &version.entry {
            Some(entry) => entry.write(json.key("Entry")),
            None => json.key("Entry").null(),
        }
        if version.entry.as_ref().is_some_and(lacks_secret) {
            json.key("SecretOmitted").boolean(true);
        }
    });
}

/// Returns the operations for `/v1/txn/config` that revert the change at the index in `?undo`.
pub(super) async fn undo(call: &ApiCall, may_see: &EntryFilter<'_>) -> Result<ApiReply, ApiError> {
    let text = call.query.get("undo").unwrap_or_default();
    let index: u64 = text.parse().map_err(|_| {
        ApiError::bad_request(
            "history.parameter",
            format!("Invalid value for ?undo: {text:?} is not an index"),
        )
    })?;
    read(call, ReadFeatures::PLAIN, |pass| {
        let edits = pass.reader.config_edits_at(index);
        let reply = match reversals(call, pass.reader, &edits, index, may_see) {
            Ok(reversals) => ApiReply::json_from(|json| {
                json.list(&reversals, |json, reversal| reversal.write(json))
            }),
            Err(error) => error.into_reply(),
        };
        ReadResult::exact(pass.state.index().get(), reply.applied(["undo"]))
    })
    .await
}

/// The operation that reverts the change of one entry.
struct EntryReversal<'a> {
    /// The entry to write, or to delete if the change has created it.
    entry: &'a ParsedConfigEntry,
    is_deletion: bool,
    /// Current modify index of the entry, or 0 if the change has deleted it.
    expected_index: u64,
}

fn reversals<'a>(
    call: &ApiCall,
    reader: StateReader<'_>,
    edits: &'a [ConfigEntryEdit],
    index: u64,
    may_see: &EntryFilter<'_>,
) -> Result<Vec<EntryReversal<'a>>, ApiError> {
    // A change with a hidden entry is reported as unknown, so that the response reveals nothing about that entry.
    let reversals: Option<Vec<_>> = edits
        .iter()
        .map(|edit| EntryReversal::of(reader, edit))
        .collect();
    let reversals = reversals
        .filter(|all| !all.is_empty() && all.iter().all(|reversal| may_see(reversal.entry)))
        .ok_or_else(|| {
            let text = format!(
                "The history has no change of config entries at index {index} \
                 that this token may read"
            );
            ApiError::not_found("history.change.unknown", text)
        })?;
    for (edit, reversal) in edits.iter().zip(&reversals) {
        let subject = format!("{}/{}", edit.kind, reversal.entry.name);
        let conflict = |reason: &'static str, text: String| {
            Err(ApiError::new(StatusCode::CONFLICT, reason, text))
        };
        if let Some(primary) = primary_datacenter(call, edit.kind) {
            return conflict(
                "history.secondary",
                format!(
                    "{subject} is copied from the primary datacenter: undo the change in {primary}, where it has another index"
                ),
            );
        }
        let later = edit.after.version.replaced_index;
        if later > 0 {
            return conflict(
                "history.changed_since",
                format!(
                    "{subject} was changed again at index {later}: roll the entry back to an earlier version instead"
                ),
            );
        }
        if !reversal.is_deletion && lacks_secret(reversal.entry) {
            return conflict(
                "history.secret",
                format!(
                    "The history does not store the secret of {subject}: write the entry again from its source"
                ),
            );
        }
    }
    Ok(reversals)
}

impl<'a> EntryReversal<'a> {
    /// Returns `None` if the version before the change has been discarded.
    fn of(reader: StateReader<'_>, edit: &'a ConfigEntryEdit) -> Option<Self> {
        let is_deletion = edit.after.version.created;
        let version = if is_deletion {
            &edit.after
        } else {
            edit.before.as_ref()?
        };
        let current = reader.config_entry(edit.kind, &edit.name).rows;
        Some(Self {
            entry: version.entry.as_ref()?,
            is_deletion,
            expected_index: current.map_or(0, |entry| entry.modify_index),
        })
    }

    fn write(&self, json: &mut JsonWriter) {
        json.object(|json| {
            json.key("Verb")
                .string(if self.is_deletion { "delete" } else { "set" });
            self.entry.write(json.key("Entry"));
            json.key("Index").number(self.expected_index);
        });
    }
}

fn lacks_secret(entry: &ParsedConfigEntry) -> bool {
    entry.stored_secret().is_some()
}

/// Returns the primary datacenter if entries of `kind` are copied from there. Local indexes are then not valid for a
/// compare-and-set.
fn primary_datacenter(call: &ApiCall, kind: Kind) -> Option<&str> {
    let deps = &call.api.deps;
    (deps.primary.is_some() && kind.is_shared()).then_some(deps.info.primary_datacenter.as_str())
}
