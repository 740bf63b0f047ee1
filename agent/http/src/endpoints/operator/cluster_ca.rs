//! Handlers for `/v1/operator/tls/ca*`, a weft extension that manages the CA for server and agent certificates.
//!
//! The root's private key is never sent to this API. The CLI creates the signing certificate.

use weft_catalog::acl::{AclAccess, AclResource};
use weft_cluster::{ClusterCaChange, PoolMember, ReadConsistency, SerfMemberStatus};
use weft_proto::clock::rfc3339;
use weft_proto::json::decode::JsonObject;

use super::upgrade::{is_server, may_read_node};
use crate::migration::consul_hosts;
use crate::request::body::schemas;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

pub(crate) async fn status(call: ApiCall) -> Result<ApiReply, ApiError> {
    call.barrier(ReadConsistency::Default).await?;
    answer(&call, None).await
}

pub(crate) async fn set(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    require_writable(&call)?;
    let body = call.json(&schemas::operator::CLUSTER_CA).await?;
    let body = JsonObject::root(&body)?;
    let may_replace = body.flag("Replace")?;
    call.barrier(ReadConsistency::Default).await?;
    let state = call.api.deps.backend.state();
    // A new signer under the same root does not affect Consul hosts, so only check them when the CA is being replaced.
    if may_replace || consul_hosts::is_replacing_ca(&state) {
        consul_hosts::check_ca_change(&state, call.ignores_consul()?)?;
    }
    let change = ClusterCaChange::SetSigner {
        root: body.text("RootCert")?,
        signer: body.text("SignerCert")?,
        key: body.text("PrivateKey")?,
        may_replace,
        force: body.flag("Force")?,
    };
    answer(&call, Some(change)).await
}

pub(crate) async fn retire(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_writable(&call)?;
    let force = matches!(call.query.get("force"), Some("" | "true" | "1"));
    call.barrier(ReadConsistency::Default).await?;
    consul_hosts::check_ca_change(&call.api.deps.backend.state(), call.ignores_consul()?)?;
    answer(&call, Some(ClusterCaChange::Retire { force })).await
}

/// Checks that the caller may change the CA and that the cluster version supports it. Requires both `operator:write`
/// and `acl:write`, because control of the CA allows adding a server and thus grants full access.
fn require_writable(call: &ApiCall) -> Result<(), ApiError> {
    call.guard
        .require(AclResource::Operator, b"", AclAccess::Write)?;
    call.guard
        .require(AclResource::Acl, b"", AclAccess::Write)?;
    let command = weft_proto::v1::stamped::Command::ClusterCa(Default::default());
    let version = call.api.deps.backend.state().cluster_version();
    weft_catalog::version_refusal(version, &command).map_or(Ok(()), |refusal| Err(refusal.into()))
}

async fn answer(call: &ApiCall, change: Option<ClusterCaChange>) -> Result<ApiReply, ApiError> {
    let deps = &call.api.deps;
    let of_others = deps.wan.iter().flat_map(|wan| wan.members());
    let mut members = deps.membership.members();
    members.extend(of_others.filter(|member| member.tags.get("dc") != Some(&deps.info.datacenter)));
    // Keep client agents that have left, because they leave on every shutdown and may rejoin.
    let is_removed = |member: &PoolMember| {
        (member.status == SerfMemberStatus::Left && is_server(member))
            || deps.backend.state().is_revoked(&member.name, None)
    };
    members.retain(|member| !is_removed(member));
    for member in members
        .iter_mut()
        .filter(|member| !may_read_node(call, &member.name))
    {
        "hidden".clone_into(&mut member.name);
    }
    let status = deps.operator.cluster_ca(change, &members).await?;
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Roots").list(&status.roots, |json, root| {
                json.object(|json| {
                    json.key("ID").string(&root.id);
                    json.key("Name").string(&root.name);
                    json.key("NotAfter").string(&rfc3339(root.expires));
                });
            });
            json.key("HasSigner").boolean(status.has_signer);
            json.key("NotTrusting").strings(&status.not_trusting);
            json.key("NotRenewed").strings(&status.not_renewed);
            json.key("Obstacles").object(|json| {
                let named = members.iter().filter(|member| {
                    may_read_node(call, &member.name)
                        && status.not_renewed.binary_search(&member.name).is_ok()
                });
                for (member, obstacle) in
                    named.filter_map(|member| Some((member, obstacle(member)?)))
                {
                    json.dynamic_key(&member.name).string(obstacle);
                }
            });
        });
    });
    Ok(reply)
}

/// Returns the reason why a member will not pick up a CA replacement automatically, if any.
fn obstacle(member: &PoolMember) -> Option<&'static str> {
    match member.status {
        SerfMemberStatus::Left => Some("has left"),
        SerfMemberStatus::Failed => Some("has failed"),
        _ => (!member.tags.contains_key(weft_cluster::member_tags::VERSION))
            .then_some("needs an upgrade"),
    }
}
