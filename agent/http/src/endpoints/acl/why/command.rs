//! Builds suggested CLI commands that change a token's permissions.
//!
//! The commands are quoted so that users can paste them into a shell. They are never executed here.

use weft_base::ShellCommand;
use weft_catalog::StateReader;
use weft_catalog::acl::identity::rules_text;
use weft_catalog::acl::{AclAccess, AclResource, MatchedRule, identity};
use weft_proto::v1::{self, AclRuleAccess, AclRuleResource};

use super::RequestedPermission;
use crate::endpoints::acl::names::{is_identity_name, is_service_identity_name};

/// Shell command that sets the token for subsequent CLI commands.
pub(super) const EXPORT_TOKEN_COMMAND: &str = "export CONSUL_HTTP_TOKEN=SECRET_ID";
/// Maximum number of characters of the resource name to include in a suggested policy name.
const SLUG_CHARS_MAX: usize = 64;

/// CLI flags that add one kind of grant: `create` for a new token, and `append` for an existing token.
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

/// Returns a command that grants a permission to the token `accessor`, or to a new token if `accessor` is `None`.
/// `service_access` is the service access level to use in a rule that grants an intention permission.
pub(super) fn grant(
    permission: &RequestedPermission,
    accessor: Option<&str>,
    service_access: AclRuleAccess,
    datacenter: &str,
) -> String {
    let name = &permission.name;
    let is_write = permission.access == AclAccess::Write;
    match permission.resource {
        AclResource::Service if is_write && is_service_identity_name(name) => {
            token_command(accessor, SERVICE_FLAGS, name)
        }
        AclResource::Node if is_write && is_identity_name(name) => {
            token_command(accessor, NODE_FLAGS, &format!("{name}:{datacenter}"))
        }
        _ => {
            let rule = needed_rule(permission, service_access);
            let policy = policy_name(permission);
            with_new_policy(accessor, &policy, rule)
        }
    }
}

/// Returns a command that grants the token read access to all nodes.
pub(super) fn grant_node_reads(accessor: &str) -> String {
    let rule = v1::AclRule {
        resource: AclRuleResource::Node.into(),
        prefix: true,
        access: AclRuleAccess::Read.into(),
        ..v1::AclRule::default()
    };
    with_new_policy(Some(accessor), "node-read", rule)
}

/// Returns a command that creates a single-rule policy and attaches it to the token.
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

/// Returns a command that adds a grant to an existing token, or creates a new token with that grant.
fn token_command(accessor: Option<&str>, flags: GrantFlags, grant: &str) -> String {
    match accessor {
        Some(accessor) => ShellCommand::new("weft acl token update")
            .spaced_flag("accessor-id", accessor)
            .spaced_flag(flags.append, grant),
        None => ShellCommand::new("weft acl token create").spaced_flag(flags.create, grant),
    }
    .into()
}

/// Builds the rule that grants the requested permission.
fn needed_rule(permission: &RequestedPermission, service_access: AclRuleAccess) -> v1::AclRule {
    let resource = rule_resource(permission.resource);
    // `AclRuleResource` variants declared after `Session` have no label.
    let has_label = i32::from(resource) <= i32::from(AclRuleResource::Session);
    let access = match permission.access {
        AclAccess::Read => AclRuleAccess::Read,
        AclAccess::List => AclRuleAccess::List,
        AclAccess::Write => AclRuleAccess::Write,
    };
    let (access, intentions) = if permission.resource == AclResource::Intention {
        (service_access, access)
    } else {
        (access, AclRuleAccess::Unspecified)
    };
    identity::in_namespace_of_label(v1::AclRule {
        resource: resource.into(),
        label: if has_label {
            permission.name.clone()
        } else {
            String::new()
        },
        prefix: has_label
            && (permission.name.is_empty() || permission.resource == AclResource::KeyPrefix),
        access: access.into(),
        intentions: intentions.into(),
        ..v1::AclRule::default()
    })
}

/// Returns the resource type of the rules that apply to `resource`.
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

/// Returns `true` if adding a rule for the requested permission would override the `existing` deny rule.
pub(super) fn is_replaceable(existing: &v1::AclRule, permission: &RequestedPermission) -> bool {
    let new = needed_rule(permission, AclRuleAccess::Read);
    (new.prefix, &new.label, &new.namespace)
        != (existing.prefix, &existing.label, &existing.namespace)
}

/// Returns a valid name for a policy that grants the permission, e.g. `service-write-web`.
fn policy_name(permission: &RequestedPermission) -> String {
    let letters = permission.name.chars().take(SLUG_CHARS_MAX);
    let slug = letters.map(|letter| match letter {
        'a'..='z' | 'A'..='Z' | '0'..='9' | '_' => letter,
        _ => '-',
    });
    let slug: String = slug.collect();
    let slug = slug.trim_matches('-');
    let resource = permission.resource.as_str();
    let access = permission.access.as_str();
    if slug.is_empty() {
        format!("{resource}-{access}")
    } else {
        format!("{resource}-{access}-{slug}")
    }
}

/// Looks up the policy that a rule source string such as `policy "name"` refers to.
fn policy_of<'a>(reader: StateReader<'a>, source: &str) -> Option<&'a v1::AclPolicy> {
    let name = source.strip_prefix("policy \"")?.strip_suffix('"')?;
    reader.acl_policy_by_name(name).rows.map(|policy| &**policy)
}

/// Returns a command that removes a rule from its policy, or deletes the policy if it has no other rules.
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

/// Returns a command that adds `datacenter` to the valid datacenters of the policy that `source` refers to.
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

/// Returns a command that creates a new token with the same grants as the token `accessor`.
pub(super) fn recreate_token_command(reader: StateReader<'_>, accessor: &str) -> String {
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
    use crate::endpoints::acl::permission::parse_permission;

    fn permission(text: &str, name: &str) -> RequestedPermission {
        let (resource, access) = text.split_once(':').unwrap();
        let (resource, access) = parse_permission(resource, access).unwrap();
        RequestedPermission {
            resource,
            access,
            name: name.to_owned(),
        }
    }

    #[test]
    fn grant_builds_shell_command_for_requested_permission() {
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
            let found = grant(
                &permission(kind, name),
                accessor,
                AclRuleAccess::Read,
                "dc1",
            );
            assert_eq!(found, command);
        }
        let found = grant(
            &permission("key:read", "it's/a"),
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
    fn suggested_rule_has_label_only_for_named_resources() {
        let rule = needed_rule(&permission("operator:read", "x"), AclRuleAccess::Read);
        assert_eq!((rule.label.as_str(), rule.prefix), ("", false));
        let rule = needed_rule(&permission("key:write-prefix", "app/"), AclRuleAccess::Read);
        assert_eq!((rule.label.as_str(), rule.prefix), ("app/", true));
        let rule = needed_rule(&permission("intention:write", "web"), AclRuleAccess::Write);
        assert_eq!(rule.access(), AclRuleAccess::Write);
        assert_eq!(rule.intentions(), AclRuleAccess::Write);
        let deny = v1::AclRule {
            label: "web".to_owned(),
            ..v1::AclRule::default()
        };
        assert!(!is_replaceable(&deny, &permission("service:read", "web")));
        assert!(is_replaceable(&deny, &permission("service:read", "web-2")));
    }
}
