//! Handlers for `/v1/agent/check*`.
//!
//! They register, list and deregister this agent's checks, and update the status of TTL checks. Checks are not run
//! here.
//!
//! See the Consul HTTP API docs, "Check - Agent".

use http::StatusCode;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_config::definition::{CheckDefinition, CheckStatus, RegistrationSource, UnknownKeys};
use weft_proto::json::{JsonObject, records};
use weft_proto::v1;

use crate::request::body::schemas;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;
use crate::request::rows::RowSelection;

/// Requires write access to the check's service, or to this node for a node check. An unknown service needs no
/// permission, because the registration fails.
fn require(call: &ApiCall, service_id: &str, given_id: &str) -> Result<(), ApiError> {
    let guard = &call.guard;
    let deps = &call.api.deps;
    if service_id.is_empty() {
        let node = deps.info.node_name.as_bytes();
        return guard.require(AclResource::Node, node, AclAccess::Write);
    }
    match deps.local.service(service_id) {
        None => Ok(()),
        Some((local, _)) => guard.require_for_id(
            AclResource::Service,
            &local.service.qualified_name(),
            given_id,
            AclAccess::Write,
        ),
    }
}

/// Requires write access to an existing check. No permission is needed for an unknown check, because there is nothing
/// to modify.
pub(crate) fn require_on(call: &ApiCall, id: &str) -> Result<(), ApiError> {
    match call.api.deps.local.check(id) {
        None => Ok(()),
        Some(check) => require(call, &check.record.service_id, id),
    }
}

pub(crate) async fn register(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let body = call.json(&schemas::agent::CHECK).await?;
    let mut check = CheckDefinition::parse_in(call.namespace(), &body, UnknownKeys::Ignore)?;
    require(&call, &check.service_id, &check.service_id)?;
    // The ID may belong to an existing check of another service. Replacing that check requires write access to both
    // services.
    require_on(&call, &check.id)?;
    if let Some(need) = check.platform_need() {
        super::agent_service::require_platform("service.setting", need)?;
    }
    if check.token.is_empty() {
        call.sent_token().clone_into(&mut check.token);
    }
    let reply = ApiReply::empty().applied(check.extensions());
    call.api
        .deps
        .local
        .register_check(check, RegistrationSource::Api)
        .await?;
    Ok(reply)
}

pub(crate) async fn deregister(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = call.required_name_or(StatusCode::NOT_FOUND, "Missing check ID")?;
    require_on(&call, &id)?;
    call.api.deps.local.deregister_check(&id).await?;
    Ok(ApiReply::empty())
}

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let selection = RowSelection::parse::<v1::Check>(&call)?;
    let checks = call.api.deps.local.checks();
    let shown = checks.iter().filter(|(_, check)| {
        let record = &check.record;
        if !call.lists(record.service()) || !selection.matches_filter(record) {
            false
        } else if record.service_name.is_empty() {
            call.guard
                .may_read(AclResource::Node, record.node.as_bytes())
        } else {
            call.guard.may_read(
                AclResource::Service,
                record.qualified_service_name().as_bytes(),
            )
        }
    });
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            for (id, check) in shown {
                records::check(json.dynamic_key(call.listed_name(id)), &check.record);
            }
        });
    });
    Ok(call.mark_filtered(reply))
}

pub(crate) async fn pass(call: ApiCall) -> Result<ApiReply, ApiError> {
    report(call, CheckStatus::Passing).await
}

pub(crate) async fn warn(call: ApiCall) -> Result<ApiReply, ApiError> {
    report(call, CheckStatus::Warning).await
}

pub(crate) async fn fail(call: ApiCall) -> Result<ApiReply, ApiError> {
    report(call, CheckStatus::Critical).await
}

async fn report(call: ApiCall, status: CheckStatus) -> Result<ApiReply, ApiError> {
    let id = call.required_name_or(StatusCode::NOT_FOUND, "Missing check ID")?;
    require_on(&call, &id)?;
    let note = call.query.get("note").unwrap_or_default();
    call.api.deps.local.update_ttl(&id, status, note).await?;
    Ok(ApiReply::empty())
}

pub(crate) async fn update(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = call.required_name_or(StatusCode::NOT_FOUND, "Missing check ID")?;
    let body = call.json(&schemas::agent::CHECK_UPDATE).await?;
    let object = JsonObject::root(&body)?;
    let word = object.text("Status")?;
    let output = object.text("Output")?;
    let status = CheckStatus::parse(&word).ok_or_else(|| {
        ApiError::bad_request(
            "local.check.status",
            format!("Invalid check status: '{word}'"),
        )
    })?;
    require_on(&call, &id)?;
    call.api.deps.local.update_ttl(&id, status, &output).await?;
    Ok(ApiReply::empty())
}
