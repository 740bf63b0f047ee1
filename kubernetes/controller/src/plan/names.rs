//! Assigns the service names of each Kubernetes namespace to a weft namespace, which is either `default` or a dedicated
//! namespace.
//!
//! The owner of each name and of each weft namespace is persisted, so assignments are stable. Two Kubernetes namespaces
//! never get the same name, unless the chart lists the name as shared. In the planner, the *key* of a service is its
//! namespace-qualified name, such as `shop/db`, or just `db` in `default`.

use std::collections::{BTreeMap, BTreeSet};

use weft_pod_records::{CLUSTER_META, PROJECT_META};
use weft_proto::service_name::{DEFAULT_NAMESPACE, ServiceName, WILDCARD, key_in, parse_namespace};

use super::{ClusterPlanner, ObjectProblem, content_hash};

const SUFFIX_ANNOTATION: &str = "weft/name-suffix";
const NAME_BYTES_MAX: usize = 63;
/// The weft namespace for Kubernetes' `default` namespace. weft's own `default` holds the services on machines, and
/// Kubernetes reserves the `kube-` prefix.
const KUBE_DEFAULT_NAMESPACE: &str = "kube-default";
/// Message that explains how to enable namespaces.
pub(super) const FINALIZE_HINT: &str = "namespaces need cluster version 6: upgrade the servers, and run weft operator upgrade finalize";

#[derive(Clone, Debug, Default)]
pub(crate) struct NameOwners {
    /// Maps each namespace-qualified service name to its owner, `CLUSTER/NAMESPACE`. A name such as `shop/*` represents
    /// a whole weft namespace.
    pub(crate) namespaces: BTreeMap<String, String>,
    pub(crate) outside: OutsideServices,
    /// Whether the servers support namespaces.
    pub(crate) has_namespaces: bool,
}

/// The services in `default` that were not registered by a Kubernetes controller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OutsideServices {
    pub(crate) all: BTreeSet<String>,
    /// The subset of `all` that has containers in a Compose project. The remaining services run directly on machines.
    pub(crate) compose_services: BTreeSet<String>,
}

impl ClusterPlanner<'_> {
    /// Releases the names owned by deleted Kubernetes namespaces. A namespace without pods keeps its names, because the
    /// intentions for those names still exist.
    pub(super) fn release_names(&mut self) {
        let own = self.owner("");
        self.owners.namespaces.retain(|_, owner| {
            owner
                .strip_prefix(&own)
                .is_none_or(|namespace| self.namespaces.contains_key(namespace))
        });
    }

    pub(super) fn owner(&self, namespace: &str) -> String {
        format!("{}/{namespace}", self.options.cluster)
    }

    /// Returns the ownership metadata for an instance of the service `key`. Unless the name is shared, the metadata
    /// keeps other projects from resolving the name to this instance.
    pub(super) fn owner_meta(&self, namespace: &str, key: &str) -> Vec<(String, String)> {
        let mut meta = vec![(CLUSTER_META.to_owned(), self.options.cluster.clone())];
        meta.extend(
            (!self.is_shared(key)).then(|| (PROJECT_META.to_owned(), self.owner(namespace))),
        );
        meta
    }

    /// Returns whether all service names of a Kubernetes namespace go into a dedicated weft namespace. The namespace in
    /// which weft is installed always maps to `default`.
    pub(super) fn is_mirrored(&self, namespace: &str) -> bool {
        self.options.namespaces && self.owners.has_namespaces && namespace != self.options.namespace
    }

    fn is_shared(&self, key: &str) -> bool {
        self.options.shared_names.iter().any(|shared| shared == key)
    }

    /// Returns the weft namespace that a Kubernetes namespace has or would get. The two names differ if, for example,
    /// another cluster already owns the weft namespace of the same name.
    pub(super) fn weft_namespace(&self, namespace: &str) -> String {
        let own = self.owner(namespace);
        let first = match namespace {
            DEFAULT_NAMESPACE => KUBE_DEFAULT_NAMESPACE,
            other => other,
        };
        let second = format!("{first}-{}", self.options.cluster.replace('_', "-"));
        let last = || format!("kube-{}", content_hash(&own));
        let owner = |name: &str| self.owners.namespaces.get(&key_in(name, WILDCARD));
        let is_own = |name: &str| owner(name) == Some(&own);
        if is_own(first) || self.is_shared(&key_in(first, WILDCARD)) {
            return first.to_owned();
        }
        let names = [first.to_owned(), second, last()];
        let is_free = |name: &&String| owner(name).is_none() && parse_namespace(name).is_ok();
        (names.iter().find(|name| is_own(name)))
            .or_else(|| names.iter().find(is_free))
            .map_or_else(last, Clone::clone)
    }

    /// Returns the weft namespace of a Kubernetes namespace, or `None` if none has been claimed yet.
    pub(super) fn existing_weft_namespace(&self, namespace: &str) -> Option<String> {
        let name = self.weft_namespace(namespace);
        (self.owners.namespaces)
            .contains_key(&key_in(&name, WILDCARD))
            .then_some(name)
    }

    /// Like [`Self::weft_namespace`], but also claims the namespace and adds it to the plan.
    pub(super) fn claim_weft_namespace(&mut self, namespace: &str) -> String {
        let name = self.weft_namespace(namespace);
        let own = self.owner(namespace);
        let all = key_in(&name, WILDCARD);
        self.owners.namespaces.entry(all).or_insert(own);
        self.plan.namespaces.insert(name.clone());
        name
    }

    /// Adds all weft namespaces that this cluster owns to the plan, so that empty namespaces are not deleted.
    pub(super) fn keep_weft_namespaces(&mut self) {
        let own = self.owner("");
        let owned = (self.owners.namespaces.iter()).filter(|(_, owner)| owner.starts_with(&own));
        let keys = owned.map(|(key, _)| ServiceName::parse(key));
        self.plan.namespaces.extend(
            keys.filter(|key| !key.is_in_default())
                .map(|key| key.namespace().to_owned()),
        );
    }

    pub(super) fn with_suffix(&self, namespace: &str, name: &str) -> String {
        let suffix = self
            .namespaces
            .get(namespace)
            .and_then(|namespace| namespace.annotations.get(SUFFIX_ANNOTATION));
        let name = match suffix
            .map(|suffix| suffix.trim_start_matches('-'))
            .filter(|suffix| !suffix.is_empty())
        {
            Some(suffix) => format!("{name}-{suffix}"),
            None => name.to_owned(),
        };
        name.replace('.', "-")
    }

    /// Claims and returns the namespace-qualified mesh name for a Service or a service account.
    pub(super) fn mesh_name(
        &mut self,
        namespace: &str,
        name: &str,
    ) -> Result<String, ObjectProblem> {
        self.claim(namespace, &self.with_suffix(namespace, name))
    }

    /// Returns the namespace-qualified form of `name` if the name is shared or the Kubernetes namespace already owns
    /// it.
    pub(super) fn assigned_key(&self, namespace: &str, name: &str) -> Option<String> {
        let has_in_default = self.owners.namespaces.get(name) == Some(&self.owner(namespace));
        if self.is_shared(name) || (has_in_default && !self.is_mirrored(namespace)) {
            return Some(name.to_owned());
        }
        let key = key_in(&self.existing_weft_namespace(namespace)?, name);
        (has_in_default || self.owners.namespaces.contains_key(&key)).then_some(key)
    }

    /// Claims `name` for the Kubernetes namespace, and returns the namespace-qualified name.
    pub(super) fn claim(&mut self, namespace: &str, name: &str) -> Result<String, ObjectProblem> {
        let is_label = (1..=NAME_BYTES_MAX).contains(&name.len())
            && name
                .bytes()
                .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'));
        if !is_label || name.ends_with("-sidecar-proxy") {
            return Err((
                "InvalidName",
                format!(
                    "{name:?} cannot be the name of a service: use at most {NAME_BYTES_MAX} lower-case letters, digits, - and _, without -sidecar-proxy at the end"
                ),
            ));
        }
        let key = match (
            self.assigned_key(namespace, name),
            self.describe_owner(name),
        ) {
            (Some(key), _) => key,
            (None, None) if !self.is_mirrored(namespace) => name.to_owned(),
            (None, Some(holder)) if !self.owners.has_namespaces => {
                return Err((
                    "NameTaken",
                    format!(
                        "the name {name} belongs to {holder}, and {FINALIZE_HINT}. Until then choose another name, give this namespace the annotation {SUFFIX_ANNOTATION}, or list the name in the chart's sharedNames"
                    ),
                ));
            }
            (None, _) => key_in(&self.claim_weft_namespace(namespace), name),
        };
        if !self.is_shared(&key) {
            let own = self.owner(namespace);
            self.owners.namespaces.entry(key.clone()).or_insert(own);
        }
        let used = self.used_names.entry(namespace.to_owned()).or_default();
        used.insert(key.clone());
        Ok(key)
    }

    /// Describes the owner of a name in `default`, for use in messages.
    pub(super) fn describe_owner(&self, name: &str) -> Option<String> {
        match self.owners.namespaces.get(name) {
            Some(owner) => Some(format!(
                "the namespace {}",
                owner.trim_start_matches(&self.owner(""))
            )),
            None if self.chart_gateways.reserves(name) => Some("a gateway of weft".to_owned()),
            None => (self.owners.outside.all.contains(name))
                .then(|| "a service outside Kubernetes".to_owned()),
        }
    }
}
