//! Handler for `/v1/internal/ui/refusals`, which lists the most recent failed requests and connections of all proxies.
//!
//! The failure reasons are recorded by the proxies. The JSON format of a request is shared with [`super::tap`].

use std::cmp::Reverse;
use std::collections::HashSet;

use weft_explain::failure_cause;
use weft_proto::json::JsonWriter;
use weft_proto::v1;

use super::visibility::is_call_listed;
use super::{
    ExpectedNodes, HIDDEN, may_see_call, node_name, observe, service_name, service_parameter,
};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Maximum number of requests in a response.
const REQUESTS_MAX: usize = 500;

/// An observed request, paired with the name of the node that reported it.
pub(super) type RequestOfNode<'r> = (&'r str, &'r v1::ObservedRequest);

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let reason = call.query.get("reason").filter(|text| !text.is_empty());
    let service = service_parameter(&call, "service");
    let request = v1::ObserveRequest {
        refusals: true,
        ..v1::ObserveRequest::default()
    };
    let found = observe(&call, request, ExpectedNodes::WithProxies).await?;
    let refusals = found.reply.reports.iter().flat_map(|report| {
        let node = report.node_name.as_str();
        report.refusals.iter().map(move |request| (node, request))
    });
    let refusals = refusals.filter(|(_, request)| {
        let ends = [request.source.as_str(), &request.destination];
        reason.is_none_or(|reason| request.reason == reason)
            && match service.as_str() {
                "" => is_call_listed(&call, ends),
                service => ends.iter().any(|name| name.eq_ignore_ascii_case(service)),
            }
    });
    let rows = visible_requests(&call, refusals.collect(), false);
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Refusals").list(&rows, |json, (node, request)| {
                write_request(json, &call, node, request)
            });
            found.write_coverage(json, &call);
        });
    });
    Ok(call.mark_filtered(reply))
}

/// Returns the requests that the caller may see, newest first.
///
/// If both the outbound and the inbound proxy reported a request, only the inbound record is kept, because it contains
/// the failure reason. Set `shows_both_sides` to keep both records.
pub(super) fn visible_requests<'r>(
    call: &ApiCall,
    mut rows: Vec<RequestOfNode<'r>>,
    shows_both_sides: bool,
) -> Vec<RequestOfNode<'r>> {
    let requests = rows.iter().map(|(_, request)| *request);
    let called: HashSet<&'r str> = requests
        .filter(|request| !request.outbound && !request.request_id.is_empty())
        .map(|request| request.request_id.as_str())
        .collect();
    rows.retain(|(_, request)| {
        let is_repeated =
            !shows_both_sides && request.outbound && called.contains(request.request_id.as_str());
        !is_repeated && may_see_call(call, &request.source, &request.destination)
    });
    rows.sort_by_key(|(_, request)| Reverse((request.began_millis, request.number)));
    rows.truncate(REQUESTS_MAX);
    rows
}

/// Writes an observed request as JSON. Unless the caller may read both services, free-form fields that could reveal
/// their names are blanked.
pub(super) fn write_request(
    json: &mut JsonWriter,
    call: &ApiCall,
    node: &str,
    request: &v1::ObservedRequest,
) {
    let source = service_name(call, &request.source);
    let destination = service_name(call, &request.destination);
    let may_read_all = source != HIDDEN && destination != HIDDEN;
    json.object(|json| {
        json.key("Node").string(node_name(call, node));
        json.key("AtMillis").number(request.began_millis);
        json.key("Outbound").boolean(request.outbound);
        json.key("Source").string(source);
        json.key("Destination").string(destination);
        json.key("Instance")
            .string(shown(&request.instance, may_read_all));
        json.key("Method").string(&request.method);
        json.key("Path").string(&request.path);
        json.key("Status").number(u64::from(request.status));
        json.key("Reason").string(&request.reason);
        json.key("Detail")
            .string(shown(&request.detail, may_read_all));
        let cause = if may_read_all {
            failure_cause(request)
        } else {
            failure_cause(&v1::ObservedRequest {
                detail: String::new(),
                ..request.clone()
            })
        };
        json.key("Cause").string(&cause);
        json.key("Progress").string(&request.progress);
        json.key("TookMicros").number(request.took_micros);
        json.key("RequestID").string(&request.request_id);
        json.key("TraceID").string(&request.trace_id);
        json.key("Rule").string(shown(&request.rule, may_read_all));
        json.key("RuleIndex").number(request.rule_index);
        json.key("Audited").boolean(request.audited);
        json.key("Upstream")
            .string(shown(&request.upstream, may_read_all));
        json.key("Trail")
            .strings(request.trail.iter().filter(|_| may_read_all));
        json.key("Skipped").number(request.skipped);
    });
}

/// Returns `text` if `may_read` is true, and an empty string otherwise.
fn shown(text: &str, may_read: bool) -> &str {
    if may_read { text } else { "" }
}
