//! The config entries that a Docker host may read and write without a `mesh` permission (ADR 76): the routes of its
//! namespaces, and the entries of the built-in gateway if the host runs that gateway.

use http::StatusCode;
use weft_catalog::ReadTrace;
use weft_catalog::acl::docker_host::{holds_grant, is_docker_host};
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
use weft_catalog::gateway::{HostRouteRefusal, check_host_route};
use weft_config::definition::LABELS_GATEWAY;
use weft_proto::service_name::ServiceName;

use crate::endpoints::ui::service_links::destinations;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;

/// Returns `true` if the caller is a host that owns the entry with the qualified name `name`.
pub(super) fn is_host_entry(call: &ApiCall, kind: Kind, name: &str) -> bool {
    let is_certificate = || {
        let host = name.strip_prefix(LABELS_GATEWAY);
        host.is_some_and(|host| host.starts_with('-') && !host.contains('/'))
    };
    match kind {
        Kind::HttpRoute => is_granted(call, name),
        Kind::ApiGateway => name == LABELS_GATEWAY && runs_gateway(call),
        Kind::AcmeCertificate => is_certificate() && runs_gateway(call),
        _ => false,
    }
}

/// Returns the service on which a host's permission for an entry is based.
pub(super) fn owning_service(kind: Kind, name: &str) -> &str {
    match kind {
        Kind::HttpRoute => name,
        _ => LABELS_GATEWAY,
    }
}

/// Rejects a route, or a redirect of a route's requests, that a host may not write although it owns the namespace.
pub(super) fn check_route(call: &ApiCall, entry: &ParsedConfigEntry) -> Result<(), ApiError> {
    let authorizer = call.guard.authorizer();
    if !is_granted(call, &entry.service_name().to_string())
        || authorizer
            .allows(AclResource::Mesh, b"", AclAccess::Write)
            .allowed
    {
        return Ok(());
    }
    let checked = if entry.kind == Kind::HttpRoute {
        let state = call.api.deps.backend.state();
        let trace = ReadTrace::off();
        let stored = state.read(&trace).config_entries(Kind::HttpRoute).rows;
        check_host_route(entry, stored, |name| is_granted(call, name))
    } else {
        // A gateway follows the resolver and the splitter of a route's service, with the gateway's own identity.
        let mut targets = destinations(&entry.body).into_iter();
        let foreign = targets.find(|name| !name.is_empty() && !writes_service(call, name));
        foreign.map_or(Ok(()), |name| {
            Err(HostRouteRefusal::ForeignService(name.to_owned()))
        })
    };
    checked.map_err(|why| {
        let text = format!("Permission denied: {why}. Such a route needs mesh:write");
        ApiError::new(StatusCode::FORBIDDEN, "acl.denied", text)
    })
}

/// Returns `true` if the caller holds a grant of the name's namespace, and no rule denies writing the name.
fn is_granted(call: &ApiCall, name: &str) -> bool {
    let authorizer = call.guard.authorizer();
    let token = authorizer.token();
    token.is_some_and(|token| holds_grant(token, ServiceName::parse(name).namespace()))
        && writes_service(call, name)
}

fn runs_gateway(call: &ApiCall) -> bool {
    call.guard.authorizer().token().is_some_and(is_docker_host)
        && writes_service(call, LABELS_GATEWAY)
}

fn writes_service(call: &ApiCall, name: &str) -> bool {
    let authorizer = call.guard.authorizer();
    let decision = authorizer.allows(AclResource::Service, name.as_bytes(), AclAccess::Write);
    decision.allowed
}
