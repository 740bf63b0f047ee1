//! Builds the response for `GET /v1/acl/token/<accessor id>?expanded`, which includes all policies and roles of the
//! token.
//!
//! Identities are represented as synthetic policies.
//!
//! See the Consul HTTP API docs, "ACL Tokens".

use std::collections::BTreeMap;

use weft_catalog::StateReader;
use weft_catalog::acl::identity::{node_rules, rules_text, service_rules, template_rules};
use weft_catalog::acl::secret_hash;
use weft_proto::json::JsonWriter;
use weft_proto::v1;

use super::json::{write_policy, write_role, write_token_fields};
use crate::request::call::ApiCall;

/// Consul's default of `acl.down_policy`.
const DOWN_POLICY_DEFAULT: &str = "extend-cache";

/// ACL settings of the responding agent that are included in the response.
pub(super) struct ResolverFacts {
    default_policy: &'static str,
    down_policy: String,
    node: String,
}

impl ResolverFacts {
    pub(super) fn of(call: &ApiCall) -> Self {
        let deps = &call.api.deps;
        let down_policy = deps
            .info
            .debug_config
            .pointer("/ACLResolverSettings/ACLDownPolicy")
            .and_then(|value| value.as_str())
            .unwrap_or(DOWN_POLICY_DEFAULT);
        Self {
            default_policy: default_policy(call),
            down_policy: down_policy.to_owned(),
            node: deps.info.node_name.clone(),
        }
    }
}

/// Returns the configured value of `acl.default_policy`.
pub(super) fn default_policy(call: &ApiCall) -> &'static str {
    if call.api.deps.access.defaults().allow {
        "allow"
    } else {
        "deny"
    }
}

pub(super) fn write_expanded_token(
    json: &mut JsonWriter,
    reader: StateReader<'_>,
    token: &v1::AclToken,
    secret: &str,
    facts: &ResolverFacts,
) {
    let mut policies = ExpandedPolicies::default();
    policies.add(
        reader,
        &token.policy_ids,
        &token.service_identities,
        &token.node_identities,
        &token.templated_policies,
    );
    let ids = token.role_ids.iter();
    let roles: Vec<_> = ids.filter_map(|id| reader.acl_role(id).rows).collect();
    for role in &roles {
        policies.add(
            reader,
            &role.policy_ids,
            &role.service_identities,
            &role.node_identities,
            &role.templated_policies,
        );
    }
    json.object(|json| {
        write_token_fields(json, reader, token, secret);
        json.key("ExpandedPolicies");
        list_or_null(json, policies.0.values(), write_policy);
        json.key("ExpandedRoles");
        list_or_null(json, roles.iter(), |json, role| {
            write_role(json, reader, role);
        });
        json.key("NamespaceDefaultPolicyIDs").null();
        json.key("NamespaceDefaultRoleIDs").null();
        json.key("AgentACLDefaultPolicy")
            .string(facts.default_policy);
        json.key("AgentACLDownPolicy").string(&facts.down_policy);
        json.key("ResolvedByAgent").string(&facts.node);
    });
}

/// Writes a JSON array, or `null` if the list is empty, to match Go's encoding of nil slices.
fn list_or_null<T>(
    json: &mut JsonWriter,
    rows: impl ExactSizeIterator<Item = T>,
    write: impl FnMut(&mut JsonWriter, T),
) {
    if rows.len() == 0 {
        json.null();
    } else {
        json.list(rows, write);
    }
}

/// Policies keyed by ID, including the synthetic policies generated for identities.
#[derive(Default)]
struct ExpandedPolicies(BTreeMap<String, v1::AclPolicy>);

impl ExpandedPolicies {
    fn add(
        &mut self,
        reader: StateReader<'_>,
        policy_ids: &[String],
        services: &[v1::AclServiceIdentity],
        nodes: &[v1::AclNodeIdentity],
        templated: &[v1::AclTemplatedPolicy],
    ) {
        for policy in policy_ids
            .iter()
            .filter_map(|id| reader.acl_policy(id).rows)
        {
            self.insert(v1::AclPolicy::clone(policy));
        }
        for one in services {
            let rules = service_rules(&one.service_name);
            self.insert(synthetic_policy(
                "builtin/service",
                &rules,
                &one.datacenters,
            ));
        }
        for one in nodes {
            let datacenter = std::slice::from_ref(&one.datacenter);
            let rules = node_rules(&one.node_name);
            self.insert(synthetic_policy("builtin/node", &rules, datacenter));
        }
        for one in templated {
            let rules = template_rules(&one.template_name, &one.variable_name);
            if let Some(rules) = rules {
                self.insert(synthetic_policy(
                    &one.template_name,
                    &rules,
                    &one.datacenters,
                ));
            }
        }
    }

    fn insert(&mut self, policy: v1::AclPolicy) {
        self.0.insert(policy.id.clone(), policy);
    }
}

/// Builds the synthetic policy for an identity or templated policy. The policy ID is a hash of the rules.
pub(super) fn synthetic_policy(
    template: &str,
    rules: &[v1::AclRule],
    datacenters: &[String],
) -> v1::AclPolicy {
    let rules = rules_text(rules);
    let hash = secret_hash(&rules);
    let id: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
    v1::AclPolicy {
        name: format!("synthetic-policy-{id}"),
        id,
        description: format!("synthetic policy generated from templated policy: {template}"),
        rules,
        datacenters: datacenters.to_vec(),
        ..v1::AclPolicy::default()
    }
}
