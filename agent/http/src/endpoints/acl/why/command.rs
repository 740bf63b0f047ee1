//! The commands that change what a token may do, ready to be pasted into a shell.
//!
//! Never: runs one.

use weft_base::ShellCommand;
use weft_catalog::StateReader;
use weft_catalog::acl::identity::rules_text;
use weft_catalog::acl::{AclAccess, AclResource, MatchedRule, identity};
use weft_proto::v1::{self, AclRuleAccess, AclRuleResource};

use super::AskedRight;
use crate::endpoints::acl::names::{is_identity_name, is_service_identity_name};

/// Makes the commands of this shell use a token.
pub(super) const USE_A_TOKEN: &str = "export CONSUL_HTTP_TOKEN=SECRET_ID";
/// Maximum length of the part of a suggested policy name that comes from the resource's name.
const SLUG_CHARS_MAX: usize = 64;

/// The flags that give one kind of grant to a new token, and to an existing token.
struct GrantFlags {
    create: &'static str,
    append: &'static str,
}

const SERVICE_FLAGS: GrantFlags = GrantFlags {
    create: "service-identity",
    append: "append-service-identity",
};
const NODE_FLAGS: GrantFlags = GrantFlags {
    create: "node-identity",
    append: "append-node-identity",
};
const POLICY_FLAGS: GrantFlags = GrantFlags {
    create: "policy-name",
    append: "append-policy-name",
};

/// Gives a right to the token with this accessor id, or to a new token. `service_access`: what a rule for intentions
/// gives on the service itself.
pub(super) fn grant(
    right: &AskedRight,
    accessor: Option<&str>,
    service_access: AclRuleAccess,
    datacenter: &str,
) -> String {
    let name = &right.name;
    let is_write = right.access == AclAccess::Write;
    match right.resource {
        AclResource::Service if is_write && is_service_identity_name(name) => {
            token_command(accessor, SERVICE_FLAGS, name)
        }
        AclResource::Node if is_write && is_identity_name(name) => {
            token_command(accessor, NODE_FLAGS, &format!("{name}:{datacenter}"))
        }
        _ => {
            let rule = needed_rule(right, service_access);
            let policy = policy_name(right);
            with_new_policy(accessor, &policy, rule)
        }
    }
}

/// Lets a token read all nodes.
pub(super) fn grant_node_reads(accessor: &str) -> String {
    let rule = v1::AclRule {
        resource: AclRuleResource::Node.into(),
        prefix: true,
        access: AclRuleAccess::Read.into(),
        ..v1::AclRule::default()
    };
    with_new_policy(Some(accessor), "node-read", rule)
}

/// Creates a policy with one rule, and links the token to it.
fn with_new_policy(accessor: Option<&str>, policy: &str, rule: v1::AclRule) -> String {
    let rule = MatchedRule {
        source: String::new(),
        role: String::new(),
        rule,
    };
    let create = ShellCommand::new("weft acl policy create")
        .spaced_flag("name", policy)
        .spaced_flag("rules", rule.text());
    let link = token_command(accessor, POLICY_FLAGS, policy);
    format!("{create} && {link}")
}

/// Adds a grant to an existing token, or creates a token with it.
fn token_command(accessor: Option<&str>, flags: GrantFlags, grant: &str) -> String {
    match accessor {
        Some(accessor) => ShellCommand::new("weft acl token update")
            .spaced_flag("accessor-id", accessor)
            .spaced_flag(flags.append, grant),
        None => ShellCommand::new("weft acl token create").spaced_flag(flags.create, grant),
    }
    .into()
}

/// The rule that gives a right.
fn needed_rule(right: &AskedRight, service_access: AclRuleAccess) -> v1::AclRule {
    let resource = rule_resource(right.resource);
    // The resources after `Session` have no label.
    let has_label = i32::from(resource) <= i32::from(AclRuleResource::Session);
    let access = match right.access {
        AclAccess::Read => AclRuleAccess::Read,
        AclAccess::List => AclRuleAccess::List,
        AclAccess::Write => AclRuleAccess::Write,
    };
    let (access, intentions) = if right.resource == AclResource::Intention {
        (service_access, access)
    } else {
        (access, AclRuleAccess::Unspecified)
    };
    identity::in_namespace_of_label(v1::AclRule {
        resource: resource.into(),
        label: if has_label {
            right.name.clone()
        } else {
            String::new()
        },
        prefix: has_label && (right.name.is_empty() || right.resource == AclResource::KeyPrefix),
        access: access.into(),
        intentions: intentions.into(),
        ..v1::AclRule::default()
    })
}

/// The resource of rules that decide about `resource`.
pub(super) const fn rule_resource(resource: AclResource) -> AclRuleResource {
    match resource {
        AclResource::Key | AclResource::KeyPrefix => AclRuleResource::Key,
        AclResource::Node => AclRuleResource::Node,
        AclResource::Service | AclResource::Intention => AclRuleResource::Service,
        AclResource::Session => AclRuleResource::Session,
        AclResource::Agent => AclRuleResource::Agent,
        AclResource::Event => AclRuleResource::Event,
        AclResource::Identity => AclRuleResource::Identity,
        AclResource::Query => AclRuleResource::Query,
        AclResource::Acl => AclRuleResource::Acl,
        AclResource::Operator => AclRuleResource::Operator,
        AclResource::Keyring => AclRuleResource::Keyring,
        AclResource::Mesh => AclRuleResource::Mesh,
        AclResource::Peering => AclRuleResource::Peering,
    }
}

/// Whether a new rule for the right has precedence over an existing one that denies it.
pub(super) fn is_replaceable(existing: &v1::AclRule, right: &AskedRight) -> bool {
    let new = needed_rule(right, AclRuleAccess::Read);
    (new.prefix, &new.label, &new.namespace)
        != (existing.prefix, &existing.label, &existing.namespace)
}

/// `service-write-web`: a valid name for a policy that gives the right.
fn policy_name(right: &AskedRight) -> String {
    let letters = right.name.chars().take(SLUG_CHARS_MAX);
    let slug = letters.map(|letter| match letter {
        'a'..='z' | 'A'..='Z' | '0'..='9' | '_' => letter,
        _ => '-',
    });
    let slug: String = slug.collect();
    let slug = slug.trim_matches('-');
    let resource = right.resource.as_str();
    let access = right.access.as_str();
    if slug.is_empty() {
        format!("{resource}-{access}")
    } else {
        format!("{resource}-{access}-{slug}")
    }
}

/// The policy that a source of rules names.
fn policy_of<'a>(reader: StateReader<'a>, source: &str) -> Option<&'a v1::AclPolicy> {
    let name = source.strip_prefix("policy \"")?.strip_suffix('"')?;
    reader.acl_policy_by_name(name).rows.map(|policy| &**policy)
}

/// Removes a rule from its policy.
pub(super) fn remove_rule(reader: StateReader<'_>, found: &MatchedRule) -> Option<String> {
    let policy = policy_of(reader, &found.source)?;
    let others = policy.parsed.iter().filter(|rule| **rule != found.rule);
    let others: Vec<_> = others.cloned().collect();
    let id = &policy.id;
    Some(if others.is_empty() {
        ShellCommand::new("weft acl policy delete")
            .spaced_flag("id", id)
            .into()
    } else {
        ShellCommand::new("weft acl policy update")
            .spaced_flag("id", id)
            .spaced_flag("rules", rules_text(&others))
            .into()
    })
}

/// Makes the policy that `source` names valid in another datacenter too.
pub(super) fn add_datacenter(
    reader: StateReader<'_>,
    source: &str,
    datacenter: &str,
) -> Option<String> {
    let policy = policy_of(reader, source)?;
    let mut command = ShellCommand::new("weft acl policy update").spaced_flag("id", &policy.id);
    for valid in policy
        .datacenters
        .iter()
        .map(String::as_str)
        .chain([datacenter])
    {
        command = command.spaced_flag("valid-datacenter", valid);
    }
    Some(command.into())
}

/// Creates a token with the same grants as an existing one.
pub(super) fn create_again(reader: StateReader<'_>, accessor: &str) -> String {
    let command = ShellCommand::new("weft acl token create");
    let Some(token) = reader.acl_token(accessor).rows else {
        return command.into();
    };
    let mut flags = Vec::new();
    let mut add = |flag: &'static str, value: &str| flags.push((flag, value.to_owned()));
    add("description", &token.description);
    for id in &token.policy_ids {
        add("policy-id", id);
    }
    for id in &token.role_ids {
        add("role-id", id);
    }
    for one in &token.service_identities {
        let datacenters = one.datacenters.join(",");
        let separator = if datacenters.is_empty() { "" } else { ":" };
        let value = format!("{}{separator}{datacenters}", one.service_name);
        add("service-identity", &value);
    }
    for one in &token.node_identities {
        add(
            "node-identity",
            &format!("{}:{}", one.node_name, one.datacenter),
        );
    }
    for one in &token.templated_policies {
        add("templated-policy", &one.template_name);
        if !one.variable_name.is_empty() {
            add("var", &format!("name:{}", one.variable_name));
        }
    }
    flags
        .into_iter()
        .fold(command, |command, (flag, value)| {
            command.spaced_flag(flag, value)
        })
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoints::acl::right::parse_right;

    fn right(text: &str, name: &str) -> AskedRight {
        let (resource, access) = text.split_once(':').unwrap();
        let (resource, access) = parse_right(resource, access).unwrap();
        AskedRight {
            resource,
            access,
            name: name.to_owned(),
        }
    }

    #[test]
    fn one_line_grants_a_right() {
        for (kind, name, accessor, command) in [
            (
                "service:write",
                "web",
                Some("a1"),
                "weft acl token update -accessor-id a1 -append-service-identity web",
            ),
            (
                "service:write",
                "web",
                None,
                "weft acl token create -service-identity web",
            ),
            (
                "node:write",
                "n1",
                Some("a1"),
                "weft acl token update -accessor-id a1 -append-node-identity n1:dc1",
            ),
        ] {
            let found = grant(&right(kind, name), accessor, AclRuleAccess::Read, "dc1");
            assert_eq!(found, command);
        }
        let found = grant(
            &right("key:read", "it's/a"),
            Some("a1"),
            AclRuleAccess::Read,
            "dc1",
        );
        assert!(found.starts_with("weft acl policy create -name key-read-it-s-a -rules '"));
        assert!(found.contains(r"it'\''s/a"), "{found}");
        assert!(found.ends_with(
            "&& weft acl token update -accessor-id a1 -append-policy-name key-read-it-s-a"
        ));
    }

    #[test]
    fn rules_have_labels_only_where_the_resource_has_names() {
        let rule = needed_rule(&right("operator:read", "x"), AclRuleAccess::Read);
        assert_eq!((rule.label.as_str(), rule.prefix), ("", false));
        let rule = needed_rule(&right("key:write-prefix", "app/"), AclRuleAccess::Read);
        assert_eq!((rule.label.as_str(), rule.prefix), ("app/", true));
        let rule = needed_rule(&right("intention:write", "web"), AclRuleAccess::Write);
        assert_eq!(rule.access(), AclRuleAccess::Write);
        assert_eq!(rule.intentions(), AclRuleAccess::Write);
        let deny = v1::AclRule {
            label: "web".to_owned(),
            ..v1::AclRule::default()
        };
        assert!(!is_replaceable(&deny, &right("service:read", "web")));
        assert!(is_replaceable(&deny, &right("service:read", "web-2")));
    }
}
