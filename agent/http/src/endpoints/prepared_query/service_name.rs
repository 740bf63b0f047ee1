//! The service of a prepared query: `Service` and `Namespace` in JSON, and one key in the stored query (ADR 64).
//!
//! Queries themselves are in no namespace. In a template, both parts of the key may contain variables.

use weft_catalog::CatalogState;
use weft_proto::json::{JsonObject, JsonWriter};
use weft_proto::service_name::{ServiceName, is_default, parse_namespace};
use weft_proto::v1::PreparedQuery;

use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::namespace::{invalid, may_see_namespace};
use crate::request::narrowing_fields::{refuse_conflicting, refuse_partition, unsupported};

/// The beginning of a variable in a template.
const VARIABLE: &str = "${";

/// The key of the service in the object `Service` of a definition. Without `Namespace`, it is in the request's namespace.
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
    // In `default`, a name may contain a slash unless it begins with a namespace.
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

/// Refuses a target of a failover in another namespace than that of the query's service, `key`.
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

/// Refuses a query for a namespace that does not exist, which would never find an instance. `body`: its definition.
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
    // A caller without a right in the namespace does not learn whether it exists.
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
    // A client that always sends `ns` must not move the query when it writes back what it has read.
    if !name.is_in_default() || !is_default(call.namespace()) {
        json.key("Namespace").string(name.namespace());
    }
}

/// The name and the namespace of a query's service. The key `team/api` is a name in `default` if there is no namespace `team`.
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

/// Whether the query selects instances of a peer, whose namespaces need not exist here.
fn is_for_peer(query: &PreparedQuery) -> bool {
    let mut targets = query.failover.iter().flat_map(|failover| &failover.targets);
    !query.peer.is_empty() || targets.any(|target| !target.peer.is_empty())
}
