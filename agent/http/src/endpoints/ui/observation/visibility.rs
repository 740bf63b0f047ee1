//! Filters traffic observations by the caller's ACL permissions.
//!
//! Redacts names that the caller may not read, and selects which calls between services are visible. The ACL rules
//! themselves are evaluated by [`RouteAuthorization`](crate::auth::authorization::RouteAuthorization).

use weft_catalog::acl::{AclAccess, AclResource};
use weft_explain::HIDDEN_PATH;
use weft_proto::service_name::ServiceName;
use weft_proto::traffic_names::is_service;
use weft_proto::v1;

use crate::request::call::ApiCall;
use crate::request::namespace::may_see_namespace;

/// Placeholder shown instead of a name that the caller may not read.
pub(crate) const HIDDEN: &str = "hidden";

/// Returns `true` if the caller may read the service.
pub(crate) fn may_read_service(call: &ApiCall, name: &str) -> bool {
    let guard = &call.guard;
    guard.allows(AclResource::Service, name.as_bytes(), AclAccess::Read)
}

/// Returns `true` if list responses include the rows for `name`. Rows in a namespace that the caller may not read are
/// omitted without being counted as hidden.
pub(crate) fn is_listed(call: &ApiCall, name: ServiceName<'_>) -> bool {
    call.lists(name) && may_see_namespace(call, name)
}

/// Returns `true` if list responses include the calls between these two services, which requires the source or the
/// destination to be in the requested namespace.
pub(super) fn is_call_listed(call: &ApiCall, ends: [&str; 2]) -> bool {
    let is_sum = ends == ["", ""];
    ends.iter()
        .any(|key| (is_sum || is_service(key)) && is_listed(call, ServiceName::parse(key)))
}

/// Returns the service name, or a placeholder if the caller may not read the service. Pseudo-names such as `(clients)`
/// are never redacted.
pub(crate) fn service_name<'n>(call: &ApiCall, name: &'n str) -> &'n str {
    if !is_service(name) || may_read_service(call, name) {
        name
    } else {
        HIDDEN
    }
}

/// Returns the node name, or a placeholder if the caller may not read the node.
pub(crate) fn node_name<'n>(call: &ApiCall, name: &'n str) -> &'n str {
    let guard = &call.guard;
    if guard.allows(AclResource::Node, name.as_bytes(), AclAccess::Read) {
        name
    } else {
        HIDDEN
    }
}

/// Returns `true` if the caller may read the source or the destination service of a call. If the caller may read
/// neither, the row is counted as hidden.
pub(crate) fn may_see_call(call: &ApiCall, source: &str, destination: &str) -> bool {
    let ends = [source, destination];
    // A row without service names aggregates many calls, so it is visible only to callers that may read all services.
    let is_sum = ends.iter().all(|name| name.is_empty());
    let may_see = ends
        .iter()
        .any(|name| (is_sum || is_service(name)) && may_read_service(call, name));
    if !may_see {
        call.guard.count_hidden();
    }
    may_see
}

/// Returns `true` if the caller has permission to tap the calls between these services.
pub(crate) fn may_tap(call: &ApiCall, ends: [&str; 2]) -> bool {
    let token = call.guard.authorizer();
    let writes = |resource, name: &str| {
        token
            .allows(resource, name.as_bytes(), AclAccess::Write)
            .allowed
    };
    writes(AclResource::Operator, "")
        || ends
            .iter()
            .any(|name| is_service(name) && writes(AclResource::Service, name))
}

/// Redacts the paths of requests that the caller may not tap, because a path can contain a secret, such as a password
/// reset code.
pub(crate) fn hide_paths(call: &ApiCall, reply: &mut v1::ObserveReply) {
    for report in &mut reply.reports {
        for request in report.refusals.iter_mut().chain(&mut report.tapped) {
            if request.path.len() > 1 && !may_tap(call, [&request.source, &request.destination]) {
                let path = std::mem::replace(&mut request.path, HIDDEN_PATH.to_owned());
                for text in request.trail.iter_mut().chain([&mut request.detail]) {
                    *text = text.replace(&path, HIDDEN_PATH);
                }
            }
        }
        for calls in &mut report.calls {
            if !may_tap(call, [&calls.source, &calls.destination]) {
                calls.paths.clear();
            }
        }
    }
}
