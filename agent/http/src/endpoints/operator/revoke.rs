//! `/v1/operator/revoked*`: machines that are locked out. Not in Consul.
//!
//! Owns: the order of the steps. Each can be repeated, so an interrupted request is sent again.
//! Never: refuses a connection or a renewal; the servers do, by the record that the first step writes.

use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::{CatalogState, FINALIZE_HINT, REVOCATION_MIN_VERSION, ReadTrace};
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_proto::v1::ca_reply::Result as CaResult;
use weft_proto::v1::ca_request::Op;
use weft_proto::v1::stamped::Command;

use crate::endpoints::connect::connect_ca::call_ca;
use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

pub(crate) async fn revoke(call: ApiCall) -> Result<ApiReply, ApiError> {
    let node = requested_node(&call)?;
    let state = call.api.deps.backend.state();
    check_is_client_agent(&call, &state, &node)?;
    let has_mesh = state.read(&ReadTrace::off()).mesh_ca().rows.is_some();
    let services = if has_mesh {
        leaves_of(&call, &node).await?
    } else {
        Vec::new()
    };
    let command = v1::RevokeNode {
        node: node.clone(),
        services,
        undo: false,
    };
    call.write(Command::RevokeNode(command.clone())).await?;
    let tokens = delete_tokens(&call, &node).await?;
    // A registration that was in flight may have created the node again.
    call.write(Command::RevokeNode(command)).await?;
    let (state, trace) = (call.api.deps.backend.state(), ReadTrace::off());
    let rows = state.read(&trace).revoked_nodes().rows;
    let row = rows.iter().find(|row| row.node.eq_ignore_ascii_case(&node));
    let services = row
        .filter(|_| has_mesh)
        .map(|row| row.services.clone())
        .unwrap_or_default();
    for service in services.iter().cloned() {
        call_ca(
            &call,
            Op::CutOff(v1::CaCutOff {
                service,
                datacenter: String::new(),
            }),
        )
        .await?;
    }
    tracing::warn!(node.name = %node, tokens = tokens.len(), services = services.len(), "revoked a machine");
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Node").string(&node);
            json.key("DeletedTokens").strings(&tokens);
            json.key("CutOffServices").strings(&services);
        });
    }))
}

pub(crate) async fn undo(call: ApiCall) -> Result<ApiReply, ApiError> {
    let command = v1::RevokeNode {
        node: requested_node(&call)?,
        services: Vec::new(),
        undo: true,
    };
    call.write(Command::RevokeNode(command)).await?;
    Ok(ApiReply::json_bool(true))
}

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.revoked_nodes();
        let reply = ApiReply::json_from(|json| {
            json.list(&answer.rows, |json, row| {
                json.object(|json| {
                    json.key("Node").string(&row.node);
                    json.key("RevokedAt")
                        .string(&rfc3339(UnixMillis(row.revoked_millis)));
                    json.key("HasSuccessor")
                        .boolean(!row.successor_key.is_empty());
                });
            });
        });
        ReadResult::coarse(answer.index.get(), reply)
    })
    .await
}

fn requested_node(call: &ApiCall) -> Result<String, ApiError> {
    call.guard
        .require(AclResource::Operator, b"", AclAccess::Write)?;
    call.guard
        .require(AclResource::Acl, b"", AclAccess::Write)?;
    if call.api.deps.backend.state().cluster_version() < REVOCATION_MIN_VERSION {
        return Err(ApiError::internal(
            "revoke.not_ready",
            format!("Machines cannot be revoked yet: {FINALIZE_HINT}"),
        ));
    }
    call.required_name("Missing node name")
}

fn check_is_client_agent(call: &ApiCall, state: &CatalogState, node: &str) -> Result<(), ApiError> {
    let trace = ReadTrace::off();
    let servers = state.read(&trace).service_instances("consul").rows;
    if node.eq_ignore_ascii_case(&call.api.deps.info.node_name)
        || servers
            .iter()
            .any(|server| server.node.name.eq_ignore_ascii_case(node))
    {
        let text = format!(
            "{node} is a server, whose disk has the keys of the whole cluster. Revoking it would not lock it out: run `weft tls ca replace`, as \"Set up TLS\" in the guide describes"
        );
        return Err(ApiError::bad_request("revoke.server", text));
    }
    Ok(())
}

/// The services for which the leader has signed leaf certificates of this node.
async fn leaves_of(call: &ApiCall, node: &str) -> Result<Vec<String>, ApiError> {
    let CaResult::Issued(issued) = call_ca(call, Op::Report(v1::CaReport::default())).await? else {
        return Ok(Vec::new());
    };
    let leaves = issued
        .leaves
        .into_iter()
        .filter(|leaf| leaf.node.eq_ignore_ascii_case(node));
    Ok(leaves.map(|leaf| leaf.service).collect())
}

/// Deletes the tokens that have this node's identity and no other one's. Returns their accessor ids.
async fn delete_tokens(call: &ApiCall, node: &str) -> Result<Vec<String>, ApiError> {
    let (deps, trace) = (&call.api.deps, ReadTrace::off());
    let is_node = |identity: &v1::AclNodeIdentity| {
        identity.node_name.eq_ignore_ascii_case(node) && identity.datacenter == deps.info.datacenter
    };
    let state = deps.backend.state();
    let tokens = state.read(&trace).acl_tokens().rows.into_iter();
    // In a secondary datacenter, global tokens are copies.
    let tokens = tokens.filter(|token| token.local || deps.primary.is_none());
    let tokens = tokens.filter(|token| {
        !token.node_identities.is_empty() && token.node_identities.iter().all(is_node)
    });
    let accessor_ids: Vec<_> = tokens.map(|token| token.accessor_id.clone()).collect();
    if !accessor_ids.is_empty() {
        let delete = v1::AclTokensDelete {
            accessor_ids: accessor_ids.clone(),
            expired: false,
        };
        call.write(Command::Acl(v1::AclCommand {
            secret: String::new(),
            op: Some(v1::acl_command::Op::TokensDelete(delete)),
            update: false,
        }))
        .await?;
    }
    Ok(accessor_ids)
}
