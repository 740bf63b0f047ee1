//! Converts between namespaced service names on the command line (`shop/db`) and separate `Name` and `Namespace` fields
//! in Consul's JSON.
//!
//! Also decides whether `team/api` refers to the namespace `team` or to a name that contains a slash in `default`.

use bytes::Bytes;
use http::Method;
use serde_json::Value;
use weft_base::ShellCommand;
use weft_proto::service_name::{ServiceName, WILDCARD, is_default};

use super::client::AgentHttpClient;
use super::output::{field_in_any_case, note};

/// Returns the namespace-qualified key for the name or ID stored in `field` of `record`.
#[must_use]
pub fn key_of(record: &Value, field: &str) -> String {
    let [namespace, name] = ["Namespace", field].map(|field| field_in_any_case(record, field));
    ServiceName::new(&namespace, &name).key().into_owned()
}

/// Returns the namespace-qualified key of the service that `item` refers to, such as an intention source. `own` is the
/// namespace of the enclosing config entry.
pub(crate) fn referenced_key(own: &str, item: &Value) -> String {
    let name = field_in_any_case(item, "Name");
    let namespace = match field_in_any_case(item, "Namespace") {
        none if none.is_empty() => own.to_owned(),
        written => written,
    };
    ServiceName::parse_in(&namespace, &name).key().into_owned()
}

/// Sets the name and namespace of `item` to refer to `service`. `own` is the namespace of the enclosing config entry.
pub(crate) fn set_reference(item: &mut Value, own: &str, service: ServiceName<'_>) {
    set_name(item, service);
    if !is_default(own) {
        item["Namespace"] = service.namespace().into();
    }
}

/// Sets the `Name` field. Also sets `Namespace`, unless the namespace is `default`.
pub(crate) fn set_name(record: &mut Value, name: ServiceName<'_>) {
    record["Name"] = name.name().into();
    if !name.is_in_default() {
        record["Namespace"] = name.namespace().into();
    }
}

/// Builds a config entry that contains only a kind and a name.
pub(crate) fn empty_entry(kind: &str, name: ServiceName<'_>) -> Value {
    let mut entry = serde_json::json!({"Kind": kind});
    set_name(&mut entry, name);
    entry
}

/// Resolves a service name or ID given on the command line. Returns a client scoped to its namespace, and the key to
/// append to a request path.
pub async fn locate(client: &AgentHttpClient, text: &str) -> (AgentHttpClient, String) {
    let name = ServiceName::parse_in(client.namespace(), text);
    let is_certain = !is_default(client.namespace()) || !text.contains('/');
    let namespace = if is_certain || KnownNamespaces::read(client).await.has(name) {
        name.namespace()
    } else {
        ""
    };
    (client.in_namespace(namespace), client.key(text))
}

/// Prints a note that the command covers only the `default` namespace. The note is printed only if other namespaces
/// exist and the user did not select a namespace.
pub(crate) async fn note_other_namespaces(client: &AgentHttpClient) {
    if client.has_explicit_namespace() {
        return;
    }
    let namespaces = KnownNamespaces::read(client).await;
    if !namespaces.names.iter().all(|name| is_default(name)) {
        note!(
            "note: this covers only the namespace default; add -namespace=NAME, or -namespace='*' for all"
        );
    }
}

/// The namespaces visible to the token. Used to interpret slashes in the names of new records.
#[derive(Debug, Default)]
pub(crate) struct KnownNamespaces {
    names: Vec<String>,
    /// False if the list could not be read, or if the token may not see all namespaces.
    is_complete: bool,
}

#[derive(serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NamespaceName {
    name: String,
}

impl KnownNamespaces {
    /// Fetches the namespaces. Returns an empty, incomplete list on failure, for example if the agent is too old to
    /// support namespaces.
    pub(crate) async fn read(client: &AgentHttpClient) -> Self {
        let client = client.without_namespace();
        let response = client.call(Method::GET, "/v1/namespaces", &[], Bytes::new());
        let Ok(response) = response.await else {
            return Self::default();
        };
        let Ok(namespaces) = response.decode::<Vec<NamespaceName>>() else {
            return Self::default();
        };
        Self {
            names: namespaces
                .into_iter()
                .map(|namespace| namespace.name)
                .collect(),
            is_complete: !response.is_filtered_by_acls(),
        }
    }

    /// Creates a complete list from the given namespace names.
    pub(crate) fn of(names: &[&str]) -> Self {
        Self {
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            is_complete: true,
        }
    }

    /// Returns `true` if `default` is known to be the only namespace in the cluster.
    pub(crate) fn has_only_default(&self) -> bool {
        self.is_complete && self.names.iter().all(|name| is_default(name))
    }

    /// Returns `true` if the namespace of `name` exists or is the wildcard.
    pub(crate) fn has(&self, name: ServiceName<'_>) -> bool {
        name.is_in_default()
            || name.namespace() == WILDCARD
            || self.names.iter().any(|known| name.is_in(known))
    }

    /// Parses a service name relative to the namespace `own`. In `default`, a slash is treated as a separator only if
    /// the prefix is an existing namespace.
    pub(crate) fn parse_in<'a>(&self, own: &'a str, text: &'a str) -> ServiceName<'a> {
        let name = ServiceName::parse_in(own, text);
        if self.has(name) || !is_default(own) {
            return name;
        }
        if !self.names.iter().all(|known| is_default(known)) {
            note!(
                "warning: {text} is taken as a name in default, because there is no namespace {}; see {}",
                name.namespace(),
                ShellCommand::new("weft namespace create").spaced_flag("name", name.namespace())
            );
        }
        ServiceName::new("", text)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reference_without_namespace_inherits_entry_namespace() {
        let entry = json!({"Name": "db", "namespace": "shop"});
        assert_eq!(key_of(&entry, "Name"), "shop/db");
        for key in ["web", "shop/web", "mail/*", "*/*"] {
            let mut item = json!({});
            set_reference(&mut item, "shop", ServiceName::parse(key));
            assert_eq!(referenced_key("shop", &item), key);
        }
        assert_eq!(referenced_key("shop", &json!({"Name": "web"})), "shop/web");
    }

    #[test]
    fn slash_is_separator_only_when_prefix_is_known_namespace() {
        let known = KnownNamespaces::of(&["shop"]);
        for (own, text, qualified) in [
            ("", "Shop/db", "Shop/db"),
            ("", "team/api", "default/team/api"),
            ("", "default/db", "db"),
            ("shop", "db", "shop/db"),
            ("shop", "mail/db", "mail/db"),
        ] {
            assert_eq!(known.parse_in(own, text).to_string(), qualified);
        }
    }
}
