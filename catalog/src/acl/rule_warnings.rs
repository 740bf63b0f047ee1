//! Finds deny rules that are valid, but probably protect less than their author intends.

use weft_base::hcl_string;
use weft_proto::v1::{self, AclRuleAccess, AclRuleResource};

use super::glob_pattern::GlobPattern;
use super::{AclResource, glob_resource};

/// Characters that are special in the patterns of shells, but not in glob rules.
const SHELL_WILDCARDS: [char; 3] = ['?', '[', '{'];
const LEADING_SLASH: &str = "denies only keys that begin with a slash; remove the leading slash";

/// Returns one sentence for each deny rule that does not match the names that it appears to match.
#[must_use]
pub fn rule_warnings(rules: &[v1::AclRule]) -> Vec<String> {
    let denials = rules
        .iter()
        .filter(|rule| [rule.access(), rule.intentions()].contains(&AclRuleAccess::Deny));
    let warnings = denials.filter_map(|rule| match glob_resource(rule) {
        Some(resource) => about_glob(rule, resource),
        None => about_literal_star(rule).or_else(|| about_leading_slash(rule)),
    });
    warnings.collect()
}

fn about_literal_star(rule: &v1::AclRule) -> Option<String> {
    let resource = AclResource::of_rule(rule.resource()).filter(|_| rule.label.contains('*'))?;
    let name = resource.as_str();
    let kind = if rule.prefix { "_prefix" } else { "" };
    let has_globs = matches!(
        resource,
        AclResource::Key | AclResource::Node | AclResource::Service
    );
    let pattern = if rule.prefix {
        format!("{}**", rule.label.trim_end_matches('*'))
    } else {
        rule.label.clone()
    };
    let start = rule.label.trim_end_matches('*');
    let advice = if !start.contains('*') {
        format!(
            "to deny all names with this prefix, write {name}_prefix {}",
            hcl_string(start)
        )
    } else if !has_globs {
        format!("rules for {name} cannot have patterns")
    } else if GlobPattern::parse(resource, &pattern).is_ok() {
        format!(
            "to match a pattern, write {name}_glob {}",
            hcl_string(&pattern)
        )
    } else {
        format!("to match a pattern, write a {name}_glob rule")
    };
    let label = hcl_string(&rule.label);
    Some(format!(
        "{name}{kind} {label} denies only names with a literal *; {advice}"
    ))
}

fn about_leading_slash(rule: &v1::AclRule) -> Option<String> {
    let is_key = AclResource::of_rule(rule.resource()) == Some(AclResource::Key);
    let kind = if rule.prefix { "_prefix" } else { "" };
    (is_key && rule.label.starts_with('/'))
        .then(|| format!("key{kind} {} {LEADING_SLASH}", hcl_string(&rule.label)))
}

fn about_glob(rule: &v1::AclRule, resource: AclResource) -> Option<String> {
    let problem = if rule.resource() == AclRuleResource::ServiceGlob && rule.pattern.contains('/') {
        "applies only in the namespace default; for other namespaces, put it into a namespace block"
            .to_owned()
    } else if resource == AclResource::Key && rule.pattern.starts_with('/') {
        LEADING_SLASH.to_owned()
    } else if resource == AclResource::Key && rule.pattern.ends_with('/') {
        "does not deny the keys in these folders; to include them, append **".to_owned()
    } else {
        let mut letters = rule.pattern.chars();
        let special = letters.find(|letter| SHELL_WILDCARDS.contains(letter))?;
        format!("denies only names with a literal {special}; the only wildcards are * and **")
    };
    let name = resource.as_str();
    Some(format!(
        "{name}_glob {} {problem}",
        hcl_string(&rule.pattern)
    ))
}
