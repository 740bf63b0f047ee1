//! ACL records as text, in the layout of Consul's commands, which scripts search.
//!
//! Owns: names, order and alignment of the lines. With `meta`, a text also has hash and indexes.
//! Never: sends a request.
//! Source: Consul docs, "Consul ACL (CLI)".

use std::fmt::{Display, Write as _};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use weft_base::terminal::printable_line;

use crate::output::field_text;

/// Width of the first column of tokens.
const TOKEN_WIDTH: usize = 18;
/// Width of the first column of auth methods.
const METHOD_WIDTH: usize = 15;
/// Width of the first column of all other records, and of lists.
const WIDTH: usize = 14;
/// Indentation of what belongs to a heading.
const STEP: usize = 3;

/// Lines with a name and a value, aligned.
struct RecordText {
    text: String,
    /// Spaces before each line.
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

    /// Starts an entry of a list: its name, with all other lines below.
    fn entry(name: &str) -> Self {
        let mut lines = Self::new(WIDTH);
        lines.line(format_args!("{name}:"));
        lines.indent = STEP;
        lines
    }

    fn line(&mut self, content: impl Display) {
        // Writing into a String cannot fail.
        let content = printable_line(&content.to_string());
        let _ = writeln!(self.text, "{:1$}{content}", "", self.indent);
    }

    fn value(&mut self, name: &str, value: impl Display) {
        let (name, width) = (format!("{name}:"), self.width);
        self.line(format_args!("{name:width$}{value}"));
    }

    /// A member of the record, also if it is empty.
    fn member(&mut self, record: &Value, name: &str) {
        self.value(name, field_text(record, name));
    }

    fn member_if_any(&mut self, record: &Value, name: &str) {
        let text = field_text(record, name);
        if !text.is_empty() {
            self.value(name, text);
        }
    }

    fn meta(&mut self, record: &Value) {
        let hash = field_text(record, "Hash");
        if !hash.is_empty() {
            self.value("Hash", hexadecimal(&hash));
        }
        self.value("Create Index", field_text(record, "CreateIndex"));
        self.value("Modify Index", field_text(record, "ModifyIndex"));
    }

    /// A heading with a line for each item; nothing without items.
    fn section(&mut self, heading: &str, lines: Vec<String>) {
        if lines.is_empty() {
            return;
        }
        self.line(format_args!("{heading}:"));
        self.indent += STEP;
        for line in lines {
            self.line(line);
        }
        self.indent -= STEP;
    }

    /// Policies, roles and identities of a token or role.
    fn grants(&mut self, owner: &Value) {
        for heading in ["Policies", "Roles"] {
            let link =
                |link: &Value| format!("{} - {}", field_text(link, "ID"), field_text(link, "Name"));
            self.section(heading, items(owner, heading).map(link).collect());
        }
        let services = items(owner, "ServiceIdentities").map(service_identity);
        self.section("Service Identities", services.collect());
        let nodes = items(owner, "NodeIdentities").map(node_identity);
        self.section("Node Identities", nodes.collect());
        let templated = items(owner, "TemplatedPolicies").flat_map(templated_policy);
        self.section("Templated Policies", templated.collect());
    }
}

/// The elements of a list in a record.
pub(super) fn items<'a>(record: &'a Value, name: &str) -> impl Iterator<Item = &'a Value> {
    record[name].as_array().into_iter().flatten()
}

pub(super) fn service_identity(identity: &Value) -> String {
    let name = field_text(identity, "ServiceName");
    format!("{name} (Datacenters: {})", datacenters(identity))
}

pub(super) fn node_identity(identity: &Value) -> String {
    let name = field_text(identity, "NodeName");
    format!(
        "{name} (Datacenter: {})",
        field_text(identity, "Datacenter")
    )
}

fn templated_policy(policy: &Value) -> Vec<String> {
    let mut lines = vec![field_text(policy, "TemplateName")];
    let variable = variable_name(&policy["TemplateVariables"]);
    if !variable.is_empty() {
        lines.push(format!("   Name: {variable}"));
    }
    lines.push(format!("   Datacenters: {}", datacenters(policy)));
    lines
}

/// The value of the variable `Name`, which Consul writes in lower case.
pub(super) fn variable_name(variables: &Value) -> String {
    let upper = field_text(variables, "Name");
    if upper.is_empty() {
        field_text(variables, "name")
    } else {
        upper
    }
}

/// The datacenters in which an identity or a templated policy is valid.
pub(super) fn datacenters(record: &Value) -> String {
    match joined(record, "Datacenters") {
        none if none.is_empty() => "all".to_owned(),
        some => some,
    }
}

fn joined(record: &Value, name: &str) -> String {
    let names: Vec<&str> = items(record, name).filter_map(Value::as_str).collect();
    names.join(", ")
}

fn hexadecimal(base64: &str) -> String {
    let bytes = STANDARD.decode(base64).unwrap_or_default();
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A time of the API in the form in which Go programs print it.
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

/// The lines that a token has in all texts, without its grants.
pub(super) fn token_head(token: &Value, meta: bool) -> String {
    let mut lines = RecordText::new(TOKEN_WIDTH);
    for name in ["AccessorID", "SecretID", "Description", "Local"] {
        lines.member(token, name);
    }
    let method = field_text(token, "AuthMethod");
    if !method.is_empty() {
        lines.value("Auth Method", method);
    }
    lines.value("Create Time", go_time(&field_text(token, "CreateTime")));
    let expires = field_text(token, "ExpirationTime");
    if !expires.is_empty() {
        lines.value("Expiration Time", go_time(&expires));
    }
    if meta {
        lines.meta(token);
    }
    lines.text
}

pub(super) fn token(token: &Value, meta: bool) -> String {
    let mut lines = RecordText::new(TOKEN_WIDTH);
    lines.text = token_head(token, meta);
    lines.grants(token);
    lines.text
}

/// Tokens with an empty line between them.
pub(super) fn tokens(tokens: &Value, meta: bool) -> String {
    let texts = tokens.as_array().into_iter().flatten();
    let texts: Vec<String> = texts.map(|one| token(one, meta)).collect();
    texts.join("\n")
}

pub(super) fn policy(policy: &Value, meta: bool) -> String {
    let mut lines = RecordText::new(WIDTH);
    lines.member(policy, "ID");
    lines.member(policy, "Name");
    describe_policy(&mut lines, policy, meta);
    lines.line("Rules:");
    lines.text + &field_text(policy, "Rules")
}

fn describe_policy(lines: &mut RecordText, policy: &Value, meta: bool) {
    lines.member(policy, "Description");
    lines.value("Datacenters", joined(policy, "Datacenters"));
    if meta {
        lines.meta(policy);
    }
}

pub(super) fn policies(policies: &Value, meta: bool) -> String {
    list(policies, "Name", |lines, policy| {
        lines.member(policy, "ID");
        describe_policy(lines, policy, meta);
    })
}

/// A list, each entry below the member that names it.
fn list(records: &Value, name: &str, write: impl Fn(&mut RecordText, &Value)) -> String {
    let records = records.as_array().into_iter().flatten();
    let texts = records.map(|record| {
        let mut lines = RecordText::entry(&field_text(record, name));
        write(&mut lines, record);
        lines.text
    });
    texts.collect()
}

pub(super) fn role(role: &Value, meta: bool) -> String {
    let mut lines = RecordText::new(WIDTH);
    lines.member(role, "ID");
    lines.member(role, "Name");
    describe_role(&mut lines, role, meta);
    lines.text
}

fn describe_role(lines: &mut RecordText, role: &Value, meta: bool) {
    lines.member(role, "Description");
    if meta {
        lines.meta(role);
    }
    lines.grants(role);
}

pub(super) fn roles(roles: &Value, meta: bool) -> String {
    list(roles, "Name", |lines, role| {
        lines.member(role, "ID");
        describe_role(lines, role, meta);
    })
}

pub(super) fn auth_method(method: &Value, meta: bool) -> String {
    let mut lines = RecordText::new(METHOD_WIDTH);
    lines.member(method, "Name");
    lines.member(method, "Type");
    lines.member_if_any(method, "DisplayName");
    lines.member(method, "Description");
    lines.member_if_any(method, "MaxTokenTTL");
    lines.member_if_any(method, "TokenLocality");
    if meta {
        lines.meta(method);
    }
    lines.line("Config:");
    lines.text + &format!("{:#}", method["Config"])
}

pub(super) fn auth_methods(methods: &Value, meta: bool) -> String {
    list(methods, "Name", |lines, method| {
        lines.member(method, "Type");
        lines.member_if_any(method, "DisplayName");
        lines.member(method, "Description");
        if meta {
            lines.meta(method);
        }
    })
}

pub(super) fn binding_rule(rule: &Value, meta: bool) -> String {
    let mut lines = RecordText::new(WIDTH);
    lines.member(rule, "ID");
    describe_binding_rule(&mut lines, rule, meta);
    lines.text
}

fn describe_binding_rule(lines: &mut RecordText, rule: &Value, meta: bool) {
    for name in ["AuthMethod", "Description", "BindType", "BindName"] {
        lines.member(rule, name);
    }
    let variable = variable_name(&rule["BindVars"]);
    if !variable.is_empty() {
        lines.value("BindVars", "");
        lines.line(format_args!("   - Name: {variable}"));
    }
    lines.member(rule, "Selector");
    if meta {
        lines.meta(rule);
    }
}

pub(super) fn binding_rules(rules: &Value, meta: bool) -> String {
    list(rules, "ID", |lines, rule| {
        describe_binding_rule(lines, rule, meta);
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_token_has_consuls_lines() {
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
        assert_eq!(token(&shown, true), expected);
        let two = json!([{"AccessorID": "a"}, {"AccessorID": "b"}]);
        assert_eq!(
            tokens(&two, false)
                .matches("\n\nAccessorID:       b")
                .count(),
            1
        );
    }

    #[test]
    fn lists_name_each_record_and_indent_the_rest() {
        let role = json!({"ID": "r1", "Name": "ops", "Description": "x", "Policies": [{"ID": "p1", "Name": "kv"}]});
        assert_eq!(
            roles(&json!([role]), false),
            "ops:\n   ID:           r1\n   Description:  x\n   Policies:\n      p1 - kv\n"
        );
        let policy =
            json!({"ID": "p1", "Name": "kv", "Datacenters": null, "Rules": "acl = \"read\""});
        assert_eq!(
            policies(&json!([policy]), false),
            "kv:\n   ID:           p1\n   Description:  \n   Datacenters:  \n"
        );
        assert_eq!(
            super::policy(&policy, false),
            "ID:           p1\nName:         kv\nDescription:  \nDatacenters:  \nRules:\nacl = \"read\""
        );
        assert_eq!(policies(&json!([]), false), "");
    }

    #[test]
    fn auth_methods_and_binding_rules_show_what_they_have() {
        let method = json!({"Name": "ci", "Type": "jwt", "MaxTokenTTL": "5m0s", "Config": {"BoundIssuer": "x"}});
        assert_eq!(
            auth_method(&method, false),
            "Name:          ci\nType:          jwt\nDescription:   \nMaxTokenTTL:   5m0s\nConfig:\n{\n  \"BoundIssuer\": \"x\"\n}"
        );
        let rule = json!({
            "ID": "b1", "AuthMethod": "ci", "BindType": "templated-policy", "BindName": "builtin/service",
            "BindVars": {"name": "${value.app}"}, "Selector": "",
        });
        assert_eq!(
            binding_rules(&json!([rule]), false),
            "b1:\n   AuthMethod:   ci\n   Description:  \n   BindType:     templated-policy\n   \
             BindName:     builtin/service\n   BindVars:     \n      - Name: ${value.app}\n   Selector:     \n"
        );
    }
}
