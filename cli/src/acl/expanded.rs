//! `weft acl token read -expanded`: a token with all rules that apply to it, in Consul's layout.
//!
//! Owns: the order in which policies, identities, roles and the agent's defaults are shown.
//! Never: decides what a token may do; `weft acl why` shows that.
//! Source: Consul docs, "Consul ACL Token Read".

use std::fmt::{Display, Write as _};

use serde_json::Value;
use weft_base::terminal::printable_line;
use weft_catalog::acl::identity::{node_rules, rules_text, service_rules, template_rules};

use super::text::{datacenters, items, node_identity, service_identity, token_head, variable_name};
use crate::output::field_text;

/// The token and its rules as text.
pub(super) fn expanded_token(token: &Value, meta: bool) -> String {
    let mut lines = ExpandedText {
        text: token_head(token, meta),
        token,
    };
    lines.grants(token, 0);
    if items(token, "Roles").next().is_some() {
        lines.line(0, "Roles:");
        for link in items(token, "Roles") {
            lines.role(link);
        }
    }
    lines.line(0, "=== End of Authorizer Layer 0: Token ===");
    lines.defaults();
    lines.text
}

/// Lines that are indented with tabs.
struct ExpandedText<'a> {
    text: String,
    /// Contains the policies and roles to which it has links.
    token: &'a Value,
}

impl ExpandedText<'_> {
    fn line(&mut self, depth: usize, content: impl Display) {
        let content = printable_line(&content.to_string());
        // Writing into a String cannot fail.
        let _ = writeln!(self.text, "{}{content}", "\t".repeat(depth));
    }

    /// Policies and identities of the token or of a role.
    fn grants(&mut self, owner: &Value, depth: usize) {
        self.section(owner, "Policies", "Policies", depth, Self::policy);
        let (services, nodes) = ("Service Identities", "Node Identities");
        self.section(owner, "ServiceIdentities", services, depth, Self::service);
        self.section(owner, "NodeIdentities", nodes, depth, Self::node);
        let templated = "Templated Policies";
        self.section(owner, "TemplatedPolicies", templated, depth, Self::template);
    }

    /// A heading, and below it all items of a list; nothing if the list is empty.
    fn section(
        &mut self,
        owner: &Value,
        list: &str,
        heading: &str,
        depth: usize,
        write: fn(&mut Self, &Value, usize),
    ) {
        if items(owner, list).next().is_none() {
            return;
        }
        self.line(depth, format_args!("{heading}:"));
        for item in items(owner, list) {
            write(self, item, depth + 1);
        }
    }

    fn policy(&mut self, link: &Value, depth: usize) {
        let policy = self.linked("ExpandedPolicies", link);
        self.line(
            depth,
            format_args!("Policy Name: {}", field_text(policy, "Name")),
        );
        self.line(depth + 1, format_args!("ID: {}", field_text(policy, "ID")));
        let description = field_text(policy, "Description");
        self.rules(&description, &field_text(policy, "Rules"), depth + 1);
    }

    fn service(&mut self, identity: &Value, depth: usize) {
        self.line(depth, format_args!("Name: {}", service_identity(identity)));
        let rules = service_rules(&field_text(identity, "ServiceName"));
        self.synthetic("builtin/service", &rules_text(&rules), depth + 1);
    }

    fn node(&mut self, identity: &Value, depth: usize) {
        self.line(depth, format_args!("Name: {}", node_identity(identity)));
        let rules = node_rules(&field_text(identity, "NodeName"));
        self.synthetic("builtin/node", &rules_text(&rules), depth + 1);
    }

    fn template(&mut self, policy: &Value, depth: usize) {
        let name = field_text(policy, "TemplateName");
        self.line(depth, &name);
        let variable = variable_name(&policy["TemplateVariables"]);
        if !variable.is_empty() {
            self.line(depth + 1, format_args!("Name: {variable}"));
        }
        let valid_in = datacenters(policy);
        self.line(depth + 1, format_args!("Datacenters: {valid_in}"));
        // A newer server may have templates that this program does not know.
        let rules = template_rules(&name, &variable).unwrap_or_default();
        self.synthetic(&name, &rules_text(&rules), depth + 1);
    }

    /// The policy that an identity stands for.
    fn synthetic(&mut self, template: &str, rules: &str, depth: usize) {
        let description = format!("synthetic policy generated from templated policy: {template}");
        self.rules(&description, rules.trim_start(), depth);
    }

    fn rules(&mut self, description: &str, rules: &str, depth: usize) {
        self.line(depth, format_args!("Description: {description}"));
        self.line(depth, "Rules:");
        for rule in rules.lines() {
            // Rules keep their tabs.
            let _ = writeln!(self.text, "{}{rule}", "\t".repeat(depth + 1));
        }
        self.text.push('\n');
    }

    fn role(&mut self, link: &Value) {
        let role = self.linked("ExpandedRoles", link);
        self.line(1, format_args!("Role Name: {}", field_text(role, "Name")));
        self.line(2, format_args!("ID: {}", field_text(role, "ID")));
        let description = field_text(role, "Description");
        self.line(2, format_args!("Description: {description}"));
        self.grants(role, 2);
    }

    fn defaults(&mut self) {
        let token = self.token;
        let text = |name: &str| field_text(token, name);
        self.line(
            0,
            "=== Start of Authorizer Layer 2: Agent Configuration Defaults (Inherited) ===",
        );
        let agent = text("ResolvedByAgent");
        self.line(0, format_args!("Resolved By Agent: {agent:?}"));
        self.line(0, "");
        let default_policy = text("AgentACLDefaultPolicy");
        self.line(0, format_args!("Default Policy: {default_policy}"));
        self.line(
            1,
            "Description: applies if no rule above matches (acl.default_policy)",
        );
        self.line(0, "");
        let down_policy = text("AgentACLDownPolicy");
        self.line(0, format_args!("Down Policy: {down_policy}"));
        self.line(
            1,
            "Description: applies while no server can resolve the token (acl.down_policy)",
        );
        self.line(0, "");
    }
}

impl<'a> ExpandedText<'a> {
    /// The policy or role that a link leads to.
    fn linked(&self, list: &str, link: &Value) -> &'a Value {
        let mut all = items(self.token, list);
        all.find(|record| record["ID"] == link["ID"])
            .unwrap_or(&Value::Null)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rules_stand_below_the_policies_and_identities_that_give_them() {
        let token = json!({
            "AccessorID": "a1", "Policies": [{"ID": "p1", "Name": "kv"}], "Roles": [{"ID": "r1", "Name": "ops"}],
            "ExpandedPolicies": [
                {"ID": "p1", "Name": "kv", "Description": "keys", "Rules": "key \"a\" {\n  policy = \"read\"\n}"},
                {"ID": "p2", "Name": "op", "Description": "", "Rules": "operator = \"read\""},
            ],
            "ExpandedRoles": [{"ID": "r1", "Name": "ops", "Description": "", "Policies": [{"ID": "p2"}],
                               "NodeIdentities": [{"NodeName": "n1", "Datacenter": "dc1"}]}],
            "AgentACLDefaultPolicy": "deny", "AgentACLDownPolicy": "extend-cache", "ResolvedByAgent": "s1",
        });
        let text = expanded_token(&token, false);
        for expected in [
            "Policies:\n\tPolicy Name: kv\n\t\tID: p1\n\t\tDescription: keys\n\t\tRules:\n\t\t\tkey \"a\" {\n\t\t\t  policy = \"read\"\n\t\t\t}\n\n",
            "Roles:\n\tRole Name: ops\n\t\tID: r1\n\t\tDescription: \n\t\tPolicies:\n\t\t\tPolicy Name: op\n",
            "\t\tNode Identities:\n\t\t\tName: n1 (Datacenter: dc1)\n",
            "\t\t\t\tRules:\n\t\t\t\t\tnode \"n1\" {\n",
            "Resolved By Agent: \"s1\"\n\nDefault Policy: deny\n",
        ] {
            assert!(text.contains(expected), "{expected}\n{text}");
        }
    }
}
