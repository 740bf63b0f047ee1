//! Warns about names that are not in the catalog, and suggests the closest existing name.
//!
//! A warning does not abort the command, because the service may be registered later.

use bytes::Bytes;
use http::Method;
use weft_api::catalog::CatalogNodeEntry;
use weft_proto::service_name::{ServiceName, WILDCARD};

use super::client::AgentHttpClient;
use crate::output::note;

/// Prints a warning to standard error for each service key in `services` that is not in the catalog. Prints nothing if
/// the catalog cannot be read, or if ACLs may hide some services from the token.
pub(crate) async fn warn_if_unknown(client: &AgentHttpClient, services: &[&str]) {
    let namespaces = services
        .iter()
        .map(|key| ServiceName::parse(key).namespace());
    for namespace in namespaces.collect::<std::collections::BTreeSet<_>>() {
        if namespace != WILDCARD {
            warn_if_unknown_in(&client.in_namespace(namespace), services).await;
        }
    }
}

/// Like [`warn_if_unknown`], but only checks the services in the client's namespace.
async fn warn_if_unknown_in(client: &AgentHttpClient, services: &[&str]) {
    let path = "/v1/catalog/services";
    let Ok(answer) = client.send(Method::GET, path, &[], Bytes::new()).await else {
        return;
    };
    let is_partial = answer.is_filtered_by_acls() || answer.may_be_hidden_without_token();
    let known = answer.json().unwrap_or_default();
    let Some(known) = known
        .as_object()
        .filter(|_| answer.status.is_success() && !is_partial)
    else {
        return;
    };
    let known: Vec<&str> = known.keys().map(String::as_str).collect();
    let services = services.iter().map(|key| ServiceName::parse(key));
    let services = services.filter(|service| service.is_in(client.namespace()));
    for warning in services.filter_map(|service| warning(service, &known)) {
        note!("warning: {warning}");
    }
}

/// Prints a warning to standard error if no node has this name. Prints nothing if no nodes are visible to the token.
pub(crate) async fn warn_if_unknown_node(client: &AgentHttpClient, name: &str) {
    let client = client.without_namespace();
    let nodes: Vec<CatalogNodeEntry> = client
        .get_as("/v1/catalog/nodes", &[])
        .await
        .unwrap_or_default();
    let names = nodes.iter().map(|node| node.node.as_str());
    if nodes.is_empty() || names.clone().any(|known| known.eq_ignore_ascii_case(name)) {
        return;
    }
    match closest_name(name, names) {
        Some(closest) => note!("warning: no node {name} in the catalog; did you mean {closest}?"),
        None => note!("warning: no node {name} in the catalog"),
    }
}

/// Returns the known name that is most similar to `written`, ignoring case. Unlike `absent_objects::similar_name`, this
/// function also returns an exact match, and allows one edit plus one for every four bytes of `written`.
pub(crate) fn closest_name<'a>(
    written: &str,
    known: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let known = known
        .into_iter()
        .map(|name| (name.to_ascii_lowercase(), name));
    weft_base::nearest_name(&written.to_ascii_lowercase(), known, 1 + written.len() / 4)
}

/// Returns a warning if `service` is not in the catalog.
fn warning(service: ServiceName<'_>, known: &[&str]) -> Option<String> {
    let name = service.name();
    let is_known = |name: &str| known.iter().any(|known| known.eq_ignore_ascii_case(name));
    // For a worker without a port, only the sidecar proxy is registered in the catalog.
    if name == WILDCARD || is_known(name) || is_known(&format!("{name}-sidecar-proxy")) {
        return None;
    }
    Some(match closest_name(name, known.iter().copied()) {
        Some(nearest) => format!(
            "no service {service} in the catalog; did you mean {}?",
            service.sibling(nearest)
        ),
        None => format!("no service {service} in the catalog"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_service_warning_suggests_closest_name() {
        let known = ["consul", "db", "payments", "web"];
        let check = |name: &str| warning(ServiceName::parse(name), &known);
        assert_eq!(
            check("shop/bd").as_deref(),
            Some("no service shop/bd in the catalog; did you mean shop/db?")
        );
        assert_eq!(
            check("bd").as_deref(),
            Some("no service bd in the catalog; did you mean db?")
        );
        assert_eq!(
            check("Paymets").as_deref(),
            Some("no service Paymets in the catalog; did you mean payments?")
        );
        let expected = "no service invoices in the catalog";
        assert_eq!(check("invoices").as_deref(), Some(expected));
        assert_eq!((check("*"), check("DB")), (None, None));
        assert!(warning(ServiceName::parse("job"), &["job-sidecar-proxy"]).is_none());
        assert_eq!(
            warning(ServiceName::parse("db"), &[]).as_deref(),
            Some("no service db in the catalog")
        );
    }
}
