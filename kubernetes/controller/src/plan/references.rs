//! Resolves the service names that resources and annotations refer to. This runs after all names are assigned.
//!
//! An unqualified name refers to a service in the same Kubernetes namespace, and falls back to a service on a machine
//! in `default`. It never resolves to a workload of another namespace, cluster or Compose project. Referring to a name
//! does not claim the name.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use weft_proto::service_name::{DEFAULT_NAMESPACE, ServiceName, WILDCARD, is_default, key_in};

use super::{ClusterPlanner, ObjectReference, ObjectWarning, WantedEntry};

/// The fields of config entries that refer to services, as (entry kind, path to the object, name field). Paths descend
/// into lists, and `*` matches any key.
const REFERENCES: [(&str, &str, &str); 19] = [
    ("service-intentions", "sources", "name"),
    ("service-router", "routes destination", "service"),
    ("service-router", "routes destination mirror", "service"),
    ("service-splitter", "splits", "service"),
    ("service-resolver", "redirect", "service"),
    ("service-resolver", "failover *", "service"),
    ("service-resolver", "failover * targets", "service"),
    ("service-defaults", "upstreamconfig overrides", "name"),
    ("service-defaults", AUTHORIZER, "name"),
    ("proxy-defaults", AUTHORIZER, "name"),
    ("exported-services", "services", "name"),
    ("terminating-gateway", "services", "name"),
    ("ingress-gateway", "listeners services", "name"),
    ("api-gateway", "listeners tls certificates", "name"),
    ("http-route", "parents", "name"),
    ("http-route", "rules services", "name"),
    ("http-route", "rules filters requestmirrors", "service"),
    ("tcp-route", "parents", "name"),
    ("tcp-route", "services", "name"),
];
const AUTHORIZER: &str = "envoyextensions arguments config * target service";
/// Prefix of the identity of pods that use the default service account. The pod's namespace follows the prefix.
pub(super) const DEFAULT_ACCOUNT_PREFIX: &str = "default-";

/// An unresolved service reference, as the user wrote it.
#[derive(Clone, Copy, Default)]
pub(super) struct WrittenName<'a> {
    /// The service name, such as `db`, `shop/db` or `*`.
    pub(super) name: &'a str,
    /// The value of the separate namespace field, or an empty string if there is none.
    pub(super) namespace: &'a str,
    pub(super) peer: &'a str,
    pub(super) datacenter: &'a str,
}

impl<'a> WrittenName<'a> {
    /// Returns the namespace and the name. The namespace is empty if none was specified.
    pub(super) fn parts(self) -> (&'a str, &'a str) {
        let parsed = ServiceName::parse(self.name);
        if parsed.name() == self.name {
            (self.namespace, self.name)
        } else {
            (parsed.namespace(), parsed.name())
        }
    }
}

impl ClusterPlanner<'_> {
    /// Resolves a reference in the object `origin` to a namespace-qualified service name.
    pub(super) fn resolve(&mut self, origin: &ObjectReference, written: WrittenName<'_>) -> String {
        let own = origin.namespace.as_str();
        let (given, name) = written.parts();
        let is_remote = !written.peer.is_empty()
            || !["", self.options.datacenter.as_str()].contains(&written.datacenter);
        if !given.is_empty() {
            return match self.kubernetes_namespace(given).filter(|_| !is_remote) {
                Some(namespace) => self.key_of(&namespace, name),
                None => key_in(given, name),
            };
        }
        if own == self.options.namespace {
            return name.to_owned();
        }
        if is_remote {
            // Name ownership in peers and other datacenters is unknown. Assume that another datacenter assigns names to
            // namespaces as this datacenter does.
            let has_assigned_namespace = || {
                written.peer.is_empty()
                    && self.assigned_key(own, name).is_some_and(|key| key != name)
            };
            return if self.is_mirrored(own) || has_assigned_namespace() {
                key_in(&self.claim_weft_namespace(own), name)
            } else {
                name.to_owned()
            };
        }
        self.resolve_unqualified(origin, &name.to_lowercase())
    }

    fn resolve_unqualified(&mut self, origin: &ObjectReference, name: &str) -> String {
        let own = origin.namespace.as_str();
        let account = format!("{DEFAULT_ACCOUNT_PREFIX}{own}");
        if let Some(key) = self.own_key(own, name) {
            return key;
        }
        if self.owners.has_namespaces && name == "default" && !self.is_machine_service(name) {
            return self.resolve_unqualified(origin, &account);
        }
        // A name such as `default-shop` refers to the default service account of the namespace `shop`.
        if let Some(other) = name.strip_prefix(DEFAULT_ACCOUNT_PREFIX)
            && other != own
            && self.namespaces.contains_key(other)
        {
            return self.key_of(other, name);
        }
        self.depends_on_outside();
        if !self.is_workload_service(name)
            && (!self.is_mirrored(own) || self.is_machine_service(name))
        {
            return name.to_owned();
        }
        if let Some(holder) = self.describe_owner(name).filter(|_| !self.is_mirrored(own)) {
            let means = if self.owners.has_namespaces {
                "means"
            } else {
                "will, from cluster version 6 on, mean"
            };
            self.plan.warnings.insert(ObjectWarning {
                object: origin.clone(),
                reason: "OtherNamespace",
                message: format!(
                    "{name} {means} the {name} of this namespace, not that of {holder}; to refer \
                     to the latter, add the namespace {DEFAULT_NAMESPACE}"
                ),
            });
        }
        self.key_of(own, name)
    }

    const fn depends_on_outside(&mut self) {
        self.plan.depends_on_outside |= self.owners.has_namespaces;
    }

    /// Returns the Kubernetes namespace that the namespace in a reference denotes. Returns `None` for `default`, which
    /// always means weft's `default`.
    pub(super) fn kubernetes_namespace(&self, given: &str) -> Option<String> {
        let name = if self.weft_namespace(DEFAULT_NAMESPACE) == given {
            DEFAULT_NAMESPACE
        } else {
            given
        };
        (self.owners.has_namespaces && !is_default(given) && self.namespaces.contains_key(name))
            .then(|| name.to_owned())
    }

    /// Returns the namespace-qualified form of a name that the Kubernetes namespace owns. `name` may include or omit
    /// the namespace's name suffix.
    pub(super) fn own_key(&self, namespace: &str, name: &str) -> Option<String> {
        let as_written = self.assigned_key(namespace, name);
        let used = self.used_names.get(namespace);
        let is_used = |key: &String| used.is_some_and(|used| used.contains(key));
        if !self.owners.has_namespaces || as_written.as_ref().is_some_and(is_used) {
            as_written
        } else {
            (self.assigned_key(namespace, &self.with_suffix(namespace, name))).or(as_written)
        }
    }

    /// Returns the qualified name that `name` has in a Kubernetes namespace. A name that is not in use yet is qualified
    /// with that namespace's dedicated weft namespace, so that no other owner can claim it.
    fn key_of(&mut self, namespace: &str, name: &str) -> String {
        if !self.owners.has_namespaces {
            return name.to_owned();
        }
        let account = format!("{DEFAULT_ACCOUNT_PREFIX}{namespace}");
        let meant = if name == "default" { &account } else { name };
        (self.own_key(namespace, name))
            .or_else(|| self.own_key(namespace, meant))
            .unwrap_or_else(|| key_in(&self.claim_weft_namespace(namespace), meant))
    }

    /// Returns whether Kubernetes pods or Compose containers have this name in `default`.
    fn is_workload_service(&self, name: &str) -> bool {
        self.owners.namespaces.contains_key(name)
            || self.owners.outside.compose_services.contains(name)
    }

    pub(super) fn is_machine_service(&self, name: &str) -> bool {
        (self.owners.outside.all.contains(name) || self.declared_outside.contains(name))
            && !self.is_workload_service(name)
    }

    /// Expands `*` to the service names of a Kubernetes namespace. Names in `default` are listed individually, because
    /// `default` also contains other owners' services.
    fn expand_namespace_wildcard(&mut self, namespace: &str) -> Vec<String> {
        let own = self.owner(namespace);
        let owned = (self.owners.namespaces.iter())
            .filter(|(_, owner)| **owner == own && !self.is_mirrored(namespace))
            .map(|(key, _)| key);
        let keys: BTreeSet<_> = owned
            .chain(self.used_names.get(namespace).into_iter().flatten())
            .filter(|key| ServiceName::parse(key).is_in_default())
            .collect();
        let mut keys: Vec<_> = keys.into_iter().cloned().collect();
        if keys.is_empty() || self.existing_weft_namespace(namespace).is_some() {
            keys.push(key_in(&self.claim_weft_namespace(namespace), WILDCARD));
        }
        keys
    }

    /// Expands an unqualified `*` in the Kubernetes namespace `own`. Unless that namespace is mirrored, the result
    /// includes the services on machines in `default`.
    fn expand_unqualified_wildcard(&mut self, own: &str, is_denial: bool) -> Vec<String> {
        if self.is_mirrored(own) {
            return self.expand_namespace_wildcard(own);
        }
        self.depends_on_outside();
        let owner = self.owner(own);
        let owners = &self.owners;
        let is_alone = owners.outside.compose_services.is_empty()
            && (owners.namespaces.iter())
                .all(|(key, other)| *other == owner || !ServiceName::parse(key).is_in_default());
        if is_alone || is_denial {
            let mut keys = vec![WILDCARD.to_owned()];
            keys.extend((self.existing_weft_namespace(own)).map(|name| key_in(&name, WILDCARD)));
            return keys;
        }
        let machines = owners.outside.all.iter().filter(|name| {
            self.is_machine_service(name)
                && !name.ends_with("-sidecar-proxy")
                && !name.contains(['/', '*'])
        });
        let machines: Vec<_> = machines.cloned().collect();
        [self.expand_namespace_wildcard(own), machines].concat()
    }

    /// Replaces the service references in all config entries with their resolved names.
    pub(super) fn resolve_entries(&mut self) {
        let mut entries = std::mem::take(&mut self.plan.entries);
        for ((kind, key), wanted) in &mut entries {
            let entry = ServiceName::parse(key);
            for (_, path, field) in REFERENCES.iter().filter(|(own, ..)| own == kind) {
                let path: Vec<_> = path.split(' ').collect();
                let is_written = wanted.origin.is_resource();
                if is_written && matches!(kind.as_str(), "service-intentions" | "exported-services")
                {
                    self.expand_wildcards(wanted, entry, path[0]);
                }
                let origin = &wanted.origin;
                visit(&mut wanted.entry, &path, &mut |object| {
                    let key = if is_written {
                        self.resolve_object(origin, entry, object, field)
                    } else {
                        Some(field_text(object, field).to_owned())
                    };
                    if let Some(key) =
                        key.filter(|key| !key.is_empty() && self.owners.has_namespaces)
                    {
                        object.retain(|name, _| !is_field(name, "namespace"));
                        let name = object.keys().find(|name| is_field(name, field)).cloned();
                        let name = name.unwrap_or_else(|| (*field).to_owned());
                        object.insert(name, reference(entry, &key).into());
                    }
                });
            }
        }
        self.plan.entries = entries;
    }

    /// Resolves the reference in one object of an entry. Returns `None` if the object needs no change, for example
    /// because it refers to the entry's own service.
    fn resolve_object(
        &mut self,
        origin: &ObjectReference,
        entry: ServiceName<'_>,
        object: &Map<String, Value>,
        field: &str,
    ) -> Option<String> {
        let written = written_name(object, field);
        match (written.name, written.namespace) {
            ("", "") => None,
            ("", _) if field != "service" => None,
            ("", _) => {
                let name = entry.name();
                Some(self.resolve(origin, WrittenName { name, ..written }))
            }
            (WILDCARD, "") if !self.owners.has_namespaces => None,
            _ => Some(self.resolve(origin, written)),
        }
    }

    /// Replaces each wildcard for a Kubernetes namespace in the entry's `list` with the service names that it matches.
    fn expand_wildcards(&mut self, wanted: &mut WantedEntry, entry: ServiceName<'_>, list: &str) {
        let origin = &wanted.origin;
        let mut fields = wanted.entry.as_object_mut().into_iter().flatten();
        let Some((_, Value::Array(items))) =
            fields.find(|(name, _)| is_field(name, list) && self.owners.has_namespaces)
        else {
            return;
        };
        let mut listed = BTreeSet::new();
        let mut expanded = Vec::new();
        let mut denial = None;
        items.retain(|item| {
            let Some(object) = item.as_object() else {
                return true;
            };
            let written = written_name(object, "name");
            let action = field_text(object, "action");
            let keys = match written.parts() {
                _ if !written.peer.is_empty() => return true,
                ("", WILDCARD) if origin.namespace != self.options.namespace => {
                    // Add a wildcard deny so that all other callers are still rejected. The servers do that only for
                    // the `*` of the entry's own namespace.
                    if action != "allow" {
                        let all = entry.sibling(WILDCARD).key().into_owned();
                        denial = Some((all, json!({"action": "deny"})));
                    }
                    Some(self.expand_unqualified_wildcard(&origin.namespace, action == "deny"))
                }
                ("", WILDCARD) => None,
                (given, WILDCARD) => (self.kubernetes_namespace(given))
                    .map(|own| self.expand_namespace_wildcard(&own)),
                _ => None,
            };
            let Some(keys) = keys else {
                listed.insert(self.resolve(origin, written));
                return true;
            };
            let mut rest = object.clone();
            rest.retain(|name, _| !is_field(name, "name") && !is_field(name, "namespace"));
            expanded.extend(
                keys.into_iter()
                    .map(|key| (key, Value::Object(rest.clone()))),
            );
            false
        });
        // An explicitly listed name takes precedence over a name expanded from a wildcard.
        for (key, mut item) in expanded.into_iter().chain(denial) {
            let name = ServiceName::parse(&key);
            item["name"] = format!("{}/{}", name.namespace(), name.name()).into();
            items.extend(listed.insert(key).then_some(item));
        }
    }
}

/// Returns the string by which `entry` must refer to the service `key`.
fn reference(entry: ServiceName<'_>, key: &str) -> String {
    if ServiceName::parse(key).is_in_default() && !entry.is_in_default() {
        format!("{DEFAULT_NAMESPACE}/{key}")
    } else {
        key.to_owned()
    }
}

fn written_name<'a>(object: &'a Map<String, Value>, field: &str) -> WrittenName<'a> {
    let datacenters = object
        .iter()
        .find(|(name, _)| is_field(name, "datacenters"));
    WrittenName {
        name: field_text(object, field),
        namespace: field_text(object, "namespace"),
        peer: field_text(object, "peer"),
        datacenter: datacenters
            .and_then(|(_, list)| list[0].as_str())
            .unwrap_or_else(|| field_text(object, "datacenter")),
    }
}

/// Compares field names as the servers do, ignoring case and underscores.
pub(super) fn is_field(written: &str, field: &str) -> bool {
    let letters = written.bytes().filter(|byte| *byte != b'_');
    letters
        .map(|byte| byte.to_ascii_lowercase())
        .eq(field.bytes())
}

/// Returns a field of an object, or `null` if there is no such field.
pub(super) fn field<'a>(object: &'a Value, field: &str) -> &'a Value {
    let mut fields = object.as_object().into_iter().flatten();
    let found = fields.find(|(name, _)| is_field(name, field));
    found.map_or(&Value::Null, |(_, value)| value)
}

pub(super) fn field_text<'a>(object: &'a Map<String, Value>, field: &str) -> &'a str {
    let found = object.iter().find(|(name, _)| is_field(name, field));
    found
        .and_then(|(_, value)| value.as_str())
        .unwrap_or_default()
}

/// Calls `each` for every object at `path`.
fn visit(value: &mut Value, path: &[&str], each: &mut dyn FnMut(&mut Map<String, Value>)) {
    match (value, path) {
        (Value::Array(items), _) => items.iter_mut().for_each(|item| visit(item, path, each)),
        (Value::Object(object), []) => each(object),
        (Value::Object(object), [first, rest @ ..]) => object
            .iter_mut()
            .filter(|(name, _)| *first == WILDCARD || is_field(name, first))
            .for_each(|(_, inner)| visit(inner, rest, each)),
        _ => {}
    }
}
