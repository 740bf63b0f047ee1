//! Renders ACL records in the same format as Consul's CLI, because scripts parse this output.
//!
//! If `meta` is set, the output includes the hash and the Raft indexes. See "Consul ACL (CLI)" in Consul's
//! documentation.

use std::fmt::{Display, Write as _};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use weft_api::acl::{
    AclAuthMethodRecord, AclBindingRuleRecord, AclGrantLists, AclNodeIdentityGrant,
    AclPolicyRecord, AclRecordLink, AclRecordRevision, AclRoleRecord, AclServiceIdentityGrant,
    AclTemplatedPolicyGrant, AclTokenRecord, template_name_variable,
};
use weft_base::terminal::printable_line;

/// Width of the label column when printing a token.
const TOKEN_WIDTH: usize = 18;
/// Width of the label column when printing an auth method.
const METHOD_WIDTH: usize = 15;
/// Default width of the label column, used for lists and for records other than tokens and auth methods.
const WIDTH: usize = 14;
/// Number of spaces by which the lines below a heading are indented.
const INDENT_WIDTH: usize = 3;

/// Builds aligned `name: value` lines.
struct RecordText {
    text: String,
    /// Number of spaces before each line.
    indent: usize,
    /// Width of the first column.
    width: usize,
}

impl RecordText {
    const fn new(width: usize) -> Self {
        Self {
            text: String::new(),
            indent: 0,
            width,
        }
    }

    /// Starts a list entry with `name` as its heading. Subsequent lines are indented.
    fn entry(name: &str) -> Self {
        let mut lines = Self::new(WIDTH);
        lines.line(format_args!("{name}:"));
        lines.indent = INDENT_WIDTH;
        lines
    }

    fn line(&mut self, content: impl Display) {
        // Writing into a String cannot fail.
        let content = printable_line(&content.to_string());
        let _ = writeln!(self.text, "{:1$}{content}", "", self.indent);
    }

    fn value(&mut self, name: &str, value: impl Display) {
        let name = format!("{name}:");
        let width = self.width;
        self.line(format_args!("{name:width$}{value}"));
    }

    fn value_unless_empty(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.value(name, value);
        }
    }

    fn meta(&mut self, revision: &AclRecordRevision) {
        self.value_unless_empty("Hash", &hexadecimal(&revision.hash));
        self.value("Create Index", revision.create_index.unwrap_or_default());
        self.value("Modify Index", revision.modify_index.unwrap_or_default());
    }

    /// Writes a heading followed by indented `lines`. Writes nothing if `lines` is empty.
    fn section(&mut self, heading: &str, lines: Vec<String>) {
        if lines.is_empty() {
            return;
        }
        self.line(format_args!("{heading}:"));
        self.indent += INDENT_WIDTH;
        for line in lines {
            self.line(line);
        }
        self.indent -= INDENT_WIDTH;
    }

    /// Writes the policies, roles and identities of a token or role.
    fn grants(&mut self, grants: &AclGrantLists) {
        let link = |link: &AclRecordLink| format!("{} - {}", link.id, link.name);
        self.section("Policies", grants.policies.iter().map(link).collect());
        self.section("Roles", grants.roles.iter().map(link).collect());
        let services = grants.service_identities.iter().map(service_identity);
        self.section("Service Identities", services.collect());
        let nodes = grants.node_identities.iter().map(node_identity);
        self.section("Node Identities", nodes.collect());
        let templated = grants.templated_policies.iter().flat_map(templated_policy);
        self.section("Templated Policies", templated.collect());
    }
}

pub(super) fn service_identity(identity: &AclServiceIdentityGrant) -> String {
    let valid_in = datacenters(&identity.datacenters);
    format!("{} (Datacenters: {valid_in})", identity.service_name)
}

pub(super) fn node_identity(identity: &AclNodeIdentityGrant) -> String {
    format!(
        "{} (Datacenter: {})",
        identity.node_name, identity.datacenter
    )
}

fn templated_policy(policy: &AclTemplatedPolicyGrant) -> Vec<String> {
    let mut lines = vec![policy.template_name.clone()];
    let variable = template_name_variable(&policy.template_variables);
    if !variable.is_empty() {
        lines.push(format!("   Name: {variable}"));
    }
    lines.push(format!(
        "   Datacenters: {}",
        datacenters(&policy.datacenters)
    ));
    lines
}

/// Formats the datacenters in which an identity or templated policy is valid.
pub(super) fn datacenters(names: &[String]) -> String {
    if names.is_empty() {
        "all".to_owned()
    } else {
        names.join(", ")
    }
}

fn hexadecimal(base64: &str) -> String {
    let bytes = STANDARD.decode(base64).unwrap_or_default();
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Converts an RFC 3339 timestamp from the API to Go's default time format.
fn go_time(time: &str) -> String {
    let Some((date, rest)) = time.split_once('T') else {
        return time.to_owned();
    };
    let (mut clock, zone) = rest.split_at(rest.find(['Z', '+', '-']).unwrap_or(rest.len()));
    if clock.contains('.') {
        clock = clock.trim_end_matches('0').trim_end_matches('.');
    }
    let zone = match zone.replace(':', "") {
        utc if utc == "Z" => "+0000 UTC".to_owned(),
        offset => format!("{offset} {offset}"),
    };
    format!("{date} {clock} {zone}")
}

/// Renders the token fields that are common to the normal and the expanded output. Grants are not included.
pub(super) fn token_head(token: &AclTokenRecord, meta: bool) -> String {
    let mut lines = RecordText::new(TOKEN_WIDTH);
    lines.value("AccessorID", &token.accessor_id);
    lines.value("SecretID", &token.secret_id);
    lines.value("Description", &token.description);
    lines.value("Local", token.local);
    lines.value_unless_empty("Auth Method", &token.auth_method);
    lines.value("Create Time", go_time(&token.create_time));
    lines.value_unless_empty("Expiration Time", &go_time(&token.expiration_time));
    if meta {
        lines.meta(&token.revision);
    }
    lines.text
}

pub(super) fn token(token: &AclTokenRecord, meta: bool) -> String {
    let mut lines = RecordText::new(TOKEN_WIDTH);
    lines.text = token_head(token, meta);
    lines.grants(&token.grants);
    lines.text
}

/// Renders tokens, separated by empty lines.
pub(super) fn tokens(tokens: &[AclTokenRecord], meta: bool) -> String {
    let texts: Vec<String> = tokens.iter().map(|one| token(one, meta)).collect();
    texts.join("\n")
}

pub(super) fn policy(policy: &AclPolicyRecord, meta: bool) -> String {
    let mut lines = RecordText::new(WIDTH);
    lines.value("ID", &policy.id);
    lines.value("Name", &policy.name);
    describe_policy(&mut lines, policy, meta);
    lines.line("Rules:");
    lines.text + &policy.rules
}

fn describe_policy(lines: &mut RecordText, policy: &AclPolicyRecord, meta: bool) {
    lines.value("Description", &policy.description);
    lines.value("Datacenters", policy.datacenters.join(", "));
    if meta {
        lines.meta(&policy.revision);
    }
}

pub(super) fn policies(policies: &[AclPolicyRecord], meta: bool) -> String {
    let texts = policies.iter().map(|policy| {
        let mut lines = RecordText::entry(&policy.name);
        lines.value("ID", &policy.id);
        describe_policy(&mut lines, policy, meta);
        lines.text
    });
    texts.collect()
}

pub(super) fn role(role: &AclRoleRecord, meta: bool) -> String {
    let mut lines = RecordText::new(WIDTH);
    lines.value("ID", &role.id);
    lines.value("Name", &role.name);
    describe_role(&mut lines, role, meta);
    lines.text
}

fn describe_role(lines: &mut RecordText, role: &AclRoleRecord, meta: bool) {
    lines.value("Description", &role.description);
    if meta {
        lines.meta(&role.revision);
    }
    lines.grants(&role.grants);
}

pub(super) fn roles(roles: &[AclRoleRecord], meta: bool) -> String {
    let texts = roles.iter().map(|role| {
        let mut lines = RecordText::entry(&role.name);
        lines.value("ID", &role.id);
        describe_role(&mut lines, role, meta);
        lines.text
    });
    texts.collect()
}

pub(super) fn auth_method(method: &AclAuthMethodRecord, meta: bool) -> String {
    let mut lines = RecordText::new(METHOD_WIDTH);
    lines.value("Name", &method.name);
    describe_auth_method(&mut lines, method);
    lines.value_unless_empty("MaxTokenTTL", &method.max_token_ttl);
    lines.value_unless_empty("TokenLocality", &method.token_locality);
    if meta {
        lines.meta(&method.revision);
    }
    lines.line("Config:");
    lines.text + &format!("{:#}", method.config)
}

fn describe_auth_method(lines: &mut RecordText, method: &AclAuthMethodRecord) {
    lines.value("Type", &method.method_type);
    lines.value_unless_empty("DisplayName", &method.display_name);
    lines.value("Description", &method.description);
}

pub(super) fn auth_methods(methods: &[AclAuthMethodRecord], meta: bool) -> String {
    let texts = methods.iter().map(|method| {
        let mut lines = RecordText::entry(&method.name);
        describe_auth_method(&mut lines, method);
        if meta {
            lines.meta(&method.revision);
        }
        lines.text
    });
    texts.collect()
}

pub(super) fn binding_rule(rule: &AclBindingRuleRecord, meta: bool) -> String {
    let mut lines = RecordText::new(WIDTH);
    lines.value("ID", &rule.id);
    describe_binding_rule(&mut lines, rule, meta);
    lines.text
}

fn describe_binding_rule(lines: &mut RecordText, rule: &AclBindingRuleRecord, meta: bool) {
    lines.value("AuthMethod", &rule.auth_method);
    lines.value("Description", &rule.description);
    lines.value("BindType", &rule.bind_type);
    lines.value("BindName", &rule.bind_name);
    let variable = template_name_variable(&rule.bind_vars);
    if !variable.is_empty() {
        lines.value("BindVars", "");
        lines.line(format_args!("   - Name: {variable}"));
    }
    lines.value("Selector", &rule.selector);
    if meta {
        lines.meta(&rule.revision);
    }
}

pub(super) fn binding_rules(rules: &[AclBindingRuleRecord], meta: bool) -> String {
    let texts = rules.iter().map(|rule| {
        let mut lines = RecordText::entry(&rule.id);
        describe_binding_rule(&mut lines, rule, meta);
        lines.text
    });
    texts.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn typed<T: serde::de::DeserializeOwned + Default>(response: &serde_json::Value) -> T {
        crate::stored_record::decode_with_nulls(response).unwrap()
    }

    #[test]
    fn token_output_matches_consul_format() {
        let shown = json!({
            "AccessorID": "a1", "SecretID": "s1", "Description": "ci", "Local": false, "AuthMethod": "k8s",
            "CreateTime": "2026-05-22T18:52:31.250Z", "ExpirationTime": "2026-05-22T20:52:31+02:00",
            "Hash": "AQID", "CreateIndex": 5, "ModifyIndex": 10,
            "Policies": [{"ID": "p1", "Name": "kv-ro"}], "Roles": [{"ID": "r1", "Name": "ops"}],
            "ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["dc1", "dc2"]}, {"ServiceName": "api"}],
            "NodeIdentities": [{"NodeName": "n1", "Datacenter": "dc1"}],
            "TemplatedPolicies": [
                {"TemplateName": "builtin/service", "TemplateVariables": {"name": "db"}},
                {"TemplateName": "builtin/dns", "Datacenters": ["dc1"]},
            ],
        });
        let expected = "\
AccessorID:       a1
SecretID:         s1
Description:      ci
Local:            false
Auth Method:      k8s
Create Time:      2026-05-22 18:52:31.25 +0000 UTC
Expiration Time:  2026-05-22 20:52:31 +0200 +0200
Hash:             010203
Create Index:     5
Modify Index:     10
Policies:
   p1 - kv-ro
Roles:
   r1 - ops
Service Identities:
   web (Datacenters: dc1, dc2)
   api (Datacenters: all)
Node Identities:
   n1 (Datacenter: dc1)
Templated Policies:
   builtin/service
      Name: db
      Datacenters: all
   builtin/dns
      Datacenters: dc1
";
        assert_eq!(token(&typed(&shown), true), expected);
        let two = json!([{"AccessorID": "a"}, {"AccessorID": "b"}]);
        assert_eq!(
            tokens(&typed::<Vec<_>>(&two), false)
                .matches("\n\nAccessorID:       b")
                .count(),
            1
        );
    }

    #[test]
    fn list_entries_have_name_heading_and_indented_fields() {
        let role = json!({"ID": "r1", "Name": "ops", "Description": "x", "Policies": [{"ID": "p1", "Name": "kv"}]});
        assert_eq!(
            roles(&[typed(&role)], false),
            "ops:\n   ID:           r1\n   Description:  x\n   Policies:\n      p1 - kv\n"
        );
        let policy =
            json!({"ID": "p1", "Name": "kv", "Datacenters": null, "Rules": "acl = \"read\""});
        assert_eq!(
            policies(&[typed(&policy)], false),
            "kv:\n   ID:           p1\n   Description:  \n   Datacenters:  \n"
        );
        assert_eq!(
            super::policy(&typed(&policy), false),
            "ID:           p1\nName:         kv\nDescription:  \nDatacenters:  \nRules:\nacl = \"read\""
        );
        assert_eq!(policies(&[], false), "");
    }

    #[test]
    fn renders_auth_method_and_binding_rule_fields() {
        let method = json!({"Name": "ci", "Type": "jwt", "MaxTokenTTL": "5m0s", "Config": {"BoundIssuer": "x"}});
        assert_eq!(
            auth_method(&typed(&method), false),
            "Name:          ci\nType:          jwt\nDescription:   \nMaxTokenTTL:   5m0s\nConfig:\n{\n  \"BoundIssuer\": \"x\"\n}"
        );
        let rule = json!({
            "ID": "b1", "AuthMethod": "ci", "BindType": "templated-policy", "BindName": "builtin/service",
            "BindVars": {"name": "${value.app}"}, "Selector": "",
        });
        assert_eq!(
            binding_rules(&[typed(&rule)], false),
            "b1:\n   AuthMethod:   ci\n   Description:  \n   BindType:     templated-policy\n   \
             BindName:     builtin/service\n   BindVars:     \n      - Name: ${value.app}\n   Selector:     \n"
        );
    }
}
