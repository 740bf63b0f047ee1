//! Flags that specify the grants of a token or role: policies, roles, identities and templated policies.
//!
//! The servers validate all names. See "Consul ACL Token Create" and "Consul ACL Token Update" in Consul's
//! documentation.

use serde_json::{Map, Value, json};
use weft_api::acl::{
    AclGrantLists, AclNodeIdentityGrant, AclRecordLink, AclServiceIdentityGrant,
    AclTemplatedPolicyGrant,
};

use super::record::{POLICIES, ROLES, RecordTable};
use crate::absent_objects::with_closest;
use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure};
use crate::object_file;

/// Flags that grant policies and identities to a token or role.
#[derive(clap::Args)]
pub(super) struct GrantArgs {
    /// ID of a policy, or a unique prefix; may be repeated
    #[arg(long, value_name = "ID")]
    pub(super) policy_id: Vec<String>,
    /// Name of a policy; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(super) policy_name: Vec<String>,
    /// Permit registering this service and its proxy: SERVICE or SERVICE:DATACENTER,…; may be repeated
    #[arg(long, value_name = "SERVICE")]
    pub(super) service_identity: Vec<String>,
    /// Permit registering this node: NODE:DATACENTER; may be repeated
    #[arg(long, value_name = "NODE:DATACENTER")]
    pub(super) node_identity: Vec<String>,
}

impl GrantArgs {
    pub(super) async fn lists(
        &self,
        client: &AgentHttpClient,
    ) -> Result<AclGrantLists, CliFailure> {
        Ok(AclGrantLists {
            policies: links(client, &POLICIES, &self.policy_id, &self.policy_name).await?,
            service_identities: service_identities(&self.service_identity)?,
            node_identities: node_identities(&self.node_identity)?,
            ..AclGrantLists::default()
        })
    }
}

/// The templated policies of a new token or role.
#[derive(clap::Args)]
pub(super) struct TemplatedPolicyArgs {
    /// Name of a templated policy, such as builtin/dns
    #[arg(long, value_name = "NAME", conflicts_with = "templated_policy_file")]
    templated_policy: Option<String>,
    /// File with templated policies: TemplatedPolicy "builtin/service" { Name = "web" }
    #[arg(long, value_name = "FILE")]
    templated_policy_file: Option<String>,
    #[command(flatten)]
    variables: TemplateVariableArgs,
}

impl TemplatedPolicyArgs {
    pub(super) fn list(&self) -> Result<Vec<AclTemplatedPolicyGrant>, CliFailure> {
        if self.templated_policy.is_none() && !self.variables.var.is_empty() {
            return Err(CliFailure::usage("-var needs -templated-policy"));
        }
        let file = self.templated_policy_file.as_deref();
        templated_policies(self.templated_policy.as_deref(), file, &self.variables)
    }
}

/// Variables for the templated policy specified on the command line.
#[derive(clap::Args)]
pub(super) struct TemplateVariableArgs {
    /// Variable of the templated policy: name:web; may be repeated
    #[arg(long, value_name = "VARIABLE:VALUE")]
    var: Vec<String>,
}

impl TemplateVariableArgs {
    pub(super) fn object(&self) -> Result<Value, CliFailure> {
        let pairs = self.var.iter().map(|pair| match pair.split_once(':') {
            Some((name, value)) => Ok((name.to_owned(), json!(value))),
            None => Err(CliFailure::usage(format!(
                "malformed -var argument: {pair:?}, expecting VariableName:Value"
            ))),
        });
        Ok(Value::Object(pairs.collect::<Result<Map<_, _>, _>>()?))
    }
}

/// Builds links to ACL records from IDs and names. Names are resolved by the servers.
pub(super) async fn links(
    client: &AgentHttpClient,
    table: &RecordTable,
    ids: &[String],
    names: &[String],
) -> Result<Vec<AclRecordLink>, CliFailure> {
    let by_name = names.iter().map(|name| AclRecordLink {
        id: String::new(),
        name: name.clone(),
    });
    let mut links: Vec<AclRecordLink> = by_name.collect();
    for id in ids {
        links.push(AclRecordLink {
            id: table.id_of(client, id).await?,
            name: String::new(),
        });
    }
    Ok(links)
}

/// Adds a spelling suggestion to the error if a write failed because it references an unknown policy or role.
pub(super) async fn suggest_link(
    client: &AgentHttpClient,
    grants: &AclGrantLists,
    written: Result<Value, CliFailure>,
) -> Result<Value, CliFailure> {
    let Err(failure) = written else {
        return written;
    };
    for (table, links) in [(&POLICIES, &grants.policies), (&ROLES, &grants.roles)] {
        for link in links {
            let unknown = format!("{} with name {:?}", table.noun(), link.name);
            if failure.message().contains(&unknown) {
                return Err(with_closest(
                    failure,
                    table.closest(client, &link.name).await,
                ));
            }
        }
    }
    Err(failure)
}

pub(super) fn service_identities(
    services: &[String],
) -> Result<Vec<AclServiceIdentityGrant>, CliFailure> {
    let identity = |text: &String| {
        let (name, datacenters) = text.split_once(':').unwrap_or((text, ""));
        if datacenters.contains(':') {
            return Err(malformed("-service-identity", text));
        }
        let datacenters = datacenters.split(',').filter(|name| !name.is_empty());
        Ok(AclServiceIdentityGrant {
            service_name: name.to_owned(),
            datacenters: datacenters.map(str::to_owned).collect(),
            ..AclServiceIdentityGrant::default()
        })
    };
    services.iter().map(identity).collect()
}

pub(super) fn node_identities(nodes: &[String]) -> Result<Vec<AclNodeIdentityGrant>, CliFailure> {
    let identity = |text: &String| match text.split_once(':') {
        Some((name, datacenter)) if !datacenter.contains(':') => {
            Ok(node_identity(name, datacenter))
        }
        _ => Err(malformed("-node-identity", text)),
    };
    nodes.iter().map(identity).collect()
}

pub(super) fn node_identity(node: &str, datacenter: &str) -> AclNodeIdentityGrant {
    AclNodeIdentityGrant {
        node_name: node.to_owned(),
        datacenter: datacenter.to_owned(),
        ..AclNodeIdentityGrant::default()
    }
}

pub(super) fn templated_policy(name: &str, variables: Value) -> AclTemplatedPolicyGrant {
    AclTemplatedPolicyGrant {
        template_name: name.to_owned(),
        template_variables: variables,
        ..AclTemplatedPolicyGrant::default()
    }
}

fn malformed(flag: &str, text: &str) -> CliFailure {
    CliFailure::usage(format!("Malformed {flag} argument: {text:?}"))
}

/// Returns the templated policy specified by `name`, followed by the templated policies in `file`.
pub(super) fn templated_policies(
    name: Option<&str>,
    file: Option<&str>,
    variables: &TemplateVariableArgs,
) -> Result<Vec<AclTemplatedPolicyGrant>, CliFailure> {
    let mut policies = Vec::new();
    if let Some(name) = name {
        policies.push(templated_policy(name, variables.object()?));
    }
    if let Some(file) = file {
        let content = object_file::read(file, CliExit::Usage)?;
        policies.extend(
            policies_of_file(&content)
                .map_err(|why| CliFailure::usage(format!("{file}: {why}")))?,
        );
    }
    Ok(policies)
}

/// Extracts the templated policies from a parsed file. A template may have several sets of variables, and each set
/// yields one policy.
fn policies_of_file(content: &Value) -> Result<Vec<AclTemplatedPolicyGrant>, String> {
    const FIELD: &str = "TemplatedPolicy";
    let mut templates = Vec::new();
    for (name, value) in content.as_object().into_iter().flatten() {
        if name != FIELD {
            return Err(crate::input::unknown_field(name, &[FIELD]));
        }
        let blocks = value
            .as_array()
            .map_or(std::slice::from_ref(value), Vec::as_slice);
        for block in blocks {
            templates.extend(block.as_object().ok_or_else(|| {
                format!("{FIELD} must be a block, as in {FIELD} \"builtin/dns\" {{}}")
            })?);
        }
    }
    let policies = templates.into_iter().flat_map(|(name, found)| {
        let found = match found {
            Value::Array(several) => several.clone(),
            one => vec![one.clone()],
        };
        found
            .into_iter()
            .map(|variables| templated_policy(name, variables))
    });
    Ok(policies.collect())
}

/// Appends `new` to the grants of a token or role. A new service identity replaces an existing identity for the same
/// service. The servers remove all other duplicates.
pub(super) fn append(grants: &mut AclGrantLists, new: AclGrantLists) {
    grants.service_identities.retain(|known| {
        let mut added = new.service_identities.iter();
        !added.any(|identity| identity.service_name == known.service_name)
    });
    grants.policies.extend(new.policies);
    grants.roles.extend(new.roles);
    grants.service_identities.extend(new.service_identities);
    grants.node_identities.extend(new.node_identities);
    grants.templated_policies.extend(new.templated_policies);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn parses_identities_with_datacenters() {
        assert_eq!(
            json!(service_identities(&texts(&["web", "db:east,west"])).unwrap()),
            json!([{"ServiceName": "web"}, {"ServiceName": "db", "Datacenters": ["east", "west"]}])
        );
        assert!(service_identities(&texts(&["a:b:c"])).is_err());
        assert_eq!(
            json!(node_identities(&texts(&["n1:dc1"])).unwrap()),
            json!([{"NodeName": "n1", "Datacenter": "dc1"}])
        );
        let refused = node_identities(&texts(&["n1"])).unwrap_err().to_string();
        assert_eq!(refused, "Malformed -node-identity argument: \"n1\"");
    }

    #[test]
    fn templated_policies_are_read_from_flag_or_file() {
        let variables = TemplateVariableArgs {
            var: texts(&["name:web"]),
        };
        assert_eq!(
            json!(templated_policies(Some("builtin/service"), None, &variables).unwrap()),
            json!([{"TemplateName": "builtin/service", "TemplateVariables": {"name": "web"}}])
        );
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("policies.hcl");
        let text = "TemplatedPolicy \"builtin/service\" { Name = \"web\" }\n\
                    TemplatedPolicy \"builtin/service\" { Name = \"api\" }\n\
                    TemplatedPolicy \"builtin/dns\" {}\n";
        std::fs::write(&file, text).unwrap();
        let found = templated_policies(None, file.to_str(), &variables).unwrap();
        let found = found.iter();
        let mut found: Vec<String> = found
            .map(|one| format!("{:?} {}", one.template_name, one.template_variables))
            .collect();
        found.sort();
        assert_eq!(
            found,
            [
                "\"builtin/dns\" {}",
                "\"builtin/service\" {\"Name\":\"api\"}",
                "\"builtin/service\" {\"Name\":\"web\"}",
            ]
        );
    }

    #[test]
    fn append_replaces_existing_identity_for_same_service() {
        let known = json!({"ServiceIdentities": [{"ServiceName": "web"}, {"ServiceName": "api"}]});
        let mut grants = weft_api::decode(&known).unwrap();
        let new = AclGrantLists {
            service_identities: service_identities(&texts(&["web:dc1"])).unwrap(),
            policies: weft_api::decode(&json!([{"Name": "kv"}])).unwrap(),
            ..AclGrantLists::default()
        };
        append(&mut grants, new);
        assert_eq!(
            json!(grants),
            json!({
                "ServiceIdentities": [{"ServiceName": "api"}, {"ServiceName": "web", "Datacenters": ["dc1"]}],
                "Policies": [{"Name": "kv"}],
            })
        );
    }

    #[test]
    fn templated_policy_file_with_unexpected_content_is_rejected() {
        let error =
            policies_of_file(&json!({"TemplatedPolicies": {"builtin/dns": {}}})).unwrap_err();
        assert!(
            error.contains("did you mean \"TemplatedPolicy\""),
            "{error}"
        );
        assert!(policies_of_file(&json!({"TemplatedPolicy": "builtin/dns"})).is_err());
    }
}
