//! What a caller may see of an observation.
//!
//! Owns: the replacement of names, and which calls between services are shown.
//! Never: knows a rule; [`RouteAuthorization`](crate::auth::authorization::RouteAuthorization) decides.

use weft_catalog::acl::{AclAccess, AclResource};
use weft_explain::HIDDEN_PATH;
use weft_proto::service_name::ServiceName;
use weft_proto::traffic_names::is_service;
use weft_proto::v1;

use crate::request::call::ApiCall;
use crate::request::namespace::may_see_namespace;

/// Shown in place of a name that the caller may not read.
pub(crate) const HIDDEN: &str = "hidden";

/// Whether the caller may read a service.
pub(crate) fn may_read_service(call: &ApiCall, name: &str) -> bool {
    let guard = &call.guard;
    guard.allows(AclResource::Service, name.as_bytes(), AclAccess::Read)
}

/// Whether a list has the rows with this name. Those of a namespace without a right do not even count as hidden.
pub(crate) fn is_listed(call: &ApiCall, name: ServiceName<'_>) -> bool {
    call.lists(name) && may_see_namespace(call, name)
}

/// Whether a list has the calls between these services: those from and to the requested namespace.
pub(super) fn is_call_listed(call: &ApiCall, ends: [&str; 2]) -> bool {
    let is_sum = ends == ["", ""];
    ends.iter()
        .any(|key| (is_sum || is_service(key)) && is_listed(call, ServiceName::parse(key)))
}

/// The name of a service, if the caller may read it. Names such as `(clients)` are no secret.
pub(crate) fn service_name<'n>(call: &ApiCall, name: &'n str) -> &'n str {
    if !is_service(name) || may_read_service(call, name) {
        name
    } else {
        HIDDEN
    }
}

/// The name of a node, if the caller may read it.
pub(crate) fn node_name<'n>(call: &ApiCall, name: &'n str) -> &'n str {
    let guard = &call.guard;
    if guard.allows(AclResource::Node, name.as_bytes(), AclAccess::Read) {
        name
    } else {
        HIDDEN
    }
}

/// Whether the caller may see a call: it may read one of the two services. Counts the row as hidden if not.
pub(crate) fn may_see_call(call: &ApiCall, source: &str, destination: &str) -> bool {
    let ends = [source, destination];
    // Calls without names are the sum of many; only callers that may read all services see it.
    let is_sum = ends.iter().all(|name| name.is_empty());
    let may_see = ends
        .iter()
        .any(|name| (is_sum || is_service(name)) && may_read_service(call, name));
    if !may_see {
        call.guard.count_hidden();
    }
    may_see
}

/// Whether the caller could tap the calls between these services.
pub(super) fn may_tap(call: &ApiCall, ends: [&str; 2]) -> bool {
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

/// Removes the paths of requests that the caller may not tap: a path can contain a secret, such as the code of a link
/// that resets a password.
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
