//! The two built-in policies and the anonymous token, which exist in every cluster that has ACLs enabled.
//!
//! Each replica computes these rows locally, and all replicas must agree. The ids, names and rules defined here must
//! therefore only change together with a new cluster version.

use bytes::Bytes;
use weft_proto::v1::{AclPolicy, AclRule, AclRuleAccess, AclRuleResource, AclToken};

use super::identity::{rule_for_all, rules_text};
use super::{
    ANONYMOUS_ACCESSOR, ANONYMOUS_SECRET, MANAGEMENT_POLICY, READ_ONLY_POLICY, secret_hash,
};

/// Id and initial name of each built-in policy. Operators may rename the policies.
pub(crate) const POLICIES: [(&str, &str); 2] = [
    (MANAGEMENT_POLICY, "global-management"),
    (READ_ONLY_POLICY, "builtin/global-read-only"),
];

/// Returns the initial name of the built-in policy with this id, or `None` if the policy is not built in.
pub(crate) fn policy_name(id: &str) -> Option<&'static str> {
    let policy = POLICIES.iter().find(|(known, _)| *known == id);
    policy.map(|(_, name)| *name)
}

/// Returns the built-in policies, with their create and modify indexes unset.
pub(crate) fn policies() -> [AclPolicy; 2] {
    let [
        (management_id, management_name),
        (read_only_id, read_only_name),
    ] = POLICIES;
    [
        policy(
            management_id,
            management_name,
            "Builtin Policy that grants unlimited access",
            AclRuleAccess::Write,
        ),
        policy(
            read_only_id,
            read_only_name,
            "Builtin Policy that grants unlimited read-only access to all components",
            AclRuleAccess::Read,
        ),
    ]
}

fn policy(id: &str, name: &str, description: &str, access: AclRuleAccess) -> AclPolicy {
    let parsed = rules_for_everything(access);
    AclPolicy {
        id: id.to_owned(),
        name: name.to_owned(),
        description: description.to_owned(),
        rules: rules_text(&parsed),
        parsed,
        ..AclPolicy::default()
    }
}

/// Returns the anonymous token, with its creation time and indexes unset.
pub(crate) fn anonymous_token() -> AclToken {
    AclToken {
        accessor_id: ANONYMOUS_ACCESSOR.to_owned(),
        secret_hash: Bytes::copy_from_slice(&secret_hash(ANONYMOUS_SECRET)),
        description: "Anonymous Token".to_owned(),
        ..AclToken::default()
    }
}

fn rules_for_everything(access: AclRuleAccess) -> Vec<AclRule> {
    let resources = [
        AclRuleResource::Acl,
        AclRuleResource::Agent,
        AclRuleResource::Event,
        AclRuleResource::Key,
        AclRuleResource::Keyring,
        AclRuleResource::Node,
        AclRuleResource::Operator,
        AclRuleResource::Mesh,
        AclRuleResource::Peering,
        AclRuleResource::Query,
        AclRuleResource::Service,
        AclRuleResource::Session,
    ];
    let mut rules = resources.map(|resource| rule_for_all(resource, access));
    for rule in &mut rules {
        if rule.resource() == AclRuleResource::Service {
            rule.set_intentions(access);
        }
    }
    rules.into()
}
