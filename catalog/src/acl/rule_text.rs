//! Renders ACL rules as HCL in Consul's format. Parsing is implemented in `weft-config`.

use weft_base::hcl_string;
use weft_proto::v1::{self, AclRuleAccess};

use super::merged_rules::NamespaceBlock;
use super::{AclResource, glob_resource};

/// White space after the opening brace, between two attributes, and before the closing brace.
type BlockSpacing = [&'static str; 3];

/// Renders the rules as a sequence of multi-line HCL blocks.
pub(super) fn blocks(rules: &[v1::AclRule]) -> String {
    let texts = rules.iter().map(|rule| text(rule, ["\n\t", "\n\t", "\n"]));
    texts.map(|text| format!("\n{text}")).collect()
}

/// Renders a rule as a single line of HCL.
pub(super) fn one_line(rule: &v1::AclRule) -> String {
    text(rule, [" ", ", ", " "])
}

fn text(rule: &v1::AclRule, spacing: BlockSpacing) -> String {
    let inner = text_without_namespace(rule, spacing);
    if NamespaceBlock::of(rule).is_none() {
        return inner;
    }
    let kind = if rule.namespace_prefix { "_prefix" } else { "" };
    let [open, _, close] = spacing;
    let inner = inner.replace('\n', "\n\t");
    format!(
        "namespace{kind} {} {{{open}{inner}{close}}}",
        hcl_string(&rule.namespace)
    )
}

fn text_without_namespace(rule: &v1::AclRule, [open, between, close]: BlockSpacing) -> String {
    let Some(resource) = AclResource::of_rule(rule.resource()) else {
        return String::new();
    };
    let name = resource.as_str();
    let access = access_text(rule.access());
    if !resource.has_label() {
        return format!("{name} = \"{access}\"");
    }
    let (kind, label) = match glob_resource(rule) {
        Some(_) => ("_glob", &rule.pattern),
        None if rule.prefix => ("_prefix", &rule.label),
        None => ("", &rule.label),
    };
    let label = hcl_string(label);
    let intentions = match rule.intentions() {
        AclRuleAccess::Unspecified => String::new(),
        access => format!("{between}intentions = \"{}\"", access_text(access)),
    };
    format!("{name}{kind} {label} {{{open}policy = \"{access}\"{intentions}{close}}}")
}

const fn access_text(access: AclRuleAccess) -> &'static str {
    match access {
        AclRuleAccess::Read => "read",
        AclRuleAccess::List => "list",
        AclRuleAccess::Write => "write",
        AclRuleAccess::Deny | AclRuleAccess::Unspecified => "deny",
    }
}
