//! Converts the names in services and checks between their user-facing form and namespaced keys.
//!
//! Defines which fields of these records hold keys, including the fields in `Proxy`. Does not check that a namespace
//! exists.
//!
//! See "Register Service" in the Consul HTTP API, and "Upstream configuration" in the Consul docs.

use std::borrow::Cow;

use serde_json::{Map, Value};

use super::write::JsonWriter;
use crate::service_name::{InvalidNamespace, ServiceName, is_default, key_in, parse_namespace};
use crate::v1;

const DESTINATION_FIELDS: [&str; 2] = ["DestinationServiceName", "DestinationServiceID"];
const UPSTREAM_NAME: &str = "DestinationName";
const UPSTREAM_NAMESPACE: &str = "DestinationNamespace";

impl v1::Service {
    /// Moves the instance into `namespace`, which must have been normalized by [`parse_namespace`]. Names and IDs that
    /// already have the namespace prefix are unchanged.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidNamespace`] if an upstream has an invalid namespace.
    pub fn move_to_namespace(&mut self, namespace: &str) -> Result<(), InvalidNamespace> {
        if !namespace.is_empty() {
            namespace.clone_into(&mut self.namespace);
            self.id = key_in(namespace, &self.id);
            self.name = key_in(namespace, &self.name);
        }
        let Some(mut proxy) = self.proxy_with_namespaces() else {
            return Ok(());
        };
        map_string_fields(&mut proxy, &DESTINATION_FIELDS, |text| {
            key_in(namespace, text)
        });
        for upstream in upstreams(&mut proxy) {
            let written = text(upstream, UPSTREAM_NAMESPACE);
            if namespace.is_empty() && is_default(&written) {
                continue;
            }
            let name = text(upstream, UPSTREAM_NAME);
            let name = ServiceName::parse_in(
                if written.is_empty() {
                    namespace
                } else {
                    &written
                },
                &name,
            );
            let checked = parse_namespace(name.namespace())?;
            let name = ServiceName::new(&checked, name.name());
            upstream.insert(UPSTREAM_NAME.to_owned(), name.key().into());
            upstream.insert(UPSTREAM_NAMESPACE.to_owned(), name.namespace().into());
        }
        self.proxy_json = JsonWriter::text_of(&Value::Object(proxy));
        Ok(())
    }

    /// Returns the `Proxy` object in Consul's format, with namespace prefixes removed from service names.
    #[must_use]
    pub fn shown_proxy_json(&self) -> Cow<'_, str> {
        let Some(mut proxy) = self.proxy_with_namespaces() else {
            return Cow::Borrowed(&self.proxy_json);
        };
        let short =
            |namespace: &str, key: &str| ServiceName::from_key(namespace, key).name().to_owned();
        map_string_fields(&mut proxy, &DESTINATION_FIELDS, |key| {
            short(&self.namespace, key)
        });
        for upstream in upstreams(&mut proxy) {
            let key = text(upstream, UPSTREAM_NAME);
            let name = ServiceName::parse(&key);
            if !self.namespace.is_empty() || !name.is_in_default() {
                upstream.insert(UPSTREAM_NAME.to_owned(), name.name().into());
                upstream.insert(UPSTREAM_NAMESPACE.to_owned(), name.namespace().into());
            }
        }
        Cow::Owned(JsonWriter::text_of(&Value::Object(proxy)))
    }

    /// Parses `proxy_json` if it involves a non-default namespace. Otherwise returns `None` without parsing.
    fn proxy_with_namespaces(&self) -> Option<Map<String, Value>> {
        let names_another = || {
            let mut values = self.proxy_json.split("\"DestinationNamespace\":\"").skip(1);
            values.any(|rest| !is_default(rest.split('"').next().unwrap_or_default()))
        };
        let is_involved =
            !self.proxy_json.is_empty() && (!self.namespace.is_empty() || names_another());
        is_involved.then(|| serde_json::from_str(&self.proxy_json).ok())?
    }
}

impl v1::Check {
    /// Moves the check into `namespace`. See [`v1::Service::move_to_namespace`].
    pub fn move_to_namespace(&mut self, namespace: &str) {
        if namespace.is_empty() {
            return;
        }
        namespace.clone_into(&mut self.namespace);
        for field in [&mut self.id, &mut self.service_id, &mut self.service_name] {
            *field = key_in(namespace, field);
        }
    }
}

/// Returns the service upstreams. Prepared query upstreams are skipped, because they have no namespace.
fn upstreams(proxy: &mut Map<String, Value>) -> impl Iterator<Item = &mut Map<String, Value>> {
    let all = proxy.get_mut("Upstreams").and_then(Value::as_array_mut);
    let all = all.into_iter().flatten().filter_map(Value::as_object_mut);
    all.filter(|upstream| text(upstream, "DestinationType") != "prepared_query")
}

fn text(object: &Map<String, Value>, name: &str) -> String {
    let value = object.get(name).and_then(Value::as_str);
    value.unwrap_or_default().to_owned()
}

fn map_string_fields(
    object: &mut Map<String, Value>,
    names: &[&str],
    change: impl Fn(&str) -> String,
) {
    for name in names {
        if let Some(Value::String(text)) = object.get_mut(*name) {
            *text = change(text);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the upstreams in their stored form and in their API form.
    fn forms(namespace: &str, upstreams: Value) -> [Vec<String>; 2] {
        let mut service = v1::Service {
            proxy_json: json!({"Upstreams": upstreams}).to_string(),
            ..v1::Service::default()
        };
        service.move_to_namespace(namespace).unwrap();
        let once = service.clone();
        service.move_to_namespace(namespace).unwrap();
        assert_eq!(service, once, "a saved registration is read again");
        [&*service.proxy_json, &*service.shown_proxy_json()].map(|json| {
            let mut proxy = serde_json::from_str(json).unwrap();
            super::upstreams(&mut proxy)
                .map(|one| {
                    format!(
                        "{} {}",
                        text(one, UPSTREAM_NAME),
                        text(one, UPSTREAM_NAMESPACE)
                    )
                })
                .collect()
        })
    }

    #[test]
    fn upstream_namespace_defaults_to_service_namespace() {
        let upstreams = json!([
            {"DestinationName": "db"},
            {"DestinationName": "db", "DestinationNamespace": "default"},
            {"DestinationName": "db", "DestinationNamespace": "Mail"},
        ]);
        let [stored, shown] = forms("shop", upstreams.clone());
        assert_eq!(stored, ["shop/db shop", "db default", "mail/db mail"]);
        assert_eq!(shown, ["db shop", "db default", "db mail"]);
        let [stored, shown] = forms("", upstreams);
        assert_eq!(stored, ["db ", "db default", "mail/db mail"]);
        assert_eq!(shown, ["db ", "db default", "db mail"]);
    }
}
