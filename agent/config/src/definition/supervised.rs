//! Constants and types shared by `weft run` and the agent for supervised services.
//!
//! Includes the names and strings that identify these services' checks, and the heartbeat response.

use serde::{Deserialize, Serialize};
use weft_proto::v1;

/// Name of the check that `weft run` registers.
pub const RUN_CHECK: &str = "weft run";
/// Prefix of the `weft run` check's output until the check passes for the first time.
pub const STARTING: &str = "weft run is waiting for the program to start";
/// Reason and output of maintenance mode during a drain. Also the prefix of the `weft run` check's output if the check
/// fails during the drain.
pub const STOPPING: &str = "weft run is stopping the program";
/// Metadata key that marks a worker's proxy. A worker only makes outbound calls, so its proxy has no port and no
/// service instance.
pub const WORKER_META: &str = "weft-worker";

/// Returns `true` if `service` is a worker's proxy, which must not be returned to callers as an endpoint.
#[must_use]
pub fn is_worker(service: &v1::Service) -> bool {
    service.port == 0 && service.meta.contains_key(WORKER_META)
}

/// Returns `true` if this maintenance reason was set by `weft run` rather than by an operator.
#[must_use]
pub fn is_drain_reason(reason: &str) -> bool {
    // Version 0.1.0 uses the second string as its reason.
    reason == STOPPING || reason == "weft run stops it"
}

/// The state of a service's proxy, in the response to `PUT /v1/agent/service/heartbeat/ID`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct HeartbeatResponse {
    /// True if the proxy and the current status of its checks are synced to the catalog.
    pub in_sync: bool,
    pub has_certificate: bool,
    /// Problems that prevent the proxy from forwarding traffic.
    pub problems: Vec<String>,
    /// Upstreams without a healthy instance. Includes only upstreams that the token may read.
    pub unavailable_upstreams: Vec<String>,
    /// Number of inbound HTTP requests and TCP connections in flight. `None` if unknown or not requested.
    pub open_requests: Option<u64>,
}
