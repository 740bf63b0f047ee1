//! Handler for `/v1/internal/ui/tap`. Proxies record matching requests for as long as a client polls this endpoint, and
//! the endpoint returns the recorded requests.
//!
//! This module parses the request filter and checks that the caller may see request paths.

use weft_catalog::acl::{AclAccess, AclResource};
use weft_proto::v1;

use super::refusals::{RequestOfNode, visible_requests, write_request};
use super::{ExpectedNodes, flag, invalid, number, observe, service_parameter};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Default maximum number of requests that each proxy records per second.
const PER_SECOND: u64 = 10;
const PER_SECOND_MAX: u64 = 1_000;
/// Maximum length of the `method` filter. `PATH_BYTES_MAX` limits the `path-prefix` filter.
const METHOD_BYTES_MAX: usize = 32;
const PATH_BYTES_MAX: usize = 1_024;

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let tap = parse(&call)?;
    let after = number(&call, "after")?.unwrap_or_default();
    authorize(&call, &tap)?;
    // For marked requests, show the records of both the outbound and the inbound proxy.
    let id = tap.id.clone();
    let is_marked = tap.only_marked;
    let request = v1::ObserveRequest {
        tap: Some(tap),
        tapped_after_millis: after,
        ..v1::ObserveRequest::default()
    };
    let found = observe(&call, request, ExpectedNodes::WithProxies).await?;
    let tapped = found.reply.reports.iter().flat_map(|report| {
        let node = report.node_name.as_str();
        report.tapped.iter().map(move |request| (node, request))
    });
    // Filter by tap ID, because other clients may be running taps at the same time.
    let tapped: Vec<RequestOfNode<'_>> = tapped.filter(|(_, request)| request.tap == id).collect();
    let rows = visible_requests(&call, tapped, is_marked);
    let now = match found.reply.now_millis {
        0 => call.api.deps.clock.wall().get(),
        now => now,
    };
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("NowMillis").number(now);
            json.key("Requests").list(&rows, |json, (node, request)| {
                write_request(json, &call, node, request)
            });
            found.write_coverage(json, &call);
        });
    });
    Ok(call.mark_filtered(reply))
}

fn parse(call: &ApiCall) -> Result<v1::RequestTap, ApiError> {
    let text = |name: &str| call.query.get(name).unwrap_or_default().to_owned();
    let id = text("id");
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    if !(8..=64).contains(&id.len()) || !id.bytes().all(is_allowed) {
        let text = format!("id {id:?} does not consist of 8 to 64 letters, digits and hyphens");
        return Err(invalid(text));
    }
    let method = text("method").to_ascii_uppercase();
    if method.len() > METHOD_BYTES_MAX || !method.bytes().all(|byte| byte.is_ascii_uppercase()) {
        return Err(invalid(format!("method {method:?} is not an HTTP method")));
    }
    let path_prefix = text("path-prefix");
    let is_path = path_prefix.is_empty() || path_prefix.starts_with('/');
    if !is_path || path_prefix.len() > PATH_BYTES_MAX {
        let text = format!("path-prefix must begin with / and have at most {PATH_BYTES_MAX} bytes");
        return Err(invalid(text));
    }
    let status_min = number(call, "status-min")?.unwrap_or_default();
    if status_min > 599 {
        return Err(invalid(format!("status-min {status_min} is not a status")));
    }
    let per_second = number(call, "per-second")?.unwrap_or(PER_SECOND);
    if !(1..=PER_SECOND_MAX).contains(&per_second) {
        let text = format!("per-second must be between 1 and {PER_SECOND_MAX}");
        return Err(invalid(text));
    }
    Ok(v1::RequestTap {
        id,
        source: service_parameter(call, "source").to_ascii_lowercase(),
        destination: service_parameter(call, "destination").to_ascii_lowercase(),
        method,
        path_prefix,
        status_min: u32::try_from(status_min).unwrap_or_default(),
        only_failures: flag(call, "failures")?,
        only_marked: flag(call, "marked")?,
        per_second: u32::try_from(per_second).unwrap_or_default(),
    })
}

/// Requires write access to the source or destination service, because request paths may contain secrets. Tapping all
/// services requires `operator:write`.
fn authorize(call: &ApiCall, tap: &v1::RequestTap) -> Result<(), ApiError> {
    let guard = &call.guard;
    let service = AclResource::Service;
    let services = [tap.destination.as_bytes(), tap.source.as_bytes()];
    let mut named = services.into_iter().filter(|name| !name.is_empty());
    let Some(first) = named.clone().next() else {
        return guard.require(AclResource::Operator, b"", AclAccess::Write);
    };
    if named.any(|name| guard.allows(service, name, AclAccess::Write)) {
        Ok(())
    } else {
        guard.require(service, first, AclAccess::Write)
    }
}
