//! Resolves an ACL token to a single message that lists all of its permissions.
//!
//! Determines which policies and identities apply in a datacenter, and labels each set of rules with its source. Token
//! expiry is not checked here, because it depends on the caller's clock.

use weft_proto::service_name::qualified;
use weft_proto::v1::{self, AclResolvedToken, AclRule, AclRuleSource};

use crate::acl::{ANONYMOUS_ACCESSOR, MANAGEMENT_POLICY, identity};
use crate::keys;
use crate::state::{AclTables, CatalogState};

impl CatalogState {
    /// Returns the permissions of the token with the given secret [hash](crate::acl::secret_hash), or `None` if no such
    /// token exists. An empty hash resolves to the anonymous token.
    ///
    /// Callers must check `expires_millis` against the current time.
    #[must_use]
    pub fn resolve_token(&self, secret_hash: &[u8], datacenter: &str) -> Option<AclResolvedToken> {
        if !secret_hash.is_empty() {
            let accessor_id = self.acl.token_hashes.get(secret_hash)?;
            return self.resolve_accessor(accessor_id, datacenter);
        }
        let anonymous = self.resolve_accessor(ANONYMOUS_ACCESSOR, datacenter);
        // Until the leader has created the anonymous token, the default policy applies to requests without a token.
        Some(anonymous.unwrap_or_else(|| AclResolvedToken {
            accessor_id: ANONYMOUS_ACCESSOR.to_owned(),
            index: self.acl_index(),
            ..AclResolvedToken::default()
        }))
    }

    /// Like [`CatalogState::resolve_token`], but looks up the token by accessor ID.
    #[must_use]
    pub fn resolve_accessor(
        &self,
        accessor_id: &str,
        datacenter: &str,
    ) -> Option<AclResolvedToken> {
        let token = self.acl.tokens.get(keys::fold(accessor_id).as_ref())?;
        Some(AclResolvedToken {
            accessor_id: token.accessor_id.clone(),
            description: token.description.clone(),
            auth_method: token.auth_method.clone(),
            expires_millis: token.expires_millis,
            local: token.local,
            sources: self.rule_sources(token, datacenter),
            index: self.acl_index(),
        })
    }

    /// Returns all rules that apply to a token in a datacenter.
    pub(crate) fn token_rules(&self, token: &v1::AclToken, datacenter: &str) -> Vec<AclRule> {
        let sources = self.rule_sources(token, datacenter);
        sources
            .into_iter()
            .flat_map(|source| source.rules)
            .collect()
    }

    fn rule_sources(&self, token: &v1::AclToken, datacenter: &str) -> Vec<AclRuleSource> {
        let acl = &*self.acl;
        let own = AclGrants {
            role: "",
            is_from_login: !token.auth_method.is_empty(),
            policy_ids: &token.policy_ids,
            service_identities: &token.service_identities,
            node_identities: &token.node_identities,
            templated_policies: &token.templated_policies,
        };
        let mut sources = own.sources(acl, datacenter);
        sources.extend(self.grant_sources(token, datacenter));
        let roles = token.role_ids.iter();
        for role in roles.filter_map(|id| acl.roles.get(keys::fold(id).as_ref())) {
            let grants = AclGrants {
                role: &role.name,
                is_from_login: false,
                policy_ids: &role.policy_ids,
                service_identities: &role.service_identities,
                node_identities: &role.node_identities,
                templated_policies: &role.templated_policies,
            };
            sources.extend(grants.sources(acl, datacenter));
        }
        sources
    }
}

/// The policies and identities attached to a token or role.
struct AclGrants<'a> {
    /// Name of the role, or empty if the grants are attached directly to the token.
    role: &'a str,
    /// True if the token was created by a login. Template variables then come from claims, so a slash in a variable is
    /// not a namespace separator.
    is_from_login: bool,
    policy_ids: &'a [String],
    service_identities: &'a [v1::AclServiceIdentity],
    node_identities: &'a [v1::AclNodeIdentity],
    templated_policies: &'a [v1::AclTemplatedPolicy],
}

impl AclGrants<'_> {
    /// Returns the rules of each policy and identity that applies in `datacenter`.
    fn sources(&self, acl: &AclTables, datacenter: &str) -> Vec<AclRuleSource> {
        let applies = |datacenters: &[String]| {
            datacenters.is_empty() || datacenters.iter().any(|name| name == datacenter)
        };
        let mut sources = Vec::new();
        let mut add = |name: String, rules: Vec<AclRule>| {
            sources.push(AclRuleSource {
                name,
                role: self.role.to_owned(),
                rules,
            });
        };
        for id in self.policy_ids {
            let policy = acl.policies.get(keys::fold(id).as_ref());
            if let Some(policy) = policy.filter(|policy| applies(&policy.datacenters)) {
                let mut rules = policy.parsed.clone();
                rules.extend((policy.id == MANAGEMENT_POLICY).then(identity::write_all_namespaces));
                add(format!("policy {:?}", policy.name), rules);
            }
        }
        for service in self.service_identities {
            if applies(&service.datacenters) {
                let name = &service.service_name;
                let rules = identity::service_rules(name);
                add(format!("service identity {name:?}"), rules);
            }
        }
        for node in self.node_identities {
            if node.datacenter == datacenter {
                let name = &node.node_name;
                let rules = identity::node_rules(name);
                add(format!("node identity {name:?}"), rules);
            }
        }
        for policy in self.templated_policies {
            let template = &policy.template_name;
            let variable = &policy.variable_name;
            let is_service =
                ["builtin/service", "builtin/api-gateway"].contains(&template.as_str());
            let rules = if self.is_from_login && is_service {
                identity::template_rules(template, &qualified("", variable))
            } else {
                identity::template_rules(template, variable)
            };
            if let Some(rules) = rules.filter(|_| applies(&policy.datacenters)) {
                add(identity::template_source_name(template, variable), rules);
            }
        }
        sources
    }
}
