//! Decodes and validates the grants of tokens and roles: linked policies and roles, identities and templated policies.
//!
//! Links may be specified by ID or by name. Duplicate grants are removed. ACL rules are not evaluated here.
//!
//! See the Consul HTTP API docs, "ACL Tokens" and "ACL Roles".

use std::collections::BTreeSet;

use weft_catalog::StateReader;
use weft_catalog::acl::identity::{TEMPLATES, TemplateInfo};
use weft_proto::json::input;
use weft_proto::json::{DecodeError, JsonObject};
use weft_proto::service_name::key_in;
use weft_proto::v1;

use super::names::{is_identity_name, is_service_identity_name};
use crate::request::error::ApiError;

/// Error reason code for an invalid identity or templated policy.
const IDENTITY_REASON: &str = "acl.identity";

/// Grants as specified in a request, before links are resolved.
#[derive(Debug, Default)]
pub(super) struct RequestedGrants {
    policies: Vec<RequestedLink>,
    roles: Vec<RequestedLink>,
    identities: GrantedIdentities,
}

/// A link to a policy or role, by id or by name.
#[derive(Debug)]
struct RequestedLink {
    id: String,
    name: String,
}

/// Identities and templated policies of a token or role.
#[derive(Debug, Default)]
pub(super) struct GrantedIdentities {
    pub(super) services: Vec<v1::AclServiceIdentity>,
    pub(super) nodes: Vec<v1::AclNodeIdentity>,
    pub(super) templated: Vec<v1::AclTemplatedPolicy>,
}

/// Grants with all links resolved to IDs, ready to be stored.
#[derive(Debug)]
pub(super) struct ResolvedGrants {
    pub(super) policy_ids: Vec<String>,
    pub(super) role_ids: Vec<String>,
    pub(super) identities: GrantedIdentities,
}

/// The kind of record (token or role) that the grants belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GrantOwner {
    Token { local: bool },
    Role,
}

impl GrantOwner {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Token { .. } => "token",
            Self::Role => "role",
        }
    }
}

impl RequestedGrants {
    pub(super) fn parse(object: &JsonObject<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            policies: links(object, "Policies")?,
            roles: links(object, "Roles")?,
            identities: GrantedIdentities::parse(object)?,
        })
    }

    /// Resolves the links to IDs and validates the identities.
    pub(super) fn resolve(
        self,
        reader: StateReader<'_>,
        owner: GrantOwner,
    ) -> Result<ResolvedGrants, ApiError> {
        let policy = |link: &RequestedLink| {
            let row = if link.id.is_empty() {
                reader.acl_policy_by_name(&link.name).rows
            } else {
                reader.acl_policy(&link.id).rows
            };
            row.map(|policy| policy.id.clone())
        };
        let role = |link: &RequestedLink| {
            let row = if link.id.is_empty() {
                reader.acl_role_by_name(&link.name).rows
            } else {
                reader.acl_role(&link.id).rows
            };
            row.map(|role| role.id.clone())
        };
        Ok(ResolvedGrants {
            role_ids: resolve_links(&self.roles, "role", "acl.role.unknown", role)?,
            policy_ids: resolve_links(&self.policies, "policy", "acl.policy.unknown", policy)?,
            identities: self.identities.checked(owner)?,
        })
    }
}

fn links(object: &JsonObject<'_>, name: &str) -> Result<Vec<RequestedLink>, DecodeError> {
    object.objects(name)?.iter().map(link).collect()
}

fn link(object: &JsonObject<'_>) -> Result<RequestedLink, DecodeError> {
    Ok(RequestedLink {
        id: object.text("ID")?,
        name: object.text("Name")?,
    })
}

/// Resolves links to a deduplicated list of IDs. `kind` is the record type for error messages, and `unknown` is the
/// error reason code for a missing record.
fn resolve_links(
    links: &[RequestedLink],
    kind: &str,
    unknown: &'static str,
    find: impl Fn(&RequestedLink) -> Option<String>,
) -> Result<Vec<String>, ApiError> {
    let mut ids = Vec::with_capacity(links.len());
    let mut known = BTreeSet::new();
    for link in links {
        let id = find(link).ok_or_else(|| {
            let text = if link.id.is_empty() {
                format!("No such ACL {kind} with name {:?}", link.name)
            } else {
                format!("No such ACL {kind} with ID {:?}", link.id)
            };
            ApiError::internal(unknown, text)
        })?;
        if known.insert(id.clone()) {
            ids.push(id);
        }
    }
    Ok(ids)
}

impl GrantedIdentities {
    fn parse(object: &JsonObject<'_>) -> Result<Self, DecodeError> {
        let services = object.objects("ServiceIdentities")?;
        let nodes = object.objects("NodeIdentities")?;
        let templated = object.objects("TemplatedPolicies")?;
        Ok(Self {
            services: services.iter().map(service).collect::<Result<_, _>>()?,
            nodes: nodes.iter().map(node).collect::<Result<_, _>>()?,
            templated: templated
                .iter()
                .map(templated_policy)
                .collect::<Result<_, _>>()?,
        })
    }

    /// Validates the identities and removes duplicates.
    pub(super) fn checked(mut self, owner: GrantOwner) -> Result<Self, ApiError> {
        for service in &self.services {
            check_service(service, owner).map_err(invalid)?;
        }
        for node in &self.nodes {
            check_node(node, owner).map_err(invalid)?;
        }
        for policy in &mut self.templated {
            check_templated(policy, owner).map_err(invalid)?;
        }
        merge_services(&mut self.services);
        self.nodes
            .sort_by_cached_key(|node| (node.node_name.clone(), node.datacenter.clone()));
        self.nodes.dedup();
        let key = |policy: &v1::AclTemplatedPolicy| {
            (policy.template_name.clone(), policy.variable_name.clone())
        };
        self.templated.sort_by_cached_key(key);
        self.templated.dedup_by_key(|policy| key(policy));
        Ok(self)
    }
}

fn service(object: &JsonObject<'_>) -> Result<v1::AclServiceIdentity, DecodeError> {
    let namespace = input::namespace(object, "")?;
    let name = object.text("ServiceName")?;
    if let Some((prefix, _)) = name.split_once('/')
        && !namespace.is_empty()
        && !prefix.eq_ignore_ascii_case(&namespace)
    {
        return Err(object.bad_value("Namespace", "ServiceName names another namespace"));
    }
    Ok(v1::AclServiceIdentity {
        service_name: key_in(&namespace, &name),
        datacenters: object.texts("Datacenters")?,
    })
}

fn node(object: &JsonObject<'_>) -> Result<v1::AclNodeIdentity, DecodeError> {
    Ok(v1::AclNodeIdentity {
        node_name: object.text("NodeName")?,
        datacenter: object.text("Datacenter")?,
    })
}

fn templated_policy(object: &JsonObject<'_>) -> Result<v1::AclTemplatedPolicy, DecodeError> {
    let variable_name = match object.object("TemplateVariables")? {
        Some(variables) => variables.text("Name")?,
        None => String::new(),
    };
    Ok(v1::AclTemplatedPolicy {
        template_name: object.text("TemplateName")?,
        variable_name,
        datacenters: object.texts("Datacenters")?,
    })
}

fn invalid(text: String) -> ApiError {
    ApiError::internal(IDENTITY_REASON, text)
}

fn check_service(service: &v1::AclServiceIdentity, owner: GrantOwner) -> Result<(), String> {
    let name = &service.service_name;
    let record = owner.as_str();
    if name.is_empty() {
        return Err(format!(
            "Service identity is missing the service name field on this {record}"
        ));
    }
    if owner == (GrantOwner::Token { local: true }) && !service.datacenters.is_empty() {
        return Err(format!(
            "Service identity {name:?} cannot specify a list of datacenters on a local token"
        ));
    }
    if !is_service_identity_name(name) {
        return Err(format!(
            "Service identity {name:?} has an invalid name. Only lowercase alphanumeric characters, '-' and '_' are allowed"
        ));
    }
    Ok(())
}

fn check_node(node: &v1::AclNodeIdentity, owner: GrantOwner) -> Result<(), String> {
    let record = owner.as_str();
    if node.node_name.is_empty() {
        return Err(format!(
            "Node identity is missing the node name field on this {record}"
        ));
    }
    if node.datacenter.is_empty() {
        return Err(format!(
            "Node identity is missing the datacenter field on this {record}"
        ));
    }
    if !is_identity_name(&node.node_name) {
        let text = "Node identity has an invalid name. Only lowercase alphanumeric characters, '-' and '_' are allowed";
        return Err(text.to_owned());
    }
    Ok(())
}

/// Validates a templated policy. Clears the variable if the template does not use it.
fn check_templated(policy: &mut v1::AclTemplatedPolicy, owner: GrantOwner) -> Result<(), String> {
    let name = &policy.template_name;
    if name.is_empty() {
        let record = owner.as_str();
        return Err(format!(
            "templated policy is missing the template name field on this {record}"
        ));
    }
    let info = TEMPLATES.iter().find(|info| info.name == *name);
    let info = info.ok_or_else(|| format!("no such ACL templated policy with Name {name:?}"))?;
    check_variable(info, &policy.variable_name)
        .map_err(|why| format!("validation error for templated policy {name:?}: {why}"))?;
    if !info.needs_name {
        policy.variable_name.clear();
    }
    Ok(())
}

/// Validates the value of a template's `Name` variable.
pub(super) fn check_variable(info: &TemplateInfo, value: &str) -> Result<(), String> {
    if !info.needs_name {
        return Ok(());
    }
    if value.is_empty() {
        return Err("name is required".to_owned());
    }
    let (is_allowed, allowed) = match info.name {
        "builtin/service" | "builtin/node" => (
            is_identity_name(value)
                || (info.name == "builtin/service" && is_service_identity_name(value)),
            "Only lowercase alphanumeric characters, '-' and '_' are allowed",
        ),
        // The name is interpolated into a rule label, so reject characters that would change how the rule is parsed.
        _ => (
            !value.contains(['"', '\\', '$']) && !value.contains(char::is_control),
            "Quotation marks, backslashes, '$' and control characters are not allowed",
        ),
    };
    if is_allowed {
        Ok(())
    } else {
        Err(format!("name {value:?} is invalid. {allowed}"))
    }
}

/// Sorts the service identities and merges entries with the same service name.
fn merge_services(services: &mut Vec<v1::AclServiceIdentity>) {
    services.sort_by(|a, b| a.service_name.cmp(&b.service_name));
    services.dedup_by(|next, kept| {
        let is_same = next.service_name == kept.service_name;
        if is_same {
            // An identity with an empty datacenter list is valid in all datacenters.
            if next.datacenters.is_empty() || kept.datacenters.is_empty() {
                kept.datacenters.clear();
            } else {
                kept.datacenters.append(&mut next.datacenters);
            }
        }
        is_same
    });
    for service in services {
        service.datacenters.sort();
        service.datacenters.dedup();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const TOKEN: GrantOwner = GrantOwner::Token { local: false };

    fn checked(body: &Value, owner: GrantOwner) -> Result<GrantedIdentities, String> {
        let object = JsonObject::root(body).unwrap();
        let identities = GrantedIdentities::parse(&object).unwrap();
        identities
            .checked(owner)
            .map_err(|error| error.text.into_owned())
    }

    #[test]
    fn duplicate_identities_are_merged() {
        let body = json!({
            "ServiceIdentities": [
                {"ServiceName": "web", "Datacenters": ["dc2"]},
                {"ServiceName": "api", "Datacenters": ["dc1"]},
                {"ServiceName": "web", "Datacenters": ["dc1", "dc2"]},
                {"ServiceName": "api"},
            ],
            "NodeIdentities": [
                {"NodeName": "n1", "Datacenter": "dc1"},
                {"NodeName": "n1", "Datacenter": "dc1"},
            ],
            "TemplatedPolicies": [
                {"TemplateName": "builtin/dns", "TemplateVariables": {"name": "x"}},
                {"TemplateName": "builtin/service", "TemplateVariables": {"Name": "web"}},
                {"TemplateName": "builtin/dns"},
            ],
        });
        let found = checked(&body, TOKEN).unwrap();
        let services: Vec<_> = found
            .services
            .iter()
            .map(|one| format!("{} {:?}", one.service_name, one.datacenters))
            .collect();
        assert_eq!(services, ["api []", "web [\"dc1\", \"dc2\"]"]);
        assert_eq!(found.nodes.len(), 1);
        let templated: Vec<_> = found
            .templated
            .iter()
            .map(|one| format!("{} {}", one.template_name, one.variable_name))
            .collect();
        assert_eq!(templated, ["builtin/dns ", "builtin/service web"]);
    }

    #[test]
    fn invalid_identity_errors_match_consul() {
        let local = GrantOwner::Token { local: true };
        for (body, owner, text) in [
            (
                json!({"ServiceIdentities": [{}]}),
                GrantOwner::Role,
                "Service identity is missing the service name field on this role",
            ),
            (
                json!({"ServiceIdentities": [{"ServiceName": "Web"}]}),
                TOKEN,
                "Service identity \"Web\" has an invalid name. Only lowercase alphanumeric characters, '-' and '_' are allowed",
            ),
            (
                json!({"ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["dc1"]}]}),
                local,
                "Service identity \"web\" cannot specify a list of datacenters on a local token",
            ),
            (
                json!({"NodeIdentities": [{"NodeName": "n1"}]}),
                TOKEN,
                "Node identity is missing the datacenter field on this token",
            ),
            (
                json!({"TemplatedPolicies": [{"TemplateName": "builtin/none"}]}),
                TOKEN,
                "no such ACL templated policy with Name \"builtin/none\"",
            ),
            (
                json!({"TemplatedPolicies": [{"TemplateName": "builtin/service"}]}),
                TOKEN,
                "validation error for templated policy \"builtin/service\": name is required",
            ),
        ] {
            assert_eq!(checked(&body, owner).unwrap_err(), text, "{body}");
        }
    }
}
