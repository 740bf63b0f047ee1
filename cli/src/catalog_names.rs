//! Names of services that the catalog does not have: probably misspelled.
//!
//! Owns: the warning, and the name that was probably meant.
//! Never: prevents a command: a service may be registered later.

use bytes::Bytes;
use http::Method;

use super::client::AgentHttpClient;

/// Wildcard for all services.
const ANY_SERVICE: &str = "*";

/// Warns about each service that is not in the catalog, on standard error. Prints nothing if the catalog cannot be read, or
/// if the token may not see all services.
pub(crate) async fn warn_if_unknown(client: &AgentHttpClient, services: &[&str]) {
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
    for warning in services.iter().filter_map(|name| warning(name, &known)) {
        weft_config::stderr::note!("warning: {warning}");
    }
}

/// The warning for a name, unless it is in the catalog.
fn warning(name: &str, known: &[&str]) -> Option<String> {
    if name == ANY_SERVICE || known.iter().any(|known| known.eq_ignore_ascii_case(name)) {
        return None;
    }
    let known = known
        .iter()
        .map(|known| (known.to_ascii_lowercase(), known));
    Some(
        match weft_base::nearest_name(&name.to_ascii_lowercase(), known, 1 + name.len() / 4) {
            Some(nearest) => format!("no service {name}; {nearest}?"),
            None => format!("no service {name} in the catalog"),
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelled_service_is_named_with_the_nearest_one() {
        let known = ["consul", "db", "payments", "web"];
        let check = |name: &str| warning(name, &known);
        assert_eq!(check("bd").as_deref(), Some("no service bd; db?"));
        assert_eq!(
            check("Paymets").as_deref(),
            Some("no service Paymets; payments?")
        );
        let expected = "no service invoices in the catalog";
        assert_eq!(check("invoices").as_deref(), Some(expected));
        assert_eq!((check("*"), check("DB")), (None, None));
        assert_eq!(
            warning("db", &[]).as_deref(),
            Some("no service db in the catalog")
        );
    }
}
