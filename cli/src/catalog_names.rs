//! Names of services that the catalog does not have: probably misspelled.
//!
//! Owns: the warning, and the name that was probably meant.
//! Never: prevents a command: a service may be registered later.

use bytes::Bytes;
use http::Method;
use weft_proto::service_name::{ServiceName, WILDCARD};

use super::client::AgentHttpClient;
use crate::output::note;

/// Warns about each service that is not in the catalog, on standard error. Prints nothing if the catalog cannot be read, or
/// if the token may not see all services. `services` are keys.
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

/// As [`warn_if_unknown`], for those in the client's namespace.
async fn warn_if_unknown_in(client: &AgentHttpClient, services: &[&str]) {
    let path = "/v1/catalog/services";
    let Ok(answer) = client.send(Method::GET, path, &[], Bytes::new()).await else {
        return;
    };
    let is_partial = answer.headers.get("x-consul-results-filtered-by-acls");
    let is_partial = is_partial.is_some_and(|value| value.as_bytes() == b"true");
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

/// The warning for a name, unless it is in the catalog.
fn warning(service: ServiceName<'_>, known: &[&str]) -> Option<String> {
    let name = service.name();
    let is_known = |name: &str| known.iter().any(|known| known.eq_ignore_ascii_case(name));
    // A worker without a port has only its proxy in the catalog.
    if name == WILDCARD || is_known(name) || is_known(&format!("{name}-sidecar-proxy")) {
        return None;
    }
    let known = known
        .iter()
        .map(|known| (known.to_ascii_lowercase(), known));
    Some(
        match weft_base::nearest_name(&name.to_ascii_lowercase(), known, 1 + name.len() / 4) {
            Some(nearest) => format!(
                "no service {service} in the catalog; did you mean {}?",
                service.sibling(nearest)
            ),
            None => format!("no service {service} in the catalog"),
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelled_service_is_named_with_the_nearest_one() {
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
