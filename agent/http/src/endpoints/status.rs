//! `/v1/status/*`: answered without a leader.
//!
//! Owns: the two status endpoints.
//! Never: waits.
//! Source: Consul HTTP API, "Status".

use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

pub(crate) async fn leader(call: ApiCall) -> Result<ApiReply, ApiError> {
    let leader = call.api.deps.operator.leader().unwrap_or_default();
    Ok(ApiReply::json_from(|json| json.string(&leader)))
}

pub(crate) async fn peers(call: ApiCall) -> Result<ApiReply, ApiError> {
    let peers = call.api.deps.operator.peers();
    Ok(ApiReply::json_from(|json| json.strings(&peers)))
}
