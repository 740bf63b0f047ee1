//! What a caller may see of an observation.
//!
//! Owns: the replacement of names, and which calls between services are shown.
//! Never: knows a rule; [`RouteAuthorization`](crate::auth::authorization::RouteAuthorization) decides.

use weft_catalog::acl::{AclAccess, AclResource};

use crate::request::call::ApiCall;

/// Shown in place of a name that the caller may not read.
pub(crate) const HIDDEN: &str = "hidden";

/// Whether the caller may read a service.
pub(crate) fn may_read_service(call: &ApiCall, name: &str) -> bool {
    let guard = &call.guard;
    guard.allows(AclResource::Service, name.as_bytes(), AclAccess::Read)
}

/// The name of a service, if the caller may read it. An empty name is no secret.
pub(crate) fn service_name<'n>(call: &ApiCall, name: &'n str) -> &'n str {
    match name.is_empty() || may_read_service(call, name) {
        true => name,
        false => HIDDEN,
    }
}

/// The name of a node, if the caller may read it.
pub(crate) fn node_name<'n>(call: &ApiCall, name: &'n str) -> &'n str {
    let guard = &call.guard;
    match guard.allows(AclResource::Node, name.as_bytes(), AclAccess::Read) {
        true => name,
        false => HIDDEN,
    }
}

/// Whether the caller may see a call: it may read one of the two services. Counts the row as hidden if not.
pub(crate) fn may_see_call(call: &ApiCall, source: &str, destination: &str) -> bool {
    let ends = [source, destination];
    // Calls without names are the sum of many; only callers that may read all services see it.
    let is_sum = ends.iter().all(|name| name.is_empty());
    let may_see = ends
        .iter()
        .any(|name| (is_sum || !name.is_empty()) && may_read_service(call, name));
    if !may_see {
        call.guard.count_hidden();
    }
    may_see
}
