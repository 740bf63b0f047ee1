//! Converts between the `Service` and `Namespace` JSON fields of a prepared query and the single service key that is
//! stored (ADR 64).
//!
//! Queries themselves are not namespaced. In a template, both parts of the key may contain variables.

use weft_catalog::CatalogState;
use weft_proto::json::{JsonObject, JsonWriter};
use weft_proto::service_name::{ServiceName, is_default, parse_namespace};
use weft_proto::v1::PreparedQuery;

use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::namespace::{invalid, may_see_namespace};
use crate::request::narrowing_fields::{refuse_conflicting, refuse_partition, unsupported};

/// Opening delimiter of a template variable.
const VARIABLE: &str = "${";

/// Parses the service key from the `Service` object of a query definition. The namespace defaults to the request's
/// namespace.
pub(super) fn parse(
    call: &ApiCall,
    service: &JsonObject<'_>,
    is_template: bool,
) -> Result<String, ApiError> {
    refuse_partition(service)?;
    refuse_conflicting(service, "Namespace")?;
    let name = service.text("Service")?;
    let written = service.text("Namespace")?;
    let namespace = match written.as_str() {
        "" => call.namespace().to_owned(),
        text if is_template && text.contains(VARIABLE) && !text.contains('/') => text.to_owned(),
        text => parse_namespace(text).map_err(|why| service.bad_value("Namespace", why))?,
    };
    let Some((prefix, _)) = name.split_once('/') else {
        return Ok(if name.is_empty() {
            name
        } else {
            ServiceName::new(&namespace, &name).key().into_owned()
        });
    };
    // A service name in `default` may contain a slash, unless the part before the slash is an existing namespace.
    let is_consistent = written.is_empty()
        || prefix.eq_ignore_ascii_case(&written)
        || (is_default(&written) && !call.api.deps.backend.state().has_namespace(prefix));
    if is_consistent {
        Ok(name)
    } else {
        Err(invalid(&format!(
            "Service.Service is {name:?}, but Service.Namespace is {written:?}: write the namespace only in Service.Namespace"
        )))
    }
}

/// Rejects a failover target if its namespace differs from the namespace of the query's service `key`.
pub(super) fn check_target(target: &JsonObject<'_>, key: &str) -> Result<(), ApiError> {
    refuse_partition(target)?;
    refuse_conflicting(target, "Namespace")?;
    let written = target.text("Namespace")?;
    if written.is_empty() || written.eq_ignore_ascii_case(ServiceName::parse(key).namespace()) {
        return Ok(());
    }
    let advice =
        "a query fails over to the same namespace as in Service.Namespace; remove the field";
    Err(unsupported(&target.path_of("Namespace"), advice))
}

/// Rejects a query for a nonexistent namespace, because it could never return instances. `body` is the query
/// definition.
pub(super) async fn require_namespace(
    call: &ApiCall,
    body: &JsonObject<'_>,
    query: &PreparedQuery,
) -> Result<(), ApiError> {
    let written = body
        .object("Service")?
        .map(|service| service.text("Service"));
    let has_slash = written.transpose()?.is_some_and(|name| name.contains('/'));
    let name = ServiceName::parse(&query.service);
    // Skip the check for callers with no permissions in the namespace, so that it does not reveal whether the namespace
    // exists.
    if has_slash
        || is_for_peer(query)
        || name.namespace().contains(VARIABLE)
        || !may_see_namespace(call, name)
    {
        return Ok(());
    }
    crate::endpoints::namespace::require(call, name.namespace()).await
}

/// Writes `Service`, and `Namespace` unless both the service and the request are in `default`.
pub(super) fn write(json: &mut JsonWriter, call: &ApiCall, query: &PreparedQuery) {
    let name = split(query, &call.api.deps.backend.state());
    json.key("Service").string(name.name());
    // Include the namespace if the request sets `ns`. Otherwise, a client that writes the response back with the same
    // `ns` would change the query's namespace.
    if !name.is_in_default() || !is_default(call.namespace()) {
        json.key("Namespace").string(name.namespace());
    }
}

/// Splits a query's service key into namespace and name. If the namespace `team` does not exist, the key `team/api` is
/// treated as a name in `default`.
pub(super) fn split<'q>(query: &'q PreparedQuery, state: &CatalogState) -> ServiceName<'q> {
    let name = ServiceName::parse(&query.service);
    let is_namespace = state.has_namespace(name.namespace())
        || name.namespace().contains(VARIABLE)
        || query.connect
        || is_for_peer(query);
    if is_namespace {
        name
    } else {
        ServiceName::new("", &query.service)
    }
}

/// Returns `true` if the query targets a peer, directly, through failover or in a merge. A peer's namespaces need not
/// exist locally.
fn is_for_peer(query: &PreparedQuery) -> bool {
    let mut targets = query.failover.iter().flat_map(|failover| &failover.targets);
    !query.peer.is_empty()
        || targets.any(|target| !target.peer.is_empty())
        || query.merge.iter().any(|merge| !merge.peers.is_empty())
}
