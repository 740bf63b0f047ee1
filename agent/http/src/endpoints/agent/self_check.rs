//! Handlers for `/v1/agent/findings`, `/v1/agent/history` and `/v1/agent/own-tokens`. They provide data for `weft
//! check` that no other endpoint exposes.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use hyper::StatusCode;
use weft_acl::{TokenError, TokenSlot};
use weft_catalog::acl::{AclAccess, AclResource, Authorizer};
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::service_name::ServiceName;

use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::namespace::may_see_namespace;
use crate::request::reply::ApiReply;

/// Maximum number of service tokens to check.
const SERVICE_TOKENS_MAX: usize = 64;
/// Checks with details that are safe to show without a token. They only contain server addresses, which are already
/// public through `/v1/status/peers`.
const PUBLIC_CHECKS: [&str; 2] = ["servers.reachable", "views.served"];

/// Lists this agent's failing diagnostics. Only local clients may call it. It is intended for clients that have no
/// token, or a token that the agent cannot verify.
pub(crate) async fn findings(call: ApiCall) -> Result<ApiReply, ApiError> {
    let own = call.api.deps.membership.local().address;
    let is_here = |client: std::net::IpAddr| {
        client.to_canonical().is_loopback() || client.to_canonical() == own.ip()
    };
    if call.forwarding_node().is_some() || !call.client_address().is_none_or(is_here) {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "check.not_local",
            "only programs on the agent's machine may read this",
        ));
    }
    let found = match call.api.diagnostics() {
        Some(diagnostics) => diagnostics.passive_findings().await,
        None => None,
    };
    let found = found.ok_or_else(|| {
        ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "check.pending",
            "the agent's checks have not finished yet; retry",
        )
    })?;
    let mut seen = BTreeSet::new();
    let rows = found
        .iter()
        .filter(|finding| PUBLIC_CHECKS.contains(&finding.id.as_str()) || seen.insert(&finding.id));
    let rows: Vec<_> = rows.collect();
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Findings").list(&rows, |json, finding| {
                let is_public = PUBLIC_CHECKS.contains(&finding.id.as_str());
                let general = format!("this condition is not met: {}", finding.condition);
                json.object(|json| {
                    json.key("ID").string(&finding.id);
                    json.key("Status").string(&finding.status);
                    json.key("Detail")
                        .string(if is_public { &finding.detail } else { &general });
                    json.key("Hint")
                        .string(if is_public { &finding.hint } else { "" });
                });
            });
        });
    }))
}

/// Returns the agent's diagnostics history, or `null` while the agent is starting or stopping.
pub(crate) async fn history(call: ApiCall) -> Result<ApiReply, ApiError> {
    call.api.deps.mesh.refresh_telemetry().await;
    let is_visible = |key: &str| may_see_namespace(&call, ServiceName::parse(key));
    let history = call
        .api
        .diagnostics()
        .map(|diagnostics| diagnostics.history(&is_visible));
    let history = history.unwrap_or_default().to_string();
    Ok(ApiReply::json_from(|json| json.raw(&history)))
}

/// Reports the current status of each token that this agent uses, as resolved by the servers. The list is empty if ACLs
/// are disabled.
pub(crate) async fn own_tokens(call: ApiCall) -> Result<ApiReply, ApiError> {
    let deps = &call.api.deps;
    let access = &call.api.deps.access;
    let slots = [
        ("agent", TokenSlot::Agent),
        ("dns", TokenSlot::Dns),
        ("default", TokenSlot::Default),
        ("replication", TokenSlot::Replication),
    ];
    let own = slots
        .into_iter()
        .map(|(usage, slot)| (usage, String::new(), access.token(slot)));
    let own =
        own.filter(|(usage, _, secret)| !secret.is_empty() || matches!(*usage, "agent" | "dns"));
    let of_services = deps
        .local
        .tokens_by_service()
        .into_iter()
        .filter(|(service, _)| may_see_namespace(&call, ServiceName::parse(service)))
        .take(SERVICE_TOKENS_MAX);
    let all = own
        .chain(of_services.map(|(service, secret)| ("service", service, secret)))
        .filter(|_| access.is_enabled());
    let rows = join_all(all.map(async |(usage, service, secret)| {
        (usage, service, access.current_authorizer(&secret).await)
    }))
    .await;
    let suffices = |usage: &str, service: &str, token: &Arc<dyn Authorizer>| match usage {
        "agent" => {
            token
                .allows(
                    AclResource::Node,
                    deps.info.node_name.as_bytes(),
                    AclAccess::Write,
                )
                .allowed
        }
        "dns" => [AclResource::Service, AclResource::Node]
            .into_iter()
            .all(|resource| token.allows_any(resource, AclAccess::Read)),
        "service" => {
            token
                .allows(AclResource::Service, service.as_bytes(), AclAccess::Write)
                .allowed
        }
        _ => true,
    };
    Ok(ApiReply::json_from(|json| {
        json.list(&rows, |json, (usage, service, token)| {
            json.object(|json| {
                json.key("Use").string(usage);
                json.key("Service")
                    .string(&ServiceName::parse(service).key());
                json.key("State").string(match token {
                    Ok(token) if suffices(usage, service, token) => "valid",
                    Ok(_) => "insufficient",
                    Err(TokenError::Unknown) => "gone",
                    Err(TokenError::Unavailable(_)) => "unknown",
                });
                let expires = token
                    .as_ref()
                    .ok()
                    .and_then(|token| token.token())
                    .map(|token| token.expires_millis);
                if let Some(expires @ 1..) = expires {
                    json.key("ExpirationTime")
                        .string(&rfc3339(UnixMillis(expires)));
                }
            });
        });
    }))
}
