//! `/v1/internal/ui/diagnostics`: one list of what the diagnostics have found, on all agents and in the cluster.
//!
//! Owns: the order, the JSON, and what a token may see of it. Never: runs a check; the agents do.

use std::collections::BTreeSet;

use weft_catalog::acl::AclAccess;
use weft_catalog::acl::AclResource;
use weft_proto::json::JsonWriter;
use weft_proto::service_name::WILDCARD;
use weft_proto::v1;

use super::{ExpectedNodes, observe};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let request = v1::ObserveRequest {
        findings: true,
        ..v1::ObserveRequest::default()
    };
    let diagnostics = call.api.diagnostics().filter(|_| !call.query.has("agents"));
    let of_cluster = async {
        match diagnostics {
            Some(diagnostics) => diagnostics.cluster_findings().await,
            None => Some([].into()),
        }
    };
    let (found, of_cluster) = tokio::join!(
        observe(&call, request, ExpectedNodes::WithAgents),
        of_cluster
    );
    let mut found = found?;
    // Agents run their checks with all rights, so the details may name anything.
    let token = call.guard.authorizer();
    let reads_all = |resource| token.allows_all(resource, AclAccess::Read);
    let reads = |resource| token.allows(resource, b"", AclAccess::Read).allowed;
    let has_namespaces = call.api.deps.backend.state().counts().namespaces > 0;
    let reads_cluster = reads(AclResource::Operator)
        && (!has_namespaces
            || token.allows_all_in(WILDCARD, AclResource::Service, AclAccess::Read))
        && reads_all(AclResource::Service)
        && reads_all(AclResource::Node);
    let reads_secrets = reads(AclResource::Acl) && reads_all(AclResource::Session);
    let shows_details = |finding: &v1::ObservedFinding| {
        reads_cluster
            && (reads_secrets
                || !(finding.id.starts_with("acl.") || finding.id.starts_with("locks.")))
    };

    let pending = found
        .reply
        .reports
        .iter()
        .filter(|report| report.are_findings_pending)
        .map(|report| &report.node_name);
    let pending = pending.chain(
        of_cluster
            .is_none()
            .then_some(&call.api.deps.info.node_name),
    );
    let pending: BTreeSet<_> = pending
        .filter(|node| {
            call.guard
                .allows(AclResource::Node, node.as_bytes(), AclAccess::Read)
        })
        .cloned()
        .collect();
    found.pending = pending.into_iter().collect();
    let of_agents = found.reply.reports.iter().flat_map(|report| {
        report
            .findings
            .iter()
            .map(|finding| (report.node_name.as_str(), finding))
    });
    let of_agents =
        of_agents.filter(|(node, _)| call.guard.may_read(AclResource::Node, node.as_bytes()));
    let of_cluster = of_cluster
        .iter()
        .flat_map(|all| all.iter())
        .filter(|_| reads_cluster)
        .map(|finding| ("", finding));
    let mut rows: Vec<(&str, &v1::ObservedFinding)> = of_agents.chain(of_cluster).collect();
    rows.sort_by_key(|(node, finding)| (finding.status != "critical", finding.id.as_str(), *node));
    rows.dedup_by(|(node, finding), (before, earlier)| {
        !shows_details(finding) && (node, &finding.id) == (before, &earlier.id)
    });
    let how_to_see = match has_namespaces {
        true => {
            "a token with the policy builtin/global-read-only that also reads the services of all namespaces shows the details"
        }
        false => "a token with the policy builtin/global-read-only shows the details",
    };
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Findings").list(&rows, |json, (node, finding)| {
                write_finding(json, node, finding, (shows_details(finding), how_to_see))
            });
            json.key("Complete").boolean(reads_cluster && reads_secrets);
            found.write_coverage(json, &call);
        });
    });
    Ok(call.mark_filtered(reply))
}

fn write_finding(
    json: &mut JsonWriter,
    node: &str,
    finding: &v1::ObservedFinding,
    (shows_details, how_to_see): (bool, &str),
) {
    let general = format!("it is not so that {}", finding.condition);
    let (detail, hint) = match shows_details {
        true => (finding.detail.as_str(), finding.hint.as_str()),
        false => (general.as_str(), how_to_see),
    };
    let subject = finding
        .subject
        .clone()
        .filter(|_| shows_details)
        .unwrap_or_default();
    json.object(|json| {
        json.key("Node").string(node);
        json.key("ID").string(&finding.id);
        json.key("Group").string(&finding.group);
        json.key("Status").string(&finding.status);
        json.key("Detail").string(detail);
        json.key("Hint").string(hint);
        json.key("Subject").object(|json| {
            json.key("Kind").string(&subject.kind);
            json.key("Name").string(&subject.name);
            json.key("Source").string(&subject.source);
        });
    });
}
