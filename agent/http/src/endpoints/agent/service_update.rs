//! Handler for `/v1/agent/service/update/`, which changes the tags, metadata and weights of a local service in place.

use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::mesh;
use weft_config::definition::InPlaceUpdate;
use weft_local::InPlaceUpdateOptions;

use super::agent_service;
use super::service_view::ServiceView;
use crate::request::body::schemas;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

const INVALID: &str = "service.update.invalid";

pub(crate) async fn update(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = call.required_name("Missing service ID")?;
    let body = call.optional_json(&schemas::agent::SERVICE_UPDATE).await?;
    let update = InPlaceUpdate::parse(&body)?;
    let here = &call.api.deps.info.datacenter;
    if call
        .query
        .get("dc")
        .is_some_and(|name| !name.is_empty() && !name.eq_ignore_ascii_case(here))
    {
        let text = format!(
            "?dc names another datacenter than {here}: send the update to the instance's own agent"
        );
        return Err(ApiError::bad_request(INVALID, text));
    }
    let reset = agent_service::flag(&call, "reset", INVALID)?;
    if update.is_empty() && !reset {
        return Err(ApiError::bad_request(
            "service.update.empty",
            "The update changes nothing: set AddTags, RemoveTags, SetMeta, RemoveMeta or Weights, or add ?reset",
        ));
    }
    let expected_hash = expected_hash(&call, &id).await?;
    // Authorize after the last wait, because the ID may meanwhile belong to a service with another name.
    authorize(&call, &id)?;
    let options = InPlaceUpdateOptions {
        expected_hash: expected_hash.as_deref(),
        reset,
    };
    let local = &call.api.deps.local;
    let sources = local.update_service(&id, &update, options).await?;
    let reply = ServiceView::of(&call, sources).await.reply(&call, true);
    let parameters = ["cas", "reset"].into_iter();
    let parameters = parameters.filter(|name| call.query.has(name));
    let applied = std::iter::once("update").chain(parameters);
    Ok(reply.applied(applied))
}

/// Requires write access to the service. As in a registration, a proxy also needs write access to its destination,
/// because its tags and weights steer the destination's traffic.
fn authorize(call: &ApiCall, id: &str) -> Result<(), ApiError> {
    agent_service::require_write(call, id)?;
    let local = call.api.deps.local.registration(id);
    match local.and_then(|local| mesh::destination(&local.service)) {
        None => Ok(()),
        Some(name) => call
            .guard
            .require(AclResource::Service, name.as_bytes(), AclAccess::Write),
    }
}

/// Returns the hash that the local state must have for `cas` to hold.
async fn expected_hash(call: &ApiCall, id: &str) -> Result<Option<String>, ApiError> {
    let Some(given) = call.query.get("cas") else {
        return Ok(None);
    };
    if given.len() != 16 || !given.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(ApiError::bad_request(
            INVALID,
            "Invalid value for cas: it must be the ContentHash of the service, which has 16 hexadecimal digits",
        ));
    }
    // The hash that clients see for a proxy also covers config entries, which the local state does not know.
    let current = ServiceView::find(call, id).await;
    let current = current.filter(|view| view.hash == given);
    Ok(Some(current.map_or_else(
        || given.to_owned(),
        |view| view.sources.content_hash,
    )))
}
