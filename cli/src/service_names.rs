//! Names of services with their namespace: `shop/db` in commands, and a name beside a `Namespace` in Consul's JSON.
//!
//! Owns: the conversion between both, and whether `team/api` is in a namespace or is a name with a slash in `default`.

use bytes::Bytes;
use http::Method;
use serde_json::Value;
use weft_base::ShellCommand;
use weft_proto::service_name::{ServiceName, WILDCARD, is_default};

use super::client::AgentHttpClient;
use super::output::{field_in_any_case, note};

/// The key of the name or id in `field` of a record or an entry.
#[must_use]
pub fn key_of(record: &Value, field: &str) -> String {
    let [namespace, name] = ["Namespace", field].map(|field| field_in_any_case(record, field));
    ServiceName::new(&namespace, &name).key().into_owned()
}

/// The key of the service that an item of an entry names, such as a source of intentions. `own`: the entry's namespace.
pub(crate) fn referenced_key(own: &str, item: &Value) -> String {
    let name = field_in_any_case(item, "Name");
    let namespace = match field_in_any_case(item, "Namespace") {
        none if none.is_empty() => own.to_owned(),
        written => written,
    };
    ServiceName::parse_in(&namespace, &name).key().into_owned()
}

/// Lets `item` name a service. `own`: the namespace of its entry.
pub(crate) fn set_reference(item: &mut Value, own: &str, service: ServiceName<'_>) {
    set_name(item, service);
    if !is_default(own) {
        item["Namespace"] = service.namespace().into();
    }
}

/// Sets `Name` and, unless it is `default`, `Namespace`.
pub(crate) fn set_name(record: &mut Value, name: ServiceName<'_>) {
    record["Name"] = name.name().into();
    if !name.is_in_default() {
        record["Namespace"] = name.namespace().into();
    }
}

/// A config entry with only its kind and name.
pub(crate) fn empty_entry(kind: &str, name: ServiceName<'_>) -> Value {
    let mut entry = serde_json::json!({"Kind": kind});
    set_name(&mut entry, name);
    entry
}

/// The key of the name or id in an argument, and a client for its namespace, for a path that ends in that key.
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

/// Notes on standard error that a command covers only `default`, if the cluster has other namespaces and none was selected.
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

/// The namespaces that the token may see, to read the names of new records.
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
    /// There are none if the agent is of an older version.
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

    /// A cluster with exactly these namespaces.
    pub(crate) fn of(names: &[&str]) -> Self {
        Self {
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            is_complete: true,
        }
    }

    /// Whether the cluster certainly has no namespace but `default`.
    pub(crate) fn has_only_default(&self) -> bool {
        self.is_complete && self.names.iter().all(|name| is_default(name))
    }

    /// Whether the namespace of `name` exists.
    pub(crate) fn has(&self, name: ServiceName<'_>) -> bool {
        name.is_in_default()
            || name.namespace() == WILDCARD
            || self.names.iter().any(|known| name.is_in(known))
    }

    /// Reads a name that was written in the namespace `own`. In `default`, a slash is a part of it unless it follows a namespace.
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
    fn a_reference_without_a_namespace_is_in_that_of_its_entry() {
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
    fn a_slash_separates_only_an_existing_namespace() {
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
