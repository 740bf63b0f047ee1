//! Handlers that create, replace and delete intentions, either by source and destination name or by ID.

use serde_json::json;
use weft_catalog::ReadTrace;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::config_entry::Kind;
use weft_cluster::ReadConsistency;
use weft_proto::clock::rfc3339;
use weft_proto::ids;
use weft_proto::service_name::ServiceName;

use super::body::{named, parse_legacy_intention, read_source};
use super::change::{IntentionChange, write};
use super::row::{IntentionRow, UUID_CHARS, rows};
use super::service_name::{service_name, with_namespace};
use crate::endpoints::config::proxy_wait::{ConcernedProxies, ProxyWait};
use crate::request::body::schemas;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

pub(crate) async fn put_exact(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let wait = ProxyWait::prepare(&call)?;
    let source = service_name(&call, "source")?;
    let destination = service_name(&call, "destination")?;
    let body = call.json(&schemas::mesh::EXACT_INTENTION).await?;
    let mut wanted = read_source(&body)?;
    for (side, key) in [("Source", &source), ("Destination", &destination)] {
        let written = named(&body, side, ServiceName::parse(key));
        if !written.to_string().eq_ignore_ascii_case(key) {
            let text =
                format!("{side}Name and {side}NS must be the same as in the URL, or omitted");
            return Err(ApiError::bad_request("intention.exact", text));
        }
    }
    wanted.insert("Name".to_owned(), json!(source));
    write(&call, &destination, IntentionChange::Put(wanted)).await?;
    let reply = ApiReply::json_bool(true);
    wait.finish(&call, reply, concerned(&destination)).await
}

pub(crate) async fn delete_exact(call: ApiCall) -> Result<ApiReply, ApiError> {
    let wait = ProxyWait::prepare(&call)?;
    let source = service_name(&call, "source")?;
    let destination = service_name(&call, "destination")?;
    write(&call, &destination, IntentionChange::Remove { source }).await?;
    let reply = ApiReply::json_bool(true);
    wait.finish(&call, reply, concerned(&destination)).await
}

pub(crate) async fn create(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let wait = ProxyWait::prepare(&call)?;
    let body = call
        .json(&schemas::mesh::LEGACY_INTENTION)
        .await
        .map_err(ApiError::into_internal)?;
    let unnamed = ServiceName::new(call.namespace(), "");
    let (mut wanted, destination) = parse_legacy_intention(&body, [unnamed; 2])?;
    let name = wanted["Name"].as_str().unwrap_or_default().to_owned();
    // Authorize before checking for duplicates, because the duplicate error would reveal an intention that the caller
    // may not read.
    call.guard.require(
        AclResource::Intention,
        destination.as_bytes(),
        AclAccess::Write,
    )?;
    if let Some(known) = find(&call, |row| same_pair(row, &name, &destination)).await? {
        let text = format!(
            "duplicate intention found: {} {} => {} (ID: {}, Precedence: {})",
            known.action.to_uppercase(),
            with_namespace(&known.source),
            with_namespace(&known.destination),
            known.id,
            known.precedence
        );
        return Err(ApiError::internal("intention.duplicate", text));
    }
    let id = ids::new_uuid();
    let now = rfc3339(call.api.deps.clock.wall());
    wanted.insert("LegacyID".to_owned(), json!(id));
    wanted.insert("LegacyCreateTime".to_owned(), json!(now));
    wanted.insert("LegacyUpdateTime".to_owned(), json!(now));
    write(&call, &destination, IntentionChange::Put(wanted)).await?;
    let reply = ApiReply::json_from(|json| json.object(|json| json.key("ID").string(&id)));
    wait.finish(&call, reply, concerned(&destination)).await
}

pub(crate) async fn update(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let wait = ProxyWait::prepare(&call)?;
    let id = call.path_name()?;
    let body = call.json(&schemas::mesh::LEGACY_INTENTION).await?;
    let known = by_id(&call, &id).await?.ok_or_else(|| {
        ApiError::internal(
            "intention.unknown",
            format!("Cannot modify non-existent intention: '{id}'"),
        )
    })?;
    let names = [&known.source, &known.destination].map(|key| ServiceName::parse(key));
    let (mut wanted, destination) = parse_legacy_intention(&body, names)?;
    if !destination.eq_ignore_ascii_case(&known.destination) {
        let text = "Cannot modify DestinationName for an intention once it exists.";
        return Err(ApiError::bad_request("intention.moved", text));
    }
    if !wanted["Name"]
        .as_str()
        .unwrap_or_default()
        .eq_ignore_ascii_case(&known.source)
    {
        write(
            &call,
            &destination,
            IntentionChange::Remove {
                source: known.source.clone(),
            },
        )
        .await?;
    }
    wanted.insert("LegacyID".to_owned(), json!(id));
    wanted.insert("LegacyCreateTime".to_owned(), json!(known.created));
    wanted.insert(
        "LegacyUpdateTime".to_owned(),
        json!(rfc3339(call.api.deps.clock.wall())),
    );
    write(&call, &destination, IntentionChange::Put(wanted)).await?;
    let reply = ApiReply::json_from(|json| json.object(|json| json.key("ID").string(&id)));
    wait.finish(&call, reply, concerned(&destination)).await
}

pub(crate) async fn delete(call: ApiCall) -> Result<ApiReply, ApiError> {
    let wait = ProxyWait::prepare(&call)?;
    let id = call.path_name()?;
    let known = by_id(&call, &id).await?.ok_or_else(|| {
        ApiError::internal(
            "intention.unknown",
            format!("Cannot delete non-existent intention: '{id}'"),
        )
    })?;
    write(
        &call,
        &known.destination,
        IntentionChange::Remove {
            source: known.source,
        },
    )
    .await?;
    let reply = ApiReply::json_bool(true);
    wait.finish(&call, reply, concerned(&known.destination))
        .await
}

/// Returns the proxies affected by a change to the intentions of `destination`.
fn concerned(destination: &str) -> ConcernedProxies<'_> {
    ConcernedProxies::of_entry(Kind::ServiceIntentions, destination)
}

/// An existing intention.
struct ExistingIntention {
    id: String,
    source: String,
    destination: String,
    action: String,
    precedence: u32,
    created: String,
}

fn same_pair(row: &IntentionRow<'_>, source: &str, destination: &str) -> bool {
    row.source().name.eq_ignore_ascii_case(source)
        && row.source().peer.is_empty()
        && row
            .entry
            .service_name()
            .to_string()
            .eq_ignore_ascii_case(destination)
}

async fn by_id(call: &ApiCall, id: &str) -> Result<Option<ExistingIntention>, ApiError> {
    if id.len() != UUID_CHARS {
        let text = "Intention lookup failed: failed intention lookup: index error: UUID must be 36 characters";
        return Err(ApiError::internal("intention.id", text));
    }
    find(call, |row| row.source().legacy_id == id).await
}

async fn find(
    call: &ApiCall,
    is: impl Fn(&IntentionRow<'_>) -> bool,
) -> Result<Option<ExistingIntention>, ApiError> {
    call.barrier(ReadConsistency::Default).await?;
    let state = call.api.deps.backend.state();
    let trace = ReadTrace::off();
    let entries = state
        .read(&trace)
        .config_entries(Kind::ServiceIntentions)
        .rows;
    let found = rows(entries).into_iter().find(is);
    Ok(found.map(|row| ExistingIntention {
        id: row.source().legacy_id.clone(),
        source: row.source().name.clone(),
        destination: row.entry.service_name().to_string(),
        action: row.source().action.clone(),
        precedence: row.source().precedence,
        created: row.source().legacy_create_time.clone(),
    }))
}
