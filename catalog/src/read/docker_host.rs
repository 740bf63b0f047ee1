//! Queries on the namespaces that are granted to hosts (ADR 76).

use weft_proto::v1;

use crate::acl::docker_host::grant_source_name;
use crate::acl::identity::{DOCKER_HOST_TEMPLATE, NAMESPACE_WRITE_TEMPLATE, template_rules};
use crate::keys;
use crate::revocation::identity_node;
use crate::state::CatalogState;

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
