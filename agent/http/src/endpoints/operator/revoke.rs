//! Handlers for `/v1/operator/revoked*`, a weft extension that revokes a machine's access to the cluster.
//!
//! A revocation first writes the record that the servers check credentials against. It is then propagated to the mesh
//! CA, the primary datacenter and, during a migration, Consul. Each step is idempotent. The request fails if any step
//! does not take effect. The response lists the credentials that weft cannot revoke.

mod remaining;

use std::collections::BTreeSet;

use weft_acl::TokenSlot;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::revocation::{CREDENTIALS_MIN_VERSION, cut_off_identities, identity_node};
use weft_catalog::{CatalogState, FINALIZE_HINT, REVOCATION_MIN_VERSION, ReadTrace};
use weft_cluster::ReadConsistency;
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_proto::v1::ca_reply::Result as CaResult;
use weft_proto::v1::ca_request::Op;
use weft_proto::v1::stamped::Command;

use crate::PrimaryRevocation;
use crate::endpoints::connect::connect_ca::call_ca;
use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;
use remaining::RevokedMachine;

pub(crate) async fn revoke(call: ApiCall) -> Result<ApiReply, ApiError> {
    let node = requested_node(&call)?;
    call.barrier(ReadConsistency::Default).await?;
    let deps = &call.api.deps;
    let before = deps.backend.state();
    check_is_client_agent(&call, &before, &node)?;
    let others = other_datacenters(&call);
    let machine = RevokedMachine::find(&before, &node, &deps.info.datacenter, &others);
    if node.contains('*') && !machine.is_known {
        let text = format!(
            "{node:?} is not the name of a machine: revoke each machine by its name, and the token of a group with `weft join-token revoke`"
        );
        return Err(ApiError::bad_request("revoke.node", text));
    }
    let has_mesh = before.read(&ReadTrace::off()).mesh_ca().rows.is_some();
    let mut command = v1::RevokeNode {
        node: node.clone(),
        ..v1::RevokeNode::default()
    };
    if has_mesh {
        command.services = leaves_of(&call, &node).await?;
    }
    let records_credentials = before.cluster_version() >= CREDENTIALS_MIN_VERSION;
    if records_credentials {
        command.datacenter.clone_from(&deps.info.datacenter);
        command.accessor_ids = machine.accessor_ids();
        command.remote_services.clone_from(&machine.remote_services);
        call.write(Command::RevokeNode(command)).await?;
    } else {
        revoke_in_steps(&call, command, &machine).await?;
    }

    let mut failures = Vec::new();
    if has_mesh && let Err(failure) = cut_off_locally(&call, &node, records_credentials).await {
        failures.push(format!(
            "its leaf certificates may still be accepted: {}",
            failure.text
        ));
    }
    let state = deps.backend.state();
    let mut row = state.revocation(&node).cloned().unwrap_or_default();
    if !has_mesh {
        row.services.clear();
        row.remote_services.clear();
    }
    if !records_credentials {
        row.tokens = machine.revoked_tokens();
    }
    failures.extend(extend_to_primary(&call, &row).await.err());
    failures.extend(extend_to_consul(&call, &state, &row).await.err());
    let remaining = machine.remaining_steps(&before, &row, deps.access.is_enabled());
    tracing::warn!(node.name = %node, tokens = machine.tokens.len(), services = row.services.len(), failures = failures.len(), "revoked a machine");
    if !failures.is_empty() {
        let text = format!(
            "{node} is revoked in {}, but {}. Repeat the command when the cause is removed; it then lists the remaining steps",
            deps.info.datacenter,
            failures.join("; and ")
        );
        return Err(ApiError::internal("revoke.incomplete", text));
    }
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Node").string(&node);
            json.key("Datacenter").string(&deps.info.datacenter);
            json.key("Known")
                .boolean(machine.is_known || !row.services.is_empty() || !row.tokens.is_empty());
            json.key("DeletedTokens").strings(machine.accessor_ids());
            json.key("CutOffServices").strings(&row.services);
            json.key("CutOffRemoteServices")
                .list(&row.remote_services, |json, remote| {
                    json.object(|json| {
                        json.key("Datacenter").string(&remote.datacenter);
                        json.key("Service").string(&remote.service);
                    });
                });
            json.key("Remaining").strings(&remaining);
        });
    }))
}

pub(crate) async fn undo(call: ApiCall) -> Result<ApiReply, ApiError> {
    let command = v1::RevokeNode {
        node: requested_node(&call)?,
        undo: true,
        ..v1::RevokeNode::default()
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

/// Returns the names of all known remote datacenters. The primary datacenter is included even if it has never been
/// reached.
fn other_datacenters(call: &ApiCall) -> BTreeSet<String> {
    let deps = &call.api.deps;
    let federated = deps.datacenters.iter().flat_map(|others| others.names());
    let mut names: BTreeSet<_> = federated.collect();
    if deps.primary.is_some() {
        names.insert(deps.info.primary_datacenter.clone());
    }
    names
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

/// Returns the services for which the leader has issued leaf certificates to `node`. This queries the leader because
/// the replicated state does not include certificates issued before cluster version 7.
async fn leaves_of(call: &ApiCall, node: &str) -> Result<Vec<String>, ApiError> {
    let report = v1::CaReport {
        without_leaves: false,
        node: node.to_owned(),
    };
    let CaResult::Issued(issued) = call_ca(call, Op::Report(report)).await? else {
        return Ok(Vec::new());
    };
    // Filter by node, because an older leader returns the certificates of all nodes.
    let leaves = issued
        .leaves
        .into_iter()
        .filter(|leaf| leaf.node.eq_ignore_ascii_case(node));
    Ok(leaves.map(|leaf| leaf.service).collect())
}

/// Revokes a machine using several writes. This is the fallback below cluster version 7, where the revoke command
/// neither deletes tokens nor looks up their services.
async fn revoke_in_steps(
    call: &ApiCall,
    mut command: v1::RevokeNode,
    machine: &RevokedMachine<'_>,
) -> Result<(), ApiError> {
    command.services.extend(machine.services.iter().cloned());
    call.write(Command::RevokeNode(command.clone())).await?;
    // Look up the tokens again, because the machine may have obtained a token before the revocation was written.
    let state = call.api.deps.backend.state();
    let datacenter = &call.api.deps.info.datacenter;
    let mut accessor_ids = machine.accessor_ids();
    accessor_ids.extend(
        state
            .agent_tokens(&command.node, datacenter)
            .into_iter()
            .filter(|token| identity_node(token, datacenter).is_some())
            .map(|token| token.accessor_id.clone()),
    );
    if !accessor_ids.is_empty() {
        let delete = v1::AclTokensDelete {
            accessor_ids,
            expired: false,
        };
        call.write(Command::Acl(v1::AclCommand {
            op: Some(v1::acl_command::Op::TokensDelete(delete)),
            ..v1::AclCommand::default()
        }))
        .await?;
    }
    // Repeat the revocation, because an in-flight registration may have recreated the node.
    call.write(Command::RevokeNode(command)).await?;
    Ok(())
}

/// Revokes the machine's leaf certificates in the local datacenter.
async fn cut_off_locally(
    call: &ApiCall,
    node: &str,
    records_credentials: bool,
) -> Result<(), ApiError> {
    if records_credentials {
        call_ca(call, Op::ApplyRevocations(v1::CaApplyRevocations {})).await?;
        // Wait for the write to be visible locally, because the next steps need the cut-off time that the leader
        // assigned.
        return call.barrier(ReadConsistency::Default).await.map(drop);
    }
    // Below cluster version 7, a secondary datacenter only receives certificate cut-offs from the primary.
    if call.api.deps.primary.is_some() {
        return Ok(());
    }
    let state = call.api.deps.backend.state();
    for service in state
        .revocation(node)
        .into_iter()
        .flat_map(|row| &row.services)
    {
        let cut_off = v1::CaCutOff {
            service: service.clone(),
            ..v1::CaCutOff::default()
        };
        call_ca(call, Op::CutOff(cut_off)).await?;
    }
    Ok(())
}

/// Propagates a revocation to the primary datacenter. On failure, returns a message for the operator that describes
/// which credentials are still valid.
async fn extend_to_primary(call: &ApiCall, row: &v1::RevokedNode) -> Result<(), String> {
    let deps = &call.api.deps;
    let Some(primary) = deps.primary.as_deref() else {
        return Ok(());
    };
    // Prefer the replication token, as the leader does for these requests, because the caller's token may be local to
    // this datacenter.
    let replication = deps.access.token(TokenSlot::Replication);
    let primary = PrimaryRevocation {
        primary,
        node: &deps.info.node_name,
        token: if replication.is_empty() {
            call.token()
        } else {
            &replication
        },
    };
    let failed = |what: &str, why: String| {
        format!(
            "other datacenters still accept {what}, because the primary datacenter {} did not accept the change ({why})",
            deps.info.primary_datacenter
        )
    };
    // Delete global tokens first, because they could be used to request new certificates in the primary datacenter.
    for token in row.tokens.iter().filter(|token| !token.local) {
        let deleted = primary.delete_token(&token.accessor_id).await;
        deleted.map_err(|why| failed("its tokens and leaf certificates", why))?;
    }
    for (datacenter, service) in cut_off_identities(row, &deps.info.datacenter) {
        let sent = primary
            .cut_off(datacenter, service, row.cut_off_millis)
            .await;
        sent.map_err(|why| failed("its leaf certificates", why))?;
    }
    Ok(())
}

/// Deletes the machine's tokens from Consul during a migration. On failure, returns a message for the operator that
/// identifies the token that may still be valid.
async fn extend_to_consul(
    call: &ApiCall,
    state: &CatalogState,
    row: &v1::RevokedNode,
) -> Result<(), String> {
    let consul = state
        .migration()
        .and_then(|migration| migration.consul.as_ref());
    if !state.migration_phase().is_owned_by_consul()
        || !consul.is_some_and(|consul| consul.has_acls)
    {
        return Ok(());
    }
    for token in &row.tokens {
        let id = &token.accessor_id;
        let deleted = call.api.delete_consul_token(id, call.token()).await;
        deleted.map_err(|why| {
            format!(
                "Consul may still accept its token {id} ({why}): use a management token of \
                 Consul, or run `consul acl token delete -id={id}`"
            )
        })?;
    }
    Ok(())
}
