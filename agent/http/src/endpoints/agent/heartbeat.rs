//! Handler for `/v1/agent/service/heartbeat/`, used by `weft run`.
//!
//! The response reports the status of the service's proxy, limited to what a token with write access to only that
//! service may see.

use weft_catalog::acl::{AclAccess, AclResource};
use weft_config::definition::sidecar;
use weft_config::definition::supervised::HeartbeatResponse;
use weft_mesh::ProblemSeverity;

use super::agent_service::require_write;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

pub(crate) async fn record(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = call.required_name("Missing service ID")?;
    require_write(&call, &id)?;
    let deps = &call.api.deps;
    deps.local.record_heartbeat(&id).await?;
    // A worker has no separate sidecar: its registration is the proxy, so fall back to the service ID.
    let sidecar = deps
        .local
        .registration(&sidecar::id_of(&id))
        .filter(|local| local.is_sidecar);
    let proxy_id: &str = sidecar.as_ref().map_or(&*id, |local| &*local.service.id);
    let mut response = HeartbeatResponse {
        in_sync: deps.local.is_in_sync(proxy_id),
        ..HeartbeatResponse::default()
    };
    if call.query.has("open-requests") {
        response.open_requests = deps.mesh.open_inbound(proxy_id).await;
    }
    if let Some(proxy) = deps.mesh.status().iter().find(|proxy| proxy.id == proxy_id) {
        response.has_certificate = !proxy.leaf_serial.is_empty();
        let critical = proxy
            .problems
            .iter()
            .filter(|problem| problem.severity == ProblemSeverity::Critical);
        response.problems = critical.map(|problem| problem.detail.clone()).collect();
        let unavailable = proxy.upstreams.iter().filter(|upstream| {
            !upstream.has_endpoints()
                && call.guard.allows(
                    AclResource::Service,
                    upstream.name.as_bytes(),
                    AclAccess::Read,
                )
        });
        response.unavailable_upstreams =
            unavailable.map(|upstream| upstream.name.clone()).collect();
    }
    Ok(ApiReply::json(serde_json::json!(response).to_string()))
}
