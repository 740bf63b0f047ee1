//! Handlers for `/v1/operator/*`, including Raft membership and the autopilot configuration.
//!
//! Membership changes are validated and performed by the leader.
//!
//! See the Consul HTTP API docs, "Operator".

pub(crate) mod autopilot;
pub(crate) mod cluster_ca;
pub(crate) mod join_token;
pub(crate) mod keyring;
pub(crate) mod machine;
pub(crate) mod migration;
pub(crate) mod namespace_grant;
pub(crate) mod replicated_rows;
pub(crate) mod revoke;
pub(crate) mod upgrade;

use std::time::Duration;

use weft_catalog::ReadTrace;
use weft_proto::duration;
use weft_proto::json::{JsonObject, JsonWriter, input};
use weft_proto::v1::{self, stamped::Command};

use crate::request::body::schemas;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Raft protocol version that Consul's tools expect for servers with UUID IDs.
const RAFT_PROTOCOL: &str = "3";

pub(crate) async fn raft_configuration(call: ApiCall) -> Result<ApiReply, ApiError> {
    call.options()?;
    let peers = call
        .api
        .deps
        .operator
        .raft_configuration(call.query.has("stale"))
        .await?;
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Servers").list(&peers.peers, write_peer);
            json.key("Index").number(peers.index);
        });
    }))
}

fn write_peer(json: &mut JsonWriter, peer: &v1::RaftPeer) {
    json.object(|json| {
        json.key("ID").string(&peer.raft_id);
        json.key("Node").string(&peer.node_name);
        json.key("Address").string(&peer.address);
        json.key("Leader").boolean(peer.leader);
        json.key("ProtocolVersion").string(RAFT_PROTOCOL);
        json.key("LastIndex").number(peer.last_index);
        json.key("Voter").boolean(peer.voter);
    });
}

pub(crate) async fn remove_peer(call: ApiCall) -> Result<ApiReply, ApiError> {
    let given = |name| {
        call.query
            .get(name)
            .filter(|value| !value.is_empty())
            .map(str::to_owned)
    };
    let id = given("id");
    let address = given("address");
    match (&id, &address) {
        (None, None) => {
            let text = "Must specify either ?id with the server's ID or ?address with IP:port of peer to remove";
            return Err(ApiError::bad_request("operator.peer.missing", text));
        }
        (Some(_), Some(_)) => {
            let text = "Must specify only one of ?id or ?address";
            return Err(ApiError::bad_request("operator.peer.both", text));
        }
        _ => {}
    }
    let removed = call.api.deps.operator.remove_peer(id, address).await;
    removed.map_err(|error| ApiError::from(error).into_internal())?;
    Ok(ApiReply::empty())
}

pub(crate) async fn transfer_leader(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = call
        .query
        .get("id")
        .filter(|id| !id.is_empty())
        .map(str::to_owned);
    let transferred = call.api.deps.operator.transfer_leader(id).await;
    transferred.map_err(|error| ApiError::from(error).into_internal())?;
    Ok(ApiReply::json_from(|json| {
        json.object(|json| json.key("Success").boolean(true))
    }))
}

async fn current(call: &ApiCall) -> Result<v1::AutopilotConfig, ApiError> {
    let options = call.options()?;
    let backend = &call.api.deps.backend;
    call.barrier(options.consistency).await?;
    Ok(backend.state().read(&ReadTrace::off()).autopilot().rows)
}

pub(crate) async fn autopilot(call: ApiCall) -> Result<ApiReply, ApiError> {
    let config = current(&call).await?;
    Ok(ApiReply::json_from(|json| write_autopilot(json, &config)))
}

fn write_autopilot(json: &mut JsonWriter, config: &v1::AutopilotConfig) {
    let text = |millis| duration::format(Duration::from_millis(millis));
    json.object(|json| {
        json.key("CleanupDeadServers")
            .boolean(config.cleanup_dead_servers);
        json.key("LastContactThreshold")
            .string(&text(config.last_contact_threshold_millis));
        json.key("MaxTrailingLogs").number(config.max_trailing_logs);
        json.key("MinQuorum").number(config.min_quorum.into());
        json.key("ServerStabilizationTime")
            .string(&text(config.server_stabilization_millis));
        json.key("RedundancyZoneTag").string("");
        json.key("DisableUpgradeMigration").boolean(false);
        json.key("UpgradeVersionTag").string("");
        json.key("CreateIndex").number(config.create_index);
        json.key("ModifyIndex").number(config.modify_index);
    });
}

pub(crate) async fn set_autopilot(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let body = call.json(&schemas::operator::AUTOPILOT).await?;
    let mut config = input::autopilot(&JsonObject::root(&body)?, &current(&call).await?)?;
    if let Some(text) = call.query.get("cas") {
        config.cas = true;
        config.expect_modify_index = text.parse().map_err(|_| {
            ApiError::bad_request(
                "operator.cas",
                format!("Error parsing cas value: {text:?} is not an unsigned number"),
            )
        })?;
    }
    let outcome = call.write(Command::Autopilot(config)).await?;
    Ok(ApiReply::json_bool(!matches!(
        outcome.result,
        Some(v1::outcome::Result::Applied(false))
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_cluster::{OperatorError, WriteError};

    #[test]
    fn unknown_operator_outcome_maps_to_same_error_as_unknown_write() {
        let as_write = ApiError::from(WriteError::Unknown("the leader died".into()));
        let as_operator = ApiError::from(OperatorError::Unknown("the leader died".into()));
        assert_eq!(as_operator, as_write);
        let refused = ApiError::from(OperatorError::Failed("refused: no such voter".into()));
        assert_eq!(refused.reason, "operator.failed");
    }
}
