//! Handlers for `/v1/agent/token/<name>`, which sets an agent token, and `/v1/agent/acl/report`, which lists the
//! requests that `default_policy = "deny"` would reject.
//!
//! Tokens are stored by [`weft_acl::AccessControl`].
//!
//! See the Consul HTTP API docs, "Agent".

use weft_acl::{DefaultAllowed, TokenSlot};
use weft_catalog::acl::{AclAccess, AclResource};
use weft_cluster::RelayBody;
use weft_identity::Secret;
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::json::{DecodeError, JsonObject, JsonWriter, decode};

use super::endpoint::{decode_body, require_enabled};
use super::request_body::AclRequestBody;
use crate::api::HttpApi;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Makes the token in the request body available for connecting to the servers, before the request is authorized.
///
/// An `auto_encrypt` agent with an expired token cannot connect to any server. Without this step, it could not verify
/// the token of the operator who is replacing the expired token.
pub(crate) async fn offer_for_admission(
    api: &HttpApi,
    body: RelayBody,
) -> Result<RelayBody, ApiError> {
    let body = api.read_whole(body, api.limits().max_body_bytes).await?;
    // Ignore parse errors here, because the handler rejects an invalid body later.
    if let Ok(token) = decode::parse(&body).and_then(|body| secret(&JsonObject::root(&body)?)) {
        api.deps.access.offer_token(token);
    }
    Ok(RelayBody::Whole(body))
}

pub(crate) async fn set(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    let node = call.api.deps.info.node_name.as_bytes();
    call.guard
        .require(AclResource::Agent, node, AclAccess::Write)?;
    let token = decode_body(&mut call, AclRequestBody::AgentToken, secret).await?;
    let name = call.path_name()?;
    let slot = TokenSlot::from_path(&name).ok_or_else(|| {
        ApiError::not_found(
            "acl.token_slot.unknown",
            format!("Token {name:?} is unknown"),
        )
    })?;
    let access = &call.api.deps.access;
    access.set_token(slot, token.reveal()).map_err(|error| {
        let text =
            format!("The token is in effect until this agent stops, but was not saved: {error}");
        ApiError::internal("acl.token_slot.not_saved", text)
    })?;
    tracing::info!(acl.slot = %name, "the agent's token was changed");
    Ok(ApiReply::empty())
}

fn secret(object: &JsonObject<'_>) -> Result<Secret<String>, DecodeError> {
    object.text("Token").map(Secret::new)
}

pub(crate) async fn report(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    let requests = call.api.deps.access.report();
    Ok(ApiReply::json_from(|json| json.list(&requests, write_row)))
}

fn write_row(json: &mut JsonWriter, row: &DefaultAllowed) {
    json.object(|json| {
        json.key("AccessorID").string(&row.accessor_id);
        json.key("Description").string(&row.description);
        let source = row.source.map(|address| address.to_string());
        json.key("Source").string(&source.unwrap_or_default());
        json.key("Resource").string(row.resource);
        json.key("Access").string(row.access);
        json.key("Name").string(&row.name);
        json.key("Count").number(row.count);
        let last = rfc3339(UnixMillis(row.last_millis));
        json.key("LastTime").string(&last);
    });
}
