//! Handler for `/v1/internal/ui/diagnostics`, which merges the diagnostic findings of all agents and of the cluster
//! into one list.
//!
//! The checks are run by the agents. This module sorts the findings and filters them by the caller's permissions.

use std::collections::BTreeSet;

use weft_catalog::acl::AclAccess;
use weft_catalog::acl::AclResource;
use weft_proto::json::JsonWriter;
use weft_proto::service_name::WILDCARD;
use weft_proto::v1;

use super::visibility::may_tap;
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
        match &diagnostics {
            Some(diagnostics) => diagnostics.cluster_findings().await,
            None => Some([].into()),
        }
    };
    let (found, of_cluster) = tokio::join!(
        observe(&call, request, ExpectedNodes::WithAgents),
        of_cluster
    );
    let mut found = found?;
    // Agents run diagnostics with full permissions, so the details may mention any resource. Only show them to callers
    // with broad read access.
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
    // Drop `mesh.upstreams` findings when cluster findings are included. `proxies.upstreams` reports the same problems
    // and also detects whether the upstream is still being deployed.
    rows.retain(|(_, finding)| {
        finding.id != "mesh.upstreams" || !reads_cluster || diagnostics.is_none()
    });
    rows.sort_by_key(|(node, finding)| (finding.status != "critical", finding.id.as_str(), *node));
    rows.dedup_by(|(node, finding), (before, earlier)| {
        !shows_details(finding) && (node, &finding.id) == (before, &earlier.id)
    });
    let how_to_see = if has_namespaces {
        "a token with the policy builtin/global-read-only that also reads the services of all namespaces shows the details"
    } else {
        "a token with the policy builtin/global-read-only shows the details"
    };
    let hidden: Vec<_> = rows
        .iter()
        .map(|(_, finding)| {
            if shows_details(finding) {
                without_route(&call, finding)
            } else {
                Some(without_details(finding, how_to_see))
            }
        })
        .collect();
    let findings: Vec<_> = rows
        .iter()
        .zip(&hidden)
        .map(|((_, finding), hidden)| hidden.as_ref().unwrap_or(finding))
        .collect();
    let listed = in_order(&findings, !call.query.has("agents"));
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Findings").list(&listed, |json, place| {
                write_finding(json, rows[place.finding].0, findings[place.finding], place)
            });
            json.key("Complete").boolean(reads_cluster && reads_secrets);
            found.write_coverage(json, &call);
        });
    });
    Ok(call.mark_filtered(reply))
}

fn without_details(finding: &v1::ObservedFinding, how_to_see: &str) -> v1::ObservedFinding {
    v1::ObservedFinding {
        detail: format!("this condition is not met: {}", finding.condition),
        hint: how_to_see.to_owned(),
        subject: None,
        suspects: Vec::new(),
        evidence: None,
        unhealthy_services: Vec::new(),
        ..finding.clone()
    }
}

/// Returns the finding without its route, or `None` if the finding has no route that the caller may not see.
fn without_route(call: &ApiCall, finding: &v1::ObservedFinding) -> Option<v1::ObservedFinding> {
    let ends = finding
        .subject
        .as_ref()
        .map_or(["", ""], |subject| [&*subject.source, &*subject.name]);
    (!finding.route.is_empty() && !may_tap(call, ends)).then(|| {
        let mut hidden = finding.clone();
        weft_explain::hide_route(&finding.route, &mut hidden.detail, hidden.evidence.as_mut());
        hidden
    })
}

/// A diagnostic finding in the response, with its relationship to other findings.
struct ListedFinding {
    /// Index of the finding in the unsorted list.
    finding: usize,
    /// Index in the response of the finding that caused this finding, if any.
    caused_by: Option<usize>,
    /// True if the finding is reported as critical because it caused a critical finding.
    is_raised: bool,
}

/// Orders findings so that each cause precedes its consequences. `is_whole` is true if the list includes the
/// cluster-wide findings, which is required for escalating a cause to critical.
fn in_order(findings: &[&v1::ObservedFinding], is_whole: bool) -> Vec<ListedFinding> {
    let mut listed = Vec::new();
    for group in weft_explain::group_by_cause(findings) {
        let caused_by = Some(listed.len());
        listed.push(ListedFinding {
            finding: group.cause,
            caused_by: None,
            is_raised: is_whole && group.is_critical,
        });
        listed.extend(group.consequences.into_iter().map(|finding| ListedFinding {
            finding,
            caused_by,
            is_raised: false,
        }));
    }
    listed
}

fn write_finding(
    json: &mut JsonWriter,
    node: &str,
    finding: &v1::ObservedFinding,
    place: &ListedFinding,
) {
    json.object(|json| {
        json.key("Node").string(node);
        json.key("ID").string(&finding.id);
        json.key("Group").string(&finding.group);
        json.key("Status").string(if place.is_raised {
            "critical"
        } else {
            &finding.status
        });
        json.key("Detail").string(&finding.detail);
        json.key("Hint").string(&finding.hint);
        write_subject(
            json.key("Subject"),
            &finding.subject.clone().unwrap_or_default(),
        );
        json.key("Suspects").list(&finding.suspects, write_subject);
        weft_explain::write_evidence(json, finding.evidence.as_ref());
        match place.caused_by {
            Some(position) => json.key("CausedBy").number(position as u64),
            None => json.key("CausedBy").null(),
        }
    });
}

pub(super) fn write_subject(json: &mut JsonWriter, subject: &v1::FindingSubject) {
    json.object(|json| {
        json.key("Kind").string(&subject.kind);
        json.key("Name").string(&subject.name);
        json.key("Source").string(&subject.source);
    });
}
