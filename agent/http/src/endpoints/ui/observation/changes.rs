//! Handler for `/v1/internal/ui/changes`, which lists recent catalog changes and their authors.
//!
//! Servers record the changes while applying the Raft log. This module filters them by the request's parameters and the
//! caller's permissions.

use weft_catalog::acl::AclAccess;
use weft_catalog::config_entry::Kind;
use weft_catalog::{ReadTrace, StateReader};
use weft_cluster::{CatalogChange, ChangeQuery, ChangedKind};
use weft_proto::json::JsonWriter;
use weft_proto::service_name::{WILDCARD, is_default};

use super::{invalid, number, observer};
use crate::auth::change_visibility::{is_change_readable, service_of};
use crate::endpoints::version_origin::token_description;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::namespace::may_see_namespace;
use crate::request::reply::ApiReply;

/// Default value of the `limit` parameter. `CHANGES_MAX` is the upper bound.
const CHANGES: u64 = 100;
const CHANGES_MAX: u64 = 500;

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let limit = number(&call, "limit")?.unwrap_or(CHANGES);
    if !(1..=CHANGES_MAX).contains(&limit) {
        return Err(invalid(format!(
            "limit must be between 1 and {CHANGES_MAX}"
        )));
    }
    let query = ChangeQuery {
        since: number(&call, "since")?.unwrap_or_default(),
        kind: kind(&call)?,
        name: selected_name(&call),
        // Apply the limit after ACL filtering, so that hidden changes do not count towards it.
        limit: usize::MAX,
    };
    let page = observer(&call)?.changes(&query);
    let listed = page.changes.iter().filter(|change| {
        let name = service_of(change);
        name.is_none_or(|name| {
            (!query.name.is_empty() || call.lists(name)) && may_see_namespace(&call, name)
        })
    });
    let changes = listed.filter(|change| {
        let is_visible = may_see_change(&call, change);
        if !is_visible {
            call.guard.count_hidden();
        }
        is_visible
    });
    let changes = changes.take(usize::try_from(limit).unwrap_or_default());
    let state = call.api.deps.backend.state();
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Index").number(page.index);
            json.key("KnownAfter").number(page.known_after);
            json.key("Changes").list(changes, |json, change| {
                write_change(json, &call, reader, change);
            });
        });
    });
    Ok(call.mark_filtered(reply))
}

fn may_see_change(call: &ApiCall, change: &CatalogChange) -> bool {
    is_change_readable(
        change,
        |resource, name| {
            call.guard
                .allows(resource, name.as_bytes(), AclAccess::Read)
        },
        |service| may_see_namespace(call, service),
    )
}

/// Returns the `name` parameter qualified with the request's namespace, as `namespace/service` or
/// `kind/namespace/name`.
fn selected_name(call: &ApiCall) -> String {
    let text = call.query.get("name").unwrap_or_default();
    if is_default(call.namespace()) || call.namespace() == WILDCARD {
        return text.to_owned();
    }
    match text.split_once('/') {
        Some((kind, name)) if Kind::parse(kind).is_ok() => {
            format!("{kind}/{}", call.service_key(name))
        }
        _ => call.service_key(text),
    }
}

/// Returns the display name of the changed record, with the qualified service name replaced by its catalog key.
fn shown_name(change: &CatalogChange) -> String {
    match service_of(change) {
        Some(name) => change.name.replacen(&name.to_string(), &name.key(), 1),
        None => change.name.clone(),
    }
}

fn kind(call: &ApiCall) -> Result<Option<ChangedKind>, ApiError> {
    let Some(text) = call.query.get("kind").filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    let mut kinds = ChangedKind::ALL.into_iter();
    match kinds.find(|kind| kind.as_str() == text) {
        Some(kind) => Ok(Some(kind)),
        None => {
            let known = ChangedKind::ALL.map(ChangedKind::as_str).join(", ");
            Err(invalid(format!("kind {text:?} is not one of: {known}")))
        }
    }
}

fn write_change(
    json: &mut JsonWriter,
    call: &ApiCall,
    reader: StateReader<'_>,
    change: &CatalogChange,
) {
    json.object(|json| {
        json.key("Index").number(change.index);
        json.key("AtMillis").number(change.at_millis);
        json.key("Kind").string(change.kind.as_str());
        json.key("Name").string(&shown_name(change));
        json.key("Node").string(&change.node);
        json.key("AccessorID").string(&change.accessor);
        json.key("Who")
            .string(token_description(call, reader, &change.accessor));
        json.key("Summary").string(&change.summary);
        for (name, record) in [("Before", &change.before), ("After", &change.after)] {
            if record.is_empty() {
                json.key(name).null()
            } else {
                json.key(name).raw(record)
            }
        }
    });
}
