//! `/v1/internal/ui/diagnostics`: what the diagnostics of all agents have found.
//!
//! Owns: the order and the JSON. Never: runs a check; the agents do.

use weft_catalog::acl::AclResource;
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
    let found = observe(&call, request, ExpectedNodes::WithAgents).await?;
    let findings = found.reply.reports.iter().flat_map(|report| {
        let node = report.node_name.as_str();
        report.findings.iter().map(move |finding| (node, finding))
    });
    let mut rows: Vec<(&str, &v1::ObservedFinding)> = findings
        .filter(|(node, _)| call.guard.may_read(AclResource::Node, node.as_bytes()))
        .collect();
    rows.sort_by_key(|(node, finding)| (finding.status != "critical", finding.id.as_str(), *node));
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Findings").list(&rows, |json, (node, finding)| {
                json.object(|json| {
                    json.key("Node").string(node);
                    json.key("ID").string(&finding.id);
                    json.key("Group").string(&finding.group);
                    json.key("Status").string(&finding.status);
                    json.key("Detail").string(&finding.detail);
                    json.key("Hint").string(&finding.hint);
                });
            });
            found.write_coverage(json, &call);
        });
    });
    Ok(call.mark_filtered(reply))
}
