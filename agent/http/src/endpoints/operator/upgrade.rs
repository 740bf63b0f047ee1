//! Handlers for `/v1/operator/upgrade*`, a weft extension that reports each machine's version and finalizes an upgrade.
//!
//! This module also rejects config entries that an outdated machine would not enforce. The cluster version is raised by
//! the leader.

use weft_catalog::ReadTrace;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_catalog::protection::ENFORCES_ALL_VERSION;
use weft_cluster::member_tags::supported_version;
use weft_cluster::{PoolMember, SerfMemberStatus, UpgradeStatus};
use weft_proto::clock::rfc3339;
use weft_proto::json::JsonWriter;

use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Maximum number of machines to list in an error message.
const NAMED_MAX: usize = 20;

pub(crate) async fn status(call: ApiCall) -> Result<ApiReply, ApiError> {
    Ok(reply(&call, &call.api.deps.operator.upgrade(false).await?))
}

pub(crate) async fn finalize(call: ApiCall) -> Result<ApiReply, ApiError> {
    Ok(reply(&call, &call.api.deps.operator.upgrade(true).await?))
}

/// Rejects a config entry that contains a security setting that an outdated proxy in the cluster would ignore.
pub(crate) fn require_enforcement(
    call: &ApiCall,
    entry: &ParsedConfigEntry,
) -> Result<(), ApiError> {
    let state = call.api.deps.backend.state();
    let trace = ReadTrace::off();
    let ignoring = members(call).into_iter().filter_map(|member| {
        let version = Some(supported_version(&member.tags))
            .filter(|version| *version < ENFORCES_ALL_VERSION)?;
        let proxies = state.read(&trace).node_services(&member.name).rows;
        let protection = proxies
            .iter()
            .find_map(|proxy| state.ignored_protection(entry, proxy, version))?;
        Some((member.name, protection))
    });
    let (mut nodes, protections): (Vec<_>, Vec<_>) = ignoring.unzip();
    let Some(protection) = protections.first() else {
        return Ok(());
    };
    nodes.retain(|node| may_read_node(call, node));
    nodes.truncate(NAMED_MAX);
    let unnamed = protections.len() - nodes.len();
    nodes.extend(
        (unnamed > 0)
            .then(|| format!("{unnamed} of the machines in `weft operator upgrade status`")),
    );
    let text = format!(
        "an earlier version of weft would ignore {protection}, so nothing was written: first upgrade {}",
        nodes.join(", ")
    );
    Err(ApiError::bad_request("config.not_enforced", text))
}

pub(super) fn may_read_node(call: &ApiCall, node: &str) -> bool {
    call.guard
        .authorizer()
        .allows(AclResource::Node, node.as_bytes(), AclAccess::Read)
        .allowed
}

/// Returns all members that have not left, servers first. Failed members are included because they may rejoin with
/// their old version.
fn members(call: &ApiCall) -> Vec<PoolMember> {
    let mut members = call.api.deps.membership.members();
    members.retain(|member| member.status != SerfMemberStatus::Left);
    members.sort_by_cached_key(|member| (!is_server(member), member.name.clone()));
    members
}

pub(super) fn is_server(member: &PoolMember) -> bool {
    member.tags.get("role").is_some_and(|role| role == "consul")
}

fn reply(call: &ApiCall, status: &UpgradeStatus) -> ApiReply {
    let mut members = members(call);
    members.retain(|member| is_server(member) || may_read_node(call, &member.name));
    ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("ClusterVersion")
                .number(status.cluster_version.into());
            json.key("TargetVersion")
                .number(status.target_version.into());
            json.key("Finalized")
                .boolean(status.cluster_version == status.target_version);
            if let Some(at) = status.finalize_at {
                json.key("FinalizeAt").string(&rfc3339(at));
            }
            json.key("WaitingFor").strings(&status.waiting_for);
            json.key("Members")
                .list(&members, |json, member| write_member(json, call, member));
        });
    })
}

fn write_member(json: &mut JsonWriter, call: &ApiCall, member: &PoolMember) {
    let state = call.api.deps.backend.state();
    let trace = ReadTrace::off();
    let version = supported_version(&member.tags);
    let proxies = state.read(&trace).node_services(&member.name).rows;
    let ignores = proxies
        .iter()
        .any(|proxy| !state.ignored_protections(proxy, version).is_empty());
    let build = member
        .tags
        .get("build")
        .and_then(|build| build.rsplit(':').next());
    json.object(|json| {
        json.key("Node").string(&member.name);
        json.key("Server").boolean(is_server(member));
        json.key("Alive")
            .boolean(member.status != SerfMemberStatus::Failed);
        json.key("Build").string(build.unwrap_or_default());
        json.key("Version").number(version.into());
        json.key("IgnoresProtections").boolean(ignores);
    });
}
