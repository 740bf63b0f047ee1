//! Serializes ACL records to JSON, with the same fields and field order as Consul.
//!
//! The names of linked records and the content hash are computed during serialization. A secret is only written if the
//! caller passes it in.
//!
//! See the Consul HTTP API docs, "ACLs".

use std::time::Duration;

use serde_json::Value;
use weft_catalog::StateReader;
use weft_catalog::acl::identity::TEMPLATES;
use weft_catalog::acl::secret_hash;
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::json::JsonWriter;
use weft_proto::{duration, v1};

/// Placeholder for a redacted secret.
pub(super) const HIDDEN: &str = "<hidden>";
/// Go's zero time value, used for unset timestamps.
pub(super) const NO_TIME: &str = "0001-01-01T00:00:00Z";
/// Name of the only template variable, spelled as it is stored in binding rules.
pub(super) const BIND_VARIABLE: &str = "Name";

/// Id and name of a linked record.
type NamedLink = (String, String);

/// Writes a token as JSON, with `secret` as its `SecretID`.
pub(super) fn write_token(
    json: &mut JsonWriter,
    reader: StateReader<'_>,
    token: &v1::AclToken,
    secret: &str,
) {
    json.object(|json| write_token_fields(json, reader, token, secret));
}

/// Writes a token's fields without the enclosing object, so that the caller can add more fields.
pub(super) fn write_token_fields(
    json: &mut JsonWriter,
    reader: StateReader<'_>,
    token: &v1::AclToken,
    secret: &str,
) {
    json.key("AccessorID").string(&token.accessor_id);
    json.key("SecretID").string(secret);
    json.key("Description").string(&token.description);
    write_links(json, "Policies", &policy_links(reader, &token.policy_ids));
    write_links(json, "Roles", &role_links(reader, &token.role_ids));
    write_services(json, &token.service_identities);
    write_nodes(json, &token.node_identities);
    write_templated(json, &token.templated_policies);
    json.key("Local").boolean(token.local);
    optional_text(json, "AuthMethod", &token.auth_method);
    if token.expires_millis != 0 {
        let expires = rfc3339(UnixMillis(token.expires_millis));
        json.key("ExpirationTime").string(&expires);
    }
    let created = match token.created_millis {
        0 => NO_TIME.to_owned(),
        millis => rfc3339(UnixMillis(millis)),
    };
    json.key("CreateTime").string(&created);
    let hash = content_hash(|json| {
        json.key("Description").string(&token.description);
        json.key("Local").boolean(token.local);
        json.key("Policies").strings(&token.policy_ids);
        json.key("Roles").strings(&token.role_ids);
        write_services(json, &token.service_identities);
        write_nodes(json, &token.node_identities);
        write_templated(json, &token.templated_policies);
    });
    json.key("Hash").base64(&hash);
    indexes(json, token.create_index, token.modify_index);
}

pub(super) fn write_policy(json: &mut JsonWriter, policy: &v1::AclPolicy) {
    json.object(|json| {
        json.key("ID").string(&policy.id);
        json.key("Name").string(&policy.name);
        json.key("Description").string(&policy.description);
        json.key("Rules").string(&policy.rules);
        write_datacenters(json, &policy.datacenters);
        json.key("Hash").base64(&policy_hash(policy));
        indexes(json, policy.create_index, policy.modify_index);
    });
}

/// Writes a policy without its rules, for list responses.
pub(super) fn write_policy_stub(json: &mut JsonWriter, policy: &v1::AclPolicy) {
    json.object(|json| {
        json.key("ID").string(&policy.id);
        json.key("Name").string(&policy.name);
        json.key("Description").string(&policy.description);
        json.key("Datacenters");
        if policy.datacenters.is_empty() {
            json.null();
        } else {
            json.strings(&policy.datacenters);
        }
        json.key("Hash").base64(&policy_hash(policy));
        indexes(json, policy.create_index, policy.modify_index);
    });
}

fn policy_hash(policy: &v1::AclPolicy) -> [u8; 32] {
    content_hash(|json| {
        json.key("Name").string(&policy.name);
        json.key("Description").string(&policy.description);
        json.key("Rules").string(&policy.rules);
        json.key("Datacenters").strings(&policy.datacenters);
    })
}

pub(super) fn write_role(json: &mut JsonWriter, reader: StateReader<'_>, role: &v1::AclRole) {
    json.object(|json| {
        json.key("ID").string(&role.id);
        json.key("Name").string(&role.name);
        json.key("Description").string(&role.description);
        write_links(json, "Policies", &policy_links(reader, &role.policy_ids));
        write_services(json, &role.service_identities);
        write_nodes(json, &role.node_identities);
        write_templated(json, &role.templated_policies);
        let hash = content_hash(|json| {
            json.key("Name").string(&role.name);
            json.key("Description").string(&role.description);
            json.key("Policies").strings(&role.policy_ids);
            write_services(json, &role.service_identities);
            write_nodes(json, &role.node_identities);
            write_templated(json, &role.templated_policies);
        });
        json.key("Hash").base64(&hash);
        indexes(json, role.create_index, role.modify_index);
    });
}

/// Writes an auth method as JSON. List responses pass `None` to omit `config`.
pub(super) fn write_auth_method(
    json: &mut JsonWriter,
    method: &v1::AclAuthMethod,
    config: Option<&Value>,
) {
    json.object(|json| {
        if method.max_token_ttl_millis != 0 {
            let ttl = Duration::from_millis(method.max_token_ttl_millis);
            json.key("MaxTokenTTL").string(&duration::format(ttl));
        }
        json.key("Name").string(&method.name);
        json.key("Type").string(&method.r#type);
        optional_text(json, "DisplayName", &method.display_name);
        optional_text(json, "Description", &method.description);
        optional_text(json, "TokenLocality", &method.token_locality);
        optional_text(json, "TokenNameFormat", &method.token_name_format);
        if let Some(config) = config {
            json.key("Config").value(config);
        }
        indexes(json, method.create_index, method.modify_index);
    });
}

pub(super) fn write_binding_rule(json: &mut JsonWriter, rule: &v1::AclBindingRule) {
    json.object(|json| {
        json.key("ID").string(&rule.id);
        json.key("Description").string(&rule.description);
        json.key("AuthMethod").string(&rule.auth_method);
        json.key("Selector").string(&rule.selector);
        json.key("BindType").string(&rule.bind_type);
        json.key("BindName").string(&rule.bind_name);
        if let Some(name) = rule.bind_vars.get(BIND_VARIABLE) {
            write_variables(json.key("BindVars"), name);
        }
        indexes(json, rule.create_index, rule.modify_index);
    });
}

/// Returns the IDs and names of the linked policies, skipping deleted policies.
fn policy_links(reader: StateReader<'_>, ids: &[String]) -> Vec<NamedLink> {
    let links = ids.iter().filter_map(|id| {
        let policy = reader.acl_policy(id).rows?;
        Some((id.clone(), policy.name.clone()))
    });
    links.collect()
}

/// Returns the IDs and names of the linked roles, skipping deleted roles.
fn role_links(reader: StateReader<'_>, ids: &[String]) -> Vec<NamedLink> {
    let links = ids.iter().filter_map(|id| {
        let role = reader.acl_role(id).rows?;
        Some((id.clone(), role.name.clone()))
    });
    links.collect()
}

fn write_links(json: &mut JsonWriter, key: &'static str, links: &[NamedLink]) {
    if links.is_empty() {
        return;
    }
    json.key(key).list(links, |json, (id, name)| {
        json.object(|json| {
            json.key("ID").string(id);
            json.key("Name").string(name);
        });
    });
}

fn write_services(json: &mut JsonWriter, services: &[v1::AclServiceIdentity]) {
    if services.is_empty() {
        return;
    }
    json.key("ServiceIdentities").list(services, |json, one| {
        json.object(|json| {
            json.key("ServiceName").string(&one.service_name);
            write_datacenters(json, &one.datacenters);
        });
    });
}

fn write_nodes(json: &mut JsonWriter, nodes: &[v1::AclNodeIdentity]) {
    if nodes.is_empty() {
        return;
    }
    json.key("NodeIdentities").list(nodes, |json, one| {
        json.object(|json| {
            json.key("NodeName").string(&one.node_name);
            json.key("Datacenter").string(&one.datacenter);
        });
    });
}

fn write_templated(json: &mut JsonWriter, policies: &[v1::AclTemplatedPolicy]) {
    if policies.is_empty() {
        return;
    }
    json.key("TemplatedPolicies").list(policies, |json, one| {
        json.object(|json| {
            let info = TEMPLATES.iter().find(|info| info.name == one.template_name);
            optional_text(json, "TemplateID", info.map_or("", |info| info.id));
            json.key("TemplateName").string(&one.template_name);
            if !one.variable_name.is_empty() {
                write_variables(json.key("TemplateVariables"), &one.variable_name);
            }
            write_datacenters(json, &one.datacenters);
        });
    });
}

/// Writes the template variables. The `name` key is lowercase to match Consul's actual output, which differs from its
/// documentation.
fn write_variables(json: &mut JsonWriter, name: &str) {
    json.object(|json| json.key("name").string(name));
}

fn write_datacenters(json: &mut JsonWriter, datacenters: &[String]) {
    if !datacenters.is_empty() {
        json.key("Datacenters").strings(datacenters);
    }
}

fn optional_text(json: &mut JsonWriter, key: &'static str, text: &str) {
    if !text.is_empty() {
        json.key(key).string(text);
    }
}

fn indexes(json: &mut JsonWriter, create_index: u64, modify_index: u64) {
    json.key("CreateIndex").number(create_index);
    json.key("ModifyIndex").number(modify_index);
}

/// Hashes the content of a record, excluding its IDs, its indexes and the names of linked records. Clients only compare
/// the hash for equality.
fn content_hash(content: impl FnOnce(&mut JsonWriter)) -> [u8; 32] {
    let mut json = JsonWriter::default();
    json.object(content);
    // Despite its name, `secret_hash` is a plain SHA-256 of a string.
    secret_hash(&String::from_utf8_lossy(&json.into_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(write: impl FnOnce(&mut JsonWriter)) -> String {
        let mut json = JsonWriter::default();
        write(&mut json);
        String::from_utf8(json.into_bytes()).unwrap()
    }

    #[test]
    fn policy_stub_omits_rules_and_always_includes_datacenters() {
        let mut policy = v1::AclPolicy {
            id: "p".to_owned(),
            name: "kv-ro".to_owned(),
            rules: "acl = \"read\"".to_owned(),
            ..v1::AclPolicy::default()
        };
        let stub = text(|json| write_policy_stub(json, &policy));
        let start = r#"{"ID":"p","Name":"kv-ro","Description":"","Datacenters":null,"Hash":""#;
        assert!(stub.starts_with(start), "{stub}");
        let whole = text(|json| write_policy(json, &policy));
        let start =
            r#"{"ID":"p","Name":"kv-ro","Description":"","Rules":"acl = \"read\"","Hash":""#;
        assert!(whole.starts_with(start), "{whole}");
        let before = policy_hash(&policy);
        policy.modify_index = 9;
        assert_eq!(policy_hash(&policy), before);
        policy.datacenters.push("dc2".to_owned());
        assert_ne!(policy_hash(&policy), before);
    }

    #[test]
    fn auth_method_json_omits_unset_fields() {
        let mut method = v1::AclAuthMethod {
            name: "ci".to_owned(),
            r#type: "jwt".to_owned(),
            ..v1::AclAuthMethod::default()
        };
        assert_eq!(
            text(|json| write_auth_method(json, &method, None)),
            r#"{"Name":"ci","Type":"jwt","CreateIndex":0,"ModifyIndex":0}"#
        );
        method.max_token_ttl_millis = 300_000;
        method.token_locality = "global".to_owned();
        let config = serde_json::json!({"BoundIssuer": "x"});
        assert_eq!(
            text(|json| write_auth_method(json, &method, Some(&config))),
            r#"{"MaxTokenTTL":"5m0s","Name":"ci","Type":"jwt","TokenLocality":"global","Config":{"BoundIssuer":"x"},"CreateIndex":0,"ModifyIndex":0}"#
        );
    }
}
