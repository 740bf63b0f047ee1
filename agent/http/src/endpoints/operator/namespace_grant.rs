//! Handlers for `/v1/operator/namespace-grant/:name?node=`, a weft extension. They grant a namespace to a host, and
//! remove that grant (ADR 76).

use weft_catalog::FINALIZE_HINT;
use weft_catalog::acl::docker_host::DOCKER_HOSTS_MIN_VERSION;
use weft_cluster::ReadConsistency;
use weft_proto::service_name::parse_namespace;
use weft_proto::v1::{self, NamespaceVerb, stamped::Command};

use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::namespace::invalid;
use crate::request::reply::ApiReply;

pub(crate) async fn grant(call: ApiCall) -> Result<ApiReply, ApiError> {
    change(&call, NamespaceVerb::Grant).await
}

pub(crate) async fn revoke(call: ApiCall) -> Result<ApiReply, ApiError> {
    change(&call, NamespaceVerb::Revoke).await
}

async fn change(call: &ApiCall, verb: NamespaceVerb) -> Result<ApiReply, ApiError> {
    let name = call.required_name("Missing namespace name")?;
    parse_namespace(&name).map_err(|error| invalid(&error))?;
    let name = name.to_ascii_lowercase();
    let node = call.query.get("node").filter(|node| !node.is_empty());
    let node = node.ok_or_else(|| invalid(&"Missing node: name the host with ?node="))?;
    call.barrier(ReadConsistency::Default).await?;
    require_support(call)?;
    let state = call.api.deps.backend.state();
    let token = state.host_token(node, &call.api.deps.info.datacenter);
    // A departed machine has no token, but its grant must remain removable.
    if token.is_none() && !(verb == NamespaceVerb::Revoke && state.lists_host(&name, node)) {
        let text = format!(
            "the node {node:?} has no ACL token with its node identity: check the name with `weft members`, and start the machine if it has departed"
        );
        return Err(ApiError::not_found("machine.unknown", text));
    }
    let host = v1::NamespaceHost {
        node: node.to_owned(),
        accessor_id: token.map_or_else(String::new, |token| token.accessor_id.clone()),
    };
    let command = v1::NamespaceCommand {
        verb: verb.into(),
        namespace: Some(v1::Namespace {
            name: name.clone(),
            hosts: vec![host],
            ..v1::Namespace::default()
        }),
    };
    call.write(Command::Namespace(command)).await?;
    let granted = verb == NamespaceVerb::Grant;
    tracing::info!(namespace.name = %name, node.name = node, granted, "changed the grant of a namespace");
    Ok(ApiReply::json_bool(true))
}

/// Fails if this datacenter cannot have Docker hosts.
pub(super) fn require_support(call: &ApiCall) -> Result<(), ApiError> {
    if call.api.deps.backend.state().cluster_version() < DOCKER_HOSTS_MIN_VERSION {
        let text = format!("namespaces cannot be granted to hosts yet: {FINALIZE_HINT}");
        return Err(ApiError::internal("upgrade.not_ready", text));
    }
    if call.api.deps.primary.is_some() {
        return Err(invalid(
            &"namespaces can be granted only to hosts in the primary datacenter, which stores namespaces and intentions: set docker.token on this host instead",
        ));
    }
    Ok(())
}
