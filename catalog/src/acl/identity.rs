//! Expands service identities, node identities and templated policies into ACL rules.
//!
//! Also defines the templates and renders rules as text. Names are not validated here; the HTTP API validates them
//! before it stores an identity.
//!
//! See the Consul docs: "ACL policies", "Service identities", "Node identities", "Templated policies".

use weft_proto::service_name::{ServiceName, WILDCARD, parse_namespace};
use weft_proto::v1::{AclRule, AclRuleAccess, AclRuleResource};

use super::{AclResource, rule_text};

/// A templated policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TemplateInfo {
    /// Name of the template, for example `builtin/service`.
    pub name: &'static str,
    /// Id of the template in Consul.
    pub id: &'static str,
    /// Whether the template needs the variable `Name`.
    pub needs_name: bool,
    pub description: &'static str,
    /// JSON schema of the variables; empty if there are none.
    pub schema: &'static str,
    /// The rules as HCL, with `{{.Name}}` for the variable.
    pub template: &'static str,
}

const NAME_SCHEMA: &str = r#"{
  "type": "object",
  "properties": { "name": { "type": "string", "minLength": 1 } },
  "required": ["name"]
}"#;

/// Name of the templated policy that grants read access to the services in a namespace.
pub const NAMESPACE_READ_TEMPLATE: &str = "builtin/namespace-read";
/// Name of the templated policy that grants a namespace: its services, intentions and routes.
pub const NAMESPACE_WRITE_TEMPLATE: &str = "builtin/namespace-write";
/// Name of the templated policy that grants read access to the services in all namespaces.
pub const READ_ALL_NAMESPACES_TEMPLATE: &str = "builtin/read-all-namespaces";
/// Name of the templated policy that lets an agent token create namespaces, which are then granted to that token.
pub const DOCKER_HOST_TEMPLATE: &str = "builtin/docker-host";

const READ_ALL_NAMESPACES_TEXT: &str = r#"
namespace_prefix "" {
	service_prefix "" {
		policy = "read"
	}
}"#;

/// All templated policies.
pub const TEMPLATES: &[TemplateInfo] = &[
    TemplateInfo {
        name: "builtin/service",
        id: "00000000-0000-0000-0000-000000000003",
        needs_name: true,
        description: "Registers one service and its sidecar proxy, and finds all other services.",
        schema: NAME_SCHEMA,
        template: r#"
service "{{.Name}}" {
	policy = "write"
}
service "{{.Name}}-sidecar-proxy" {
	policy = "write"
}
service_prefix "" {
	policy = "read"
}
node_prefix "" {
	policy = "read"
}"#,
    },
    TemplateInfo {
        name: "builtin/node",
        id: "00000000-0000-0000-0000-000000000004",
        needs_name: true,
        description: "Registers one node: for the agent of that machine.",
        schema: NAME_SCHEMA,
        template: r#"
node "{{.Name}}" {
	policy = "write"
}
service_prefix "" {
	policy = "read"
}"#,
    },
    TemplateInfo {
        name: "builtin/dns",
        id: "00000000-0000-0000-0000-000000000005",
        needs_name: false,
        description: "Answers DNS queries for all nodes, services and prepared queries.",
        schema: "",
        template: r#"
node_prefix "" {
	policy = "read"
}
service_prefix "" {
	policy = "read"
}
query_prefix "" {
	policy = "read"
}"#,
    },
    TemplateInfo {
        name: "builtin/workload-identity",
        id: "00000000-0000-0000-0000-000000000007",
        needs_name: true,
        description: "Manages one workload identity.",
        schema: NAME_SCHEMA,
        template: r#"
identity "{{.Name}}" {
	policy = "write"
}"#,
    },
    TemplateInfo {
        name: "builtin/nomad-server",
        id: "00000000-0000-0000-0000-000000000006",
        needs_name: false,
        description: "What a Nomad server needs.",
        schema: "",
        template: r#"
acl = "write"
agent_prefix "" {
	policy = "read"
}
node_prefix "" {
	policy = "read"
}
service_prefix "" {
	policy = "write"
}"#,
    },
    TemplateInfo {
        name: "builtin/nomad-client",
        id: "00000000-0000-0000-0000-000000000009",
        needs_name: false,
        description: "What a Nomad client needs.",
        schema: "",
        template: r#"
agent_prefix "" {
	policy = "read"
}
node_prefix "" {
	policy = "read"
}
service_prefix "" {
	policy = "write"
}
key_prefix "" {
	policy = "read"
}"#,
    },
    TemplateInfo {
        name: "builtin/api-gateway",
        id: "00000000-0000-0000-0000-000000000008",
        needs_name: true,
        description: "Registers one API gateway, and finds all services and their routes.",
        schema: NAME_SCHEMA,
        template: r#"
mesh = "read"
node_prefix "" {
	policy = "read"
}
service_prefix "" {
	policy = "read"
}
service "{{.Name}}" {
	policy = "write"
}"#,
    },
    TemplateInfo {
        name: NAMESPACE_READ_TEMPLATE,
        id: "00000000-0000-0000-0000-000000000071",
        needs_name: true,
        description: "Finds all services in one namespace. Not in Consul.",
        schema: NAME_SCHEMA,
        template: r#"
namespace "{{.Name}}" {
	service_prefix "" {
		policy = "read"
	}
}"#,
    },
    TemplateInfo {
        name: NAMESPACE_WRITE_TEMPLATE,
        id: "00000000-0000-0000-0000-000000000072",
        needs_name: true,
        description: "Writes the services, intentions and routes of one namespace. Not in Consul.",
        schema: NAME_SCHEMA,
        template: r#"
namespace "{{.Name}}" {
	service_prefix "" {
		policy = "write"
		intentions = "write"
	}
}"#,
    },
    TemplateInfo {
        name: READ_ALL_NAMESPACES_TEMPLATE,
        id: "00000000-0000-0000-0000-000000000073",
        needs_name: false,
        description: "Finds the services in all namespaces. Not in Consul.",
        schema: "",
        template: READ_ALL_NAMESPACES_TEXT,
    },
    TemplateInfo {
        name: DOCKER_HOST_TEMPLATE,
        id: "00000000-0000-0000-0000-000000000074",
        needs_name: false,
        description: "Finds all services. With a node identity, creates namespaces and writes those it created. Not in Consul.",
        schema: "",
        template: READ_ALL_NAMESPACES_TEXT,
    },
];

/// Returns the name under which a resolved token lists the rules of a templated policy.
pub(crate) fn template_source_name(template: &str, variable: &str) -> String {
    match variable {
        "" => format!("templated policy {template:?}"),
        variable => format!("templated policy {template:?} for {variable:?}"),
    }
}

/// Returns the rules of a service identity. They allow the service to register itself and its sidecar proxy, and to
/// discover all services in its namespace and in `default`. `name` is the namespace-qualified service name.
#[must_use]
pub fn service_rules(name: &str) -> Vec<AclRule> {
    let own = [
        write_service(name),
        write_service(&format!("{name}-sidecar-proxy")),
        read_all(AclRuleResource::Service),
        read_all(AclRuleResource::Node),
    ];
    own.into_iter()
        .chain(read_namespace_services(name))
        .collect()
}

/// Retargets a service rule from the `default` namespace to the service `name`, by setting the rule's namespace and
/// label.
fn rule_for_service(name: ServiceName<'_>, rule: AclRule) -> AclRule {
    let label = name.name().to_owned();
    if name.is_in_default() {
        return AclRule { label, ..rule };
    }
    let is_all = name.namespace() == WILDCARD;
    AclRule {
        resource: AclRuleResource::NamespacedService.into(),
        namespace: if is_all { "" } else { name.namespace() }.to_owned(),
        namespace_prefix: is_all,
        label,
        ..rule
    }
}

/// Converts a service rule with a `namespace/name` label into the equivalent namespaced rule. Other rules are returned
/// unchanged.
#[must_use]
pub fn in_namespace_of_label(rule: AclRule) -> AclRule {
    if rule.resource() != AclRuleResource::Service || !rule.label.contains('/') {
        return rule;
    }
    let label = rule.label.clone();
    let name = ServiceName::parse(&label);
    let is_all = ["", WILDCARD].contains(&name.name());
    let name = if is_all { name.sibling("") } else { name };
    rule_for_service(
        name,
        AclRule {
            prefix: is_all,
            ..rule
        },
    )
}

/// Returns a rule that grants write access to services and intentions in all namespaces. Management tokens receive this
/// rule in addition to the stored rules of their policy, which are immutable.
pub(crate) fn write_all_namespaces() -> AclRule {
    let mut rule = rule_for_all(AclRuleResource::Service, AclRuleAccess::Write);
    rule.set_intentions(AclRuleAccess::Write);
    rule_for_service(ServiceName::new(WILDCARD, ""), rule)
}

fn write_service(name: &str) -> AclRule {
    rule_for_service(
        ServiceName::parse(name),
        write_one(AclRuleResource::Service, ""),
    )
}

/// Returns a rule that grants read access to all services in the namespace of `name`, or `None` if that namespace is
/// `default`.
fn read_namespace_services(name: &str) -> Option<AclRule> {
    let all = Some(ServiceName::parse(name).sibling("")).filter(|all| !all.is_in_default())?;
    Some(rule_for_service(all, read_all(AclRuleResource::Service)))
}

/// Returns the rules of a node identity. They allow the agent to register its node and to discover all services.
#[must_use]
pub fn node_rules(name: &str) -> Vec<AclRule> {
    vec![
        write_one(AclRuleResource::Node, name),
        read_all(AclRuleResource::Service),
    ]
}

/// Returns the rules of a templated policy, or `None` if the template is unknown or its required variable is missing.
#[must_use]
pub fn template_rules(template: &str, variable_name: &str) -> Option<Vec<AclRule>> {
    use AclRuleResource as Resource;
    let info = TEMPLATES.iter().find(|info| info.name == template)?;
    if info.needs_name && variable_name.is_empty() {
        return None;
    }
    Some(match template {
        "builtin/service" => service_rules(variable_name),
        "builtin/node" => node_rules(variable_name),
        "builtin/dns" => [Resource::Node, Resource::Service, Resource::Query]
            .map(read_all)
            .into(),
        "builtin/workload-identity" => vec![write_one(Resource::Identity, variable_name)],
        "builtin/nomad-server" => vec![
            rule_for_all(Resource::Acl, AclRuleAccess::Write),
            read_all(Resource::Agent),
            read_all(Resource::Node),
            rule_for_all(Resource::Service, AclRuleAccess::Write),
        ],
        "builtin/nomad-client" => vec![
            read_all(Resource::Agent),
            read_all(Resource::Node),
            rule_for_all(Resource::Service, AclRuleAccess::Write),
            read_all(Resource::Key),
        ],
        "builtin/api-gateway" => [
            read_all(Resource::Mesh),
            read_all(Resource::Node),
            read_all(Resource::Service),
            write_service(variable_name),
        ]
        .into_iter()
        .chain(read_namespace_services(variable_name))
        .collect(),
        NAMESPACE_READ_TEMPLATE => {
            let namespace = parse_namespace(variable_name).ok()?;
            vec![rule_for_service(
                ServiceName::new(&namespace, ""),
                read_all(Resource::Service),
            )]
        }
        NAMESPACE_WRITE_TEMPLATE => {
            let namespace = parse_namespace(variable_name).ok()?;
            let mut rule = rule_for_all(Resource::Service, AclRuleAccess::Write);
            rule.set_intentions(AclRuleAccess::Write);
            vec![rule_for_service(ServiceName::new(&namespace, ""), rule)]
        }
        READ_ALL_NAMESPACES_TEMPLATE | DOCKER_HOST_TEMPLATE => vec![rule_for_service(
            ServiceName::new(WILDCARD, ""),
            read_all(Resource::Service),
        )],
        _ => return None,
    })
}

/// Renders the rules as HCL in Consul's format, with a line break before each rule.
#[must_use]
pub fn rules_text(rules: &[AclRule]) -> String {
    rule_text::blocks(rules)
}

/// Builds a rule that matches every resource of the given kind. Also works for kinds that have no labels.
pub(super) fn rule_for_all(resource: AclRuleResource, access: AclRuleAccess) -> AclRule {
    let has_label = AclResource::of_rule(resource).is_some_and(AclResource::has_label);
    AclRule {
        resource: resource.into(),
        prefix: has_label,
        access: access.into(),
        ..AclRule::default()
    }
}

fn read_all(resource: AclRuleResource) -> AclRule {
    rule_for_all(resource, AclRuleAccess::Read)
}

fn write_one(resource: AclRuleResource, label: &str) -> AclRule {
    AclRule {
        resource: resource.into(),
        label: label.to_owned(),
        access: AclRuleAccess::Write.into(),
        ..AclRule::default()
    }
}
