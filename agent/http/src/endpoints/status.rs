//! Handlers for `/v1/status/*`. They never block and work without a leader.
//!
//! See the Consul HTTP API docs, "Status".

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
