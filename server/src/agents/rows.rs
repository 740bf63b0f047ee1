//! Serves the catalog rows of one node to a client agent, which compares or caches them.
//!
//! Requests block until the rows change. Rows that the agent's token may not read are filtered out.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tonic::Status;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::{ReadTrace, TopicSet};
use weft_proto::v1;

use super::AgentEndpoint;
use crate::server_core::ServerCore;
use crate::token_permissions::TokenPermissions;

/// Maximum time to wait for a change.
const WAIT_MAX: Duration = Duration::from_mins(10);

/// Waits for a change after the index in the request, then returns the node's rows. `agent` is the agent's address.
pub(super) async fn node_rows(
    endpoint: &AgentEndpoint,
    request: v1::NodeRowsRequest,
    agent: IpAddr,
) -> Result<v1::NodeRowsReply, Status> {
    let server = &endpoint.server;
    server.barrier().await.map_err(super::read_failed)?;
    // The token may have just been created, so wait until it has been replicated.
    let permissions = endpoint.access.permissions(&request.token).await;
    permissions.map_err(super::read_failed)?;
    note_default(server, &request, agent);
    let isolation = endpoint.api.get().map(|attached| &attached.isolation);
    let isolated = async {
        match isolation {
            Some(isolation) if super::caller_retries_elsewhere() => {
                isolation.until_isolated().await
            }
            _ => std::future::pending().await,
        }
    };
    tokio::pin!(isolated);
    let wait = Duration::from_millis(request.wait_millis).min(WAIT_MAX);
    let over = tokio::time::sleep(wait);
    tokio::pin!(over);
    let mut stopped = server.stop.subscribe();
    loop {
        let (topics, _) = read_node_rows(server, &request).map_err(Status::permission_denied)?;
        let watch = server.published.hub().watch(&topics);
        // Read again to pick up changes made before the watch was registered.
        let (again, reply) = read_node_rows(server, &request).map_err(Status::permission_denied)?;
        // After a restore the index may be lower, so any difference counts as a change.
        if request.after_index == 0 || reply.index != request.after_index {
            return Ok(reply);
        }
        if again != topics {
            continue;
        }
        tokio::select! {
            biased;
            () = watch => {}
            () = &mut over => return Ok(reply),
            () = &mut isolated => return Err(super::no_leader()),
            _ = stopped.wait_for(|stopped| *stopped) => return Ok(reply),
        }
    }
}

/// Reports the read if only the default ACL policy allows the token to read the node.
fn note_default(server: &ServerCore, request: &v1::NodeRowsRequest, agent: IpAddr) {
    let token = &request.token;
    let node = &request.node;
    let tokens = &server.tokens;
    tokens.note_default(token, Some(agent), AclAccess::Read, |permissions| {
        let is_allowed = permissions.may_read_node(node);
        (!is_allowed).then(|| (AclResource::Node, node.clone()))
    });
}

/// Returns the rows that the token may currently read. Its permissions may have changed during the wait.
///
/// Fails if the token may not read the node, because the agent would interpret a reply without the node as missing
/// registrations.
fn read_node_rows(
    server: &ServerCore,
    request: &v1::NodeRowsRequest,
) -> Result<(TopicSet, v1::NodeRowsReply), String> {
    let name = &request.node;
    let state = server.state();
    let trace = ReadTrace::on();
    let reader = state.read(&trace);
    let node = reader.node(name);
    let services = reader.node_services(name);
    let checks = reader.checks_of_node(name);
    let permissions = server.tokens.permissions(&request.token);
    let stored_name = node.rows.map_or(name, |node| &node.name);
    if !permissions.may_read_node(stored_name) {
        return Err(refused(&permissions, stored_name));
    }
    // An agent with write access to the node can remove everything on it, so it must be able to see all of the node's
    // rows.
    let sees_all = permissions.allows(AclResource::Node, stored_name, AclAccess::Write);
    let may_read = |service: &str| {
        sees_all || permissions.allows(AclResource::Service, service, AclAccess::Read)
    };
    let index = node.index.max(services.index).max(checks.index).get();
    let reply = v1::NodeRowsReply {
        index: index.max(1),
        node: node.rows.map(|node| v1::Node::clone(node)),
        services: cloned(&services.rows, |service| {
            may_read(&service.qualified_name())
        }),
        checks: cloned(&checks.rows, |check| {
            check.service_id.is_empty() || may_read(&check.qualified_service_name())
        }),
        coordinate: state.coordinate(name).map(|row| v1::Coordinate::clone(row)),
        nodes: state.counts().nodes as u64,
    };
    Ok((trace.into_topics(), reply))
}

fn refused(permissions: &TokenPermissions, node: &str) -> String {
    let why = permissions.refusal(AclResource::Node, node, AclAccess::Read);
    if why.contains("ACL not found") {
        return format!(
            "{} (acl.agent_token_unknown). {why}",
            weft_cluster::AGENT_TOKEN_UNKNOWN
        );
    }
    format!(
        "the agent token may not read the node {node:?}: set acl.tokens.agent to a token with its node identity (acl.agent_token). {why}"
    )
}

fn cloned<T: Clone>(rows: &[&Arc<T>], is_visible: impl Fn(&T) -> bool) -> Vec<T> {
    let rows = rows.iter().filter(|row| is_visible(row));
    rows.map(|row| T::clone(row)).collect()
}
