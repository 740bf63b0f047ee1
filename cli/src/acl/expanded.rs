//! `weft acl token read -expanded`: prints a token and all of its effective rules, in Consul's output format.
//!
//! See "Consul ACL Token Read" in Consul's documentation.

use std::fmt::{Display, Write as _};

use weft_api::acl::{
    AclExpandedToken, AclGrantLists, AclNodeIdentityGrant, AclPolicyRecord, AclRecordLink,
    AclRoleRecord, AclServiceIdentityGrant, AclTemplatedPolicyGrant, template_name_variable,
};
use weft_base::terminal::printable_line;
use weft_catalog::acl::identity::{node_rules, rules_text, service_rules, template_rules};

use super::text::{datacenters, node_identity, service_identity, token_head};

/// Renders a token and its rules as text.
pub(super) fn expanded_token(response: &AclExpandedToken, meta: bool) -> String {
    let token = &response.token;
    let mut lines = ExpandedText {
        text: token_head(token, meta),
        response,
    };
    lines.grants(&token.grants, 0);
    lines.section("Roles", &token.grants.roles, 0, ExpandedText::role);
    lines.line(0, "=== End of Authorizer Layer 0: Token ===");
    lines.defaults();
    lines.text
}

/// Builds the tab-indented text for an expanded token.
struct ExpandedText<'a> {
    text: String,
    response: &'a AclExpandedToken,
}

impl ExpandedText<'_> {
    fn line(&mut self, depth: usize, content: impl Display) {
        let content = printable_line(&content.to_string());
        // Writing into a String cannot fail.
        let _ = writeln!(self.text, "{}{content}", "\t".repeat(depth));
    }

    /// Writes the policies and identities of a token or role.
    fn grants(&mut self, grants: &AclGrantLists, depth: usize) {
        self.section("Policies", &grants.policies, depth, Self::policy);
        let services = &grants.service_identities;
        self.section("Service Identities", services, depth, Self::service);
        let nodes = &grants.node_identities;
        self.section("Node Identities", nodes, depth, Self::node);
        let templated = &grants.templated_policies;
        self.section("Templated Policies", templated, depth, Self::template);
    }

    /// Writes a heading followed by `items`. Writes nothing if `items` is empty.
    fn section<T>(
        &mut self,
        heading: &str,
        items: &[T],
        depth: usize,
        write: fn(&mut Self, &T, usize),
    ) {
        if items.is_empty() {
            return;
        }
        self.line(depth, format_args!("{heading}:"));
        for item in items {
            write(self, item, depth + 1);
        }
    }

    fn policy(&mut self, link: &AclRecordLink, depth: usize) {
        let unknown = AclPolicyRecord::default();
        let mut policies = self.response.expanded_policies.iter();
        let policy = policies.find(|one| one.id == link.id).unwrap_or(&unknown);
        self.line(depth, format_args!("Policy Name: {}", policy.name));
        self.line(depth + 1, format_args!("ID: {}", policy.id));
        self.rules(&policy.description, &policy.rules, depth + 1);
    }

    fn service(&mut self, identity: &AclServiceIdentityGrant, depth: usize) {
        self.line(depth, format_args!("Name: {}", service_identity(identity)));
        let rules = service_rules(&identity.service_name);
        self.synthetic("builtin/service", &rules_text(&rules), depth + 1);
    }

    fn node(&mut self, identity: &AclNodeIdentityGrant, depth: usize) {
        self.line(depth, format_args!("Name: {}", node_identity(identity)));
        let rules = node_rules(&identity.node_name);
        self.synthetic("builtin/node", &rules_text(&rules), depth + 1);
    }

    fn template(&mut self, policy: &AclTemplatedPolicyGrant, depth: usize) {
        let name = &policy.template_name;
        self.line(depth, name);
        let variable = template_name_variable(&policy.template_variables);
        if !variable.is_empty() {
            self.line(depth + 1, format_args!("Name: {variable}"));
        }
        let valid_in = datacenters(&policy.datacenters);
        self.line(depth + 1, format_args!("Datacenters: {valid_in}"));
        // A newer server may return templates that are unknown to this version of the CLI.
        let rules = template_rules(name, &variable).unwrap_or_default();
        self.synthetic(name, &rules_text(&rules), depth + 1);
    }

    /// Writes the synthetic policy that is generated for an identity or templated policy.
    fn synthetic(&mut self, template: &str, rules: &str, depth: usize) {
        let description = format!("synthetic policy generated from templated policy: {template}");
        self.rules(&description, rules.trim_start(), depth);
    }

    fn rules(&mut self, description: &str, rules: &str, depth: usize) {
        self.line(depth, format_args!("Description: {description}"));
        self.line(depth, "Rules:");
        for rule in rules.lines() {
            // Bypass `line`, so that tabs in the rules are preserved.
            let _ = writeln!(self.text, "{}{rule}", "\t".repeat(depth + 1));
        }
        self.text.push('\n');
    }

    fn role(&mut self, link: &AclRecordLink, depth: usize) {
        let unknown = AclRoleRecord::default();
        let mut roles = self.response.expanded_roles.iter();
        let role = roles.find(|one| one.id == link.id).unwrap_or(&unknown);
        self.line(depth, format_args!("Role Name: {}", role.name));
        self.line(depth + 1, format_args!("ID: {}", role.id));
        self.line(depth + 1, format_args!("Description: {}", role.description));
        self.grants(&role.grants, depth + 1);
    }

    fn defaults(&mut self) {
        let response = self.response;
        self.line(
            0,
            "=== Start of Authorizer Layer 2: Agent Configuration Defaults (Inherited) ===",
        );
        let agent = &response.resolved_by_agent;
        self.line(0, format_args!("Resolved By Agent: {agent:?}"));
        self.line(0, "");
        let default_policy = &response.default_policy;
        self.line(0, format_args!("Default Policy: {default_policy}"));
        self.line(
            1,
            "Description: applies if no rule above matches (acl.default_policy)",
        );
        self.line(0, "");
        let down_policy = &response.down_policy;
        self.line(0, format_args!("Down Policy: {down_policy}"));
        self.line(
            1,
            "Description: applies while no server can resolve the token (acl.down_policy)",
        );
        self.line(0, "");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rules_are_nested_under_their_policy_or_identity() {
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
        let text = expanded_token(&weft_api::decode(&token).unwrap(), false);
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
