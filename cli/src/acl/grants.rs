//! Flags that say what a token or role grants: policies, roles, identities and templated policies.
//!
//! Owns: their conversion to the API's JSON, and how new grants combine with existing ones.
//! Never: checks a name; the servers do.
//! Source: Consul docs, "Consul ACL Token Create", "Consul ACL Token Update".

use serde_json::{Map, Value, json};

use super::record::{POLICIES, RecordTable};
use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure};
use crate::object_file;
use crate::output::field_text;

/// Grants of a token or role, except for links to roles.
#[derive(clap::Args)]
pub(super) struct GrantArgs {
    /// Id of a policy, or a unique prefix; may be repeated
    #[arg(long, value_name = "ID")]
    pub(super) policy_id: Vec<String>,
    /// Name of a policy; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(super) policy_name: Vec<String>,
    /// Register this service and its proxy: SERVICE or SERVICE:DATACENTER,…; may be repeated
    #[arg(long, value_name = "SERVICE")]
    pub(super) service_identity: Vec<String>,
    /// Register this node: NODE:DATACENTER; may be repeated
    #[arg(long, value_name = "NODE:DATACENTER")]
    pub(super) node_identity: Vec<String>,
}

impl GrantArgs {
    /// The grants that are set, by the member of a token or role that contains them.
    pub(super) async fn lists(
        &self,
        client: &AgentHttpClient,
    ) -> Result<Vec<(&'static str, Vec<Value>)>, CliFailure> {
        let policies = links(client, &POLICIES, &self.policy_id, &self.policy_name).await?;
        Ok(vec![
            ("Policies", policies),
            (
                "ServiceIdentities",
                service_identities(&self.service_identity)?,
            ),
            ("NodeIdentities", node_identities(&self.node_identity)?),
        ])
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
    pub(super) fn list(&self) -> Result<Vec<Value>, CliFailure> {
        if self.templated_policy.is_none() && !self.variables.var.is_empty() {
            return Err(CliFailure::usage("-var needs -templated-policy"));
        }
        let file = self.templated_policy_file.as_deref();
        templated_policies(self.templated_policy.as_deref(), file, &self.variables)
    }
}

/// Variables of a templated policy that a flag names.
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

/// Links to records by id or name. The servers look up the names.
pub(super) async fn links(
    client: &AgentHttpClient,
    table: &RecordTable,
    ids: &[String],
    names: &[String],
) -> Result<Vec<Value>, CliFailure> {
    let mut links: Vec<Value> = names.iter().map(|name| json!({"Name": name})).collect();
    for id in ids {
        links.push(json!({"ID": table.id_of(client, id).await?}));
    }
    Ok(links)
}

pub(super) fn service_identities(services: &[String]) -> Result<Vec<Value>, CliFailure> {
    let identity = |text: &String| {
        let (name, datacenters) = text.split_once(':').unwrap_or((text, ""));
        if datacenters.contains(':') {
            return Err(malformed("-service-identity", text));
        }
        let datacenters = datacenters.split(',').filter(|name| !name.is_empty());
        let datacenters: Vec<&str> = datacenters.collect();
        Ok(json!({"ServiceName": name, "Datacenters": datacenters}))
    };
    services.iter().map(identity).collect()
}

pub(super) fn node_identities(nodes: &[String]) -> Result<Vec<Value>, CliFailure> {
    let identity = |text: &String| match text.split_once(':') {
        Some((name, datacenter)) if !datacenter.contains(':') => {
            Ok(json!({"NodeName": name, "Datacenter": datacenter}))
        }
        _ => Err(malformed("-node-identity", text)),
    };
    nodes.iter().map(identity).collect()
}

fn malformed(flag: &str, text: &str) -> CliFailure {
    CliFailure::usage(format!("Malformed {flag} argument: {text:?}"))
}

/// The templated policy that a flag names, and those of a file.
pub(super) fn templated_policies(
    name: Option<&str>,
    file: Option<&str>,
    variables: &TemplateVariableArgs,
) -> Result<Vec<Value>, CliFailure> {
    let mut policies = Vec::new();
    if let Some(name) = name {
        let variables = variables.object()?;
        policies.push(json!({"TemplateName": name, "TemplateVariables": variables}));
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

/// The templated policies in a parsed file: each template with the variables of one policy, or of several.
fn policies_of_file(content: &Value) -> Result<Vec<Value>, String> {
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
        let named =
            |variables: Value| json!({"TemplateName": name, "TemplateVariables": variables});
        found.into_iter().map(named).collect::<Vec<_>>()
    });
    Ok(policies.collect())
}

/// Adds `new` grants to those of a token or role. An identity replaces that of the same service; the servers remove other
/// duplicates.
pub(super) fn append(record: &mut Value, list: &str, new: Vec<Value>) {
    let mut all = match record[list].take() {
        Value::Array(known) => known,
        _ => Vec::new(),
    };
    all.retain(|known| {
        let service = field_text(known, "ServiceName");
        let is_new = |new: &Value| field_text(new, "ServiceName") == service;
        service.is_empty() || !new.iter().any(is_new)
    });
    all.extend(new);
    record[list] = all.into();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn identities_name_their_datacenters() {
        assert_eq!(
            service_identities(&texts(&["web", "db:east,west"])).unwrap(),
            [
                json!({"ServiceName": "web", "Datacenters": []}),
                json!({"ServiceName": "db", "Datacenters": ["east", "west"]}),
            ]
        );
        assert!(service_identities(&texts(&["a:b:c"])).is_err());
        assert_eq!(
            node_identities(&texts(&["n1:dc1"])).unwrap(),
            [json!({"NodeName": "n1", "Datacenter": "dc1"})]
        );
        let refused = node_identities(&texts(&["n1"])).unwrap_err().to_string();
        assert_eq!(refused, "Malformed -node-identity argument: \"n1\"");
    }

    #[test]
    fn templated_policies_come_from_a_flag_or_a_file() {
        let variables = TemplateVariableArgs {
            var: texts(&["name:web"]),
        };
        assert_eq!(
            templated_policies(Some("builtin/service"), None, &variables).unwrap(),
            [json!({"TemplateName": "builtin/service", "TemplateVariables": {"name": "web"}})]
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
            .map(|one| format!("{} {}", one["TemplateName"], one["TemplateVariables"]))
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
    fn a_new_identity_replaces_that_of_the_same_service() {
        let mut token =
            json!({"ServiceIdentities": [{"ServiceName": "web"}, {"ServiceName": "api"}]});
        let new = service_identities(&texts(&["web:dc1"])).unwrap();
        append(&mut token, "ServiceIdentities", new);
        append(&mut token, "Policies", vec![json!({"Name": "kv"})]);
        assert_eq!(
            token,
            json!({
                "ServiceIdentities": [{"ServiceName": "api"}, {"ServiceName": "web", "Datacenters": ["dc1"]}],
                "Policies": [{"Name": "kv"}],
            })
        );
    }

    #[test]
    fn a_file_of_templated_policies_has_no_other_content() {
        let error =
            policies_of_file(&json!({"TemplatedPolicies": {"builtin/dns": {}}})).unwrap_err();
        assert!(
            error.contains("did you mean \"TemplatedPolicy\""),
            "{error}"
        );
        assert!(policies_of_file(&json!({"TemplatedPolicy": "builtin/dns"})).is_err());
    }
}
