//! The permissions of Docker hosts (ADR 76).
//!
//! A Docker host's token may create namespaces. Each namespace lists the tokens that may write it, so a grant is
//! deleted and restored together with its namespace. `default` has no record, and is granted on the token instead.

use weft_proto::service_name::DEFAULT_NAMESPACE;
use weft_proto::v1;

use super::identity::{
    DOCKER_HOST_TEMPLATE, NAMESPACE_WRITE_TEMPLATE, template_rules, template_source_name,
};
use crate::keys;
use crate::revocation::identity_node;
use crate::state::CatalogState;

/// Minimum cluster version that supports Docker hosts and grants of namespaces.
pub const DOCKER_HOSTS_MIN_VERSION: u32 = 7;
/// Number of namespaces at which a host can no longer create namespaces. An operator can grant more.
pub const HOST_NAMESPACES_MAX: usize = 256;
/// Maximum number of hosts to which one namespace is granted.
pub const NAMESPACE_HOSTS_MAX: usize = 1_024;

/// Returns `true` if the token may create namespaces for itself.
#[must_use]
pub fn is_docker_host(token: &v1::AclResolvedToken) -> bool {
    has_source(token, &template_source_name(DOCKER_HOST_TEMPLATE, ""))
}

/// Returns `true` if the token holds a grant of the namespace. A policy with the same rules is not a grant.
#[must_use]
pub fn holds_grant(token: &v1::AclResolvedToken, namespace: &str) -> bool {
    let namespace = match namespace {
        "" => DEFAULT_NAMESPACE,
        namespace => namespace,
    };
    let by_template = template_source_name(NAMESPACE_WRITE_TEMPLATE, namespace);
    has_source(token, &grant_source_name(namespace)) || has_source(token, &by_template)
}

fn has_source(token: &v1::AclResolvedToken, name: &str) -> bool {
    token.sources.iter().any(|source| source.name == name)
}

fn grant_source_name(namespace: &str) -> String {
    format!("grant of the namespace {namespace:?}")
}

impl CatalogState {
    /// Returns the agent token of a node, which receives the node's grants. A server has not joined with a join token,
    /// so its token is found by its node identity.
    #[must_use]
    pub fn host_token(&self, node: &str, datacenter: &str) -> Option<&v1::AclToken> {
        self.machine_token(node).or_else(|| {
            let tokens = self.acl.tokens.values().map(|token| &**token);
            let of_node = tokens.filter(|token| {
                identity_node(token, datacenter).is_some_and(|own| own.eq_ignore_ascii_case(node))
            });
            of_node.max_by_key(|token| {
                let mut templates = token.templated_policies.iter();
                let is_host = templates.any(|one| one.template_name == DOCKER_HOST_TEMPLATE);
                (is_host, token.create_index)
            })
        })
    }

    /// Returns the host that a token belongs to, or `None` if the token is not for exactly one node of `datacenter`.
    #[must_use]
    pub fn host_of_token(&self, accessor_id: &str, datacenter: &str) -> Option<v1::NamespaceHost> {
        let token = self.acl.tokens.get(&*keys::fold(accessor_id))?;
        Some(v1::NamespaceHost {
            node: identity_node(token, datacenter)?.to_owned(),
            accessor_id: token.accessor_id.clone(),
        })
    }

    /// Returns the names of the namespaces that list the token.
    pub fn granted_namespaces<'a>(&'a self, accessor_id: &'a str) -> impl Iterator<Item = &'a str> {
        let granted = self.namespaces.values().filter(move |namespace| {
            let mut hosts = namespace.hosts.iter();
            hosts.any(|host| host.accessor_id == accessor_id)
        });
        granted.map(|namespace| namespace.name.as_str())
    }

    /// Returns `true` if the namespace lists the node.
    #[must_use]
    pub fn lists_host(&self, namespace: &str, node: &str) -> bool {
        let namespace = self.namespaces.get(&*keys::fold(namespace));
        let mut hosts = namespace.into_iter().flat_map(|namespace| &namespace.hosts);
        hosts.any(|host| host.node.eq_ignore_ascii_case(node))
    }

    /// Returns the rules that a token has from the namespaces that list it.
    pub(crate) fn grant_sources(
        &self,
        token: &v1::AclToken,
        datacenter: &str,
    ) -> Vec<v1::AclRuleSource> {
        if identity_node(token, datacenter).is_none() {
            return Vec::new();
        }
        let source = |namespace| v1::AclRuleSource {
            name: grant_source_name(namespace),
            role: String::new(),
            rules: template_rules(NAMESPACE_WRITE_TEMPLATE, namespace).unwrap_or_default(),
        };
        self.granted_namespaces(&token.accessor_id)
            .map(source)
            .collect()
    }
}
