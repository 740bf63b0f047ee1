//! Parses ACL policy rules written in HCL 1 or JSON.
//!
//! The parsed rules are enforced by `weft_catalog::acl`.
//!
//! See "ACL rules" in the Consul docs.

#[cfg(test)]
mod glob_tests;
#[cfg(test)]
mod namespace_tests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use weft_base::{likely_edits, nearest_name};
use weft_catalog::acl::{GlobPattern, glob_resource};
use weft_proto::service_name::{DEFAULT_NAMESPACE, InvalidNamespace, parse_namespace};
use weft_proto::v1::{AclRule, AclRuleAccess, AclRuleResource};

use super::hcl::tree::{HclEntry, HclNode, HclObject, HclValue, SourceSpan, SourceText};
use super::hcl::{self, ConfigFormat, SyntaxError};

/// Maximum length of the rules of one policy.
const RULES_SIZE_MAX_BYTES: usize = 512 * 1024;

/// Resources for which rules have a label. With a `_prefix` suffix on the resource name, the label is matched as a
/// prefix.
const LABELLED: [(&str, AclRuleResource); 8] = [
    ("agent", AclRuleResource::Agent),
    ("event", AclRuleResource::Event),
    ("identity", AclRuleResource::Identity),
    ("key", AclRuleResource::Key),
    ("node", AclRuleResource::Node),
    ("query", AclRuleResource::Query),
    ("service", AclRuleResource::Service),
    ("session", AclRuleResource::Session),
];

/// Rules whose label is a pattern.
const GLOBS: [(&str, AclRuleResource); 3] = [
    ("key_glob", AclRuleResource::KeyGlob),
    ("node_glob", AclRuleResource::NodeGlob),
    ("service_glob", AclRuleResource::ServiceGlob),
];

/// Maximum number of glob rules in one policy. Every access check tries each of them.
const GLOB_RULES_MAX: usize = 256;

/// Resources for which rules have no label, such as `operator = "read"`.
const UNLABELLED: [(&str, AclRuleResource); 5] = [
    ("acl", AclRuleResource::Acl),
    ("keyring", AclRuleResource::Keyring),
    ("mesh", AclRuleResource::Mesh),
    ("operator", AclRuleResource::Operator),
    ("peering", AclRuleResource::Peering),
];

const ACCESS_LEVELS: [(&str, AclRuleAccess); 4] = [
    ("read", AclRuleAccess::Read),
    ("list", AclRuleAccess::List),
    ("write", AclRuleAccess::Write),
    ("deny", AclRuleAccess::Deny),
];

/// Block names that are specific to Consul Enterprise.
const ENTERPRISE: [&str; 3] = ["partition", "partition_prefix", "sentinel"];

/// Error returned for invalid policy rules. The message suggests a correction.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{line}:{column}: {message}")]
pub struct AclRulesError {
    /// Line number, starting at 1.
    pub line: usize,
    /// Column in characters, starting at 1.
    pub column: usize,
    pub message: String,
}

impl AclRulesError {
    fn at(span: &SourceSpan, message: impl Into<String>) -> Self {
        let (line, column) = span.line_column();
        Self {
            line,
            column,
            message: message.into(),
        }
    }
}

impl From<SyntaxError> for AclRulesError {
    fn from(error: SyntaxError) -> Self {
        Self::at(&error.span, error.message)
    }
}

/// Parses the rules of a policy. Empty input yields no rules.
///
/// As in Consul, keys and access levels are case-insensitive, and an unlabelled resource with an empty access level is
/// ignored.
///
/// # Errors
///
/// Returns an [`AclRulesError`] for the first syntax error, unknown key, unknown access level, or pair of conflicting
/// rules for the same label. Unknown keys are rejected although Consul ignores them, because a typo would silently drop
/// a rule.
pub fn parse(text: &str) -> Result<Vec<AclRule>, AclRulesError> {
    let source = SourceText::text("rules", text);
    if text.len() > RULES_SIZE_MAX_BYTES {
        let message = format!(
            "the rules have {} bytes; at most {RULES_SIZE_MAX_BYTES} are allowed: write several policies",
            text.len()
        );
        return Err(AclRulesError::at(&SourceSpan::whole(&source), message));
    }
    let root = hcl::read_unique(&source, ConfigFormat::Hcl)?;
    let mut parser = RulesParser::default();
    if let HclValue::Object(object) = &root.value {
        object.entries().try_for_each(|entry| parser.entry(entry))?;
    }
    Ok(parser.rules)
}

/// Parser state, including the rules parsed so far.
#[derive(Default)]
struct RulesParser {
    rules: Vec<AclRule>,
    /// Indexes into `rules`, keyed by namespace, resource and label.
    seen: BTreeMap<(Option<RuleLabel>, i32, RuleLabel), usize>,
    /// Indexes of the rules that were generated from the `policy` key of a namespace block.
    implied: BTreeSet<usize>,
    /// Label of the `namespace` or `namespace_prefix` block that is currently being parsed.
    namespace: Option<RuleLabel>,
    /// Number of glob rules so far.
    globs: usize,
}

/// Origin of a rule. An explicitly written rule takes precedence over an implied rule with the same label.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RuleOrigin {
    Written,
    /// Generated from the `policy` key of a namespace block.
    Implied,
}

/// The quoted label of a rule, such as `web` in `service "web"`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RuleLabel {
    text: String,
    is_prefix: bool,
}

impl RulesParser {
    /// Reads a top-level entry: one rule, or all rules with the same key.
    fn entry(&mut self, entry: &HclEntry) -> Result<(), AclRulesError> {
        let key = entry.key.to_ascii_lowercase();
        if let Some(resource) = find(&UNLABELLED, &key) {
            return self.unlabelled(entry, &key, resource);
        }
        let (name, prefix) = match key.strip_suffix("_prefix") {
            Some(name) => (name, true),
            None => (key.as_str(), false),
        };
        if name == "namespace" {
            return self.namespaces(entry, &key, prefix);
        }
        let resource = find(&GLOBS, &key)
            .or_else(|| find(&LABELLED, name))
            .ok_or_else(|| unknown_rule(entry, &key))?;
        let without_label = |span: &SourceSpan| {
            let message =
                format!("{key} needs a name: write {key} \"NAME\" {{ policy = \"read\" }}");
            AclRulesError::at(span, message)
        };
        for (_, labels) in blocks(&entry.node).ok_or_else(|| without_label(&entry.span))? {
            for label in labels.entries() {
                let bodies = blocks(&label.node).ok_or_else(|| without_label(&label.span))?;
                for (span, body) in bodies {
                    let rule = AclRule {
                        resource: resource.into(),
                        label: label.key.clone(),
                        prefix,
                        ..rule_body(&key, resource, span, body)?
                    };
                    let rule = self.with_pattern(rule, &key, &label.span)?;
                    self.add(rule, RuleOrigin::Written, &key, span)?;
                }
            }
        }
        Ok(())
    }

    /// For a glob rule, validates the label and makes it the pattern. Returns other rules unchanged.
    fn with_pattern(
        &mut self,
        mut rule: AclRule,
        key: &str,
        span: &SourceSpan,
    ) -> Result<AclRule, AclRulesError> {
        let Some(resource) = glob_resource(&rule) else {
            return Ok(rule);
        };
        self.globs += 1;
        rule.pattern = std::mem::take(&mut rule.label);
        let message = match GlobPattern::parse(resource, &rule.pattern) {
            Err(why) => format!("Invalid {key} pattern: {why}"),
            Ok(_) if self.globs > GLOB_RULES_MAX => {
                format!(
                    "a policy can have at most {GLOB_RULES_MAX} glob rules: use prefix rules, or fewer patterns"
                )
            }
            Ok(_) => return Ok(rule),
        };
        Err(AclRulesError::at(span, message))
    }

    /// Parses all `namespace` blocks or all `namespace_prefix` blocks.
    fn namespaces(
        &mut self,
        entry: &HclEntry,
        key: &str,
        is_prefix: bool,
    ) -> Result<(), AclRulesError> {
        let invalid = |span: &SourceSpan| {
            let message = format!(
                "write {key} \"NAME\" {{ service_prefix \"\" {{ policy = \"read\" }} }}, outside other blocks"
            );
            AclRulesError::at(span, message)
        };
        let heads = blocks(&entry.node).filter(|_| self.namespace.is_none());
        for (_, labels) in heads.ok_or_else(|| invalid(&entry.span))? {
            for label in labels.entries() {
                let bodies = blocks(&label.node).ok_or_else(|| invalid(&label.span))?;
                let text = label.key.to_ascii_lowercase();
                // A prefix may be empty or end with a hyphen, so append a letter before validating it as a namespace
                // name.
                let whole = if is_prefix {
                    format!("{text}x")
                } else {
                    text.clone()
                };
                if whole.is_empty() || parse_namespace(&whole).is_err() {
                    return Err(AclRulesError::at(
                        &label.span,
                        InvalidNamespace(text).to_string(),
                    ));
                }
                self.namespace = Some(RuleLabel { text, is_prefix });
                for inner in bodies.into_iter().flat_map(|(_, body)| body.entries()) {
                    if inner.key.eq_ignore_ascii_case("policy") {
                        self.whole_namespace(inner)?
                    } else {
                        self.entry(inner)?
                    }
                }
            }
        }
        self.namespace = None;
        Ok(())
    }

    /// Parses the `policy` key of a namespace block, which applies to all services and intentions in that namespace.
    fn whole_namespace(&mut self, entry: &HclEntry) -> Result<(), AclRulesError> {
        let access = access_level("namespace policy", &entry.node, false)?;
        if access == AclRuleAccess::Unspecified {
            return Ok(());
        }
        let rule = AclRule {
            resource: AclRuleResource::Service.into(),
            prefix: true,
            access: access.into(),
            intentions: access.into(),
            ..AclRule::default()
        };
        self.add(rule, RuleOrigin::Implied, "service_prefix", &entry.span)
    }

    /// Scopes `rule` to the namespace block that is currently being parsed, if any.
    fn in_namespace(
        &self,
        rule: AclRule,
        key: &str,
        span: &SourceSpan,
    ) -> Result<AclRule, AclRulesError> {
        let Some(RuleLabel { text, is_prefix }) = &self.namespace else {
            return Ok(rule);
        };
        let is_default = !is_prefix && text == DEFAULT_NAMESPACE;
        let covers_default = is_default || (*is_prefix && DEFAULT_NAMESPACE.starts_with(text));
        match rule.resource() {
            AclRuleResource::Service if !is_default => Ok(AclRule {
                resource: AclRuleResource::NamespacedService.into(),
                namespace: text.clone(),
                namespace_prefix: *is_prefix,
                ..rule
            }),
            AclRuleResource::ServiceGlob if !is_default => Ok(AclRule {
                resource: AclRuleResource::NamespacedServiceGlob.into(),
                namespace: text.clone(),
                namespace_prefix: *is_prefix,
                ..rule
            }),
            _ if covers_default => Ok(rule),
            // Consul allows node read rules in every namespace, because service discovery must read the nodes of
            // instances.
            AclRuleResource::Node | AclRuleResource::NodeGlob
                if rule.access() == AclRuleAccess::Read =>
            {
                Ok(rule)
            }
            _ => Err(AclRulesError::at(
                span,
                format!(
                    "only services are in namespaces: write the rule for {key} outside the block of {text:?}"
                ),
            )),
        }
    }

    fn unlabelled(
        &mut self,
        entry: &HclEntry,
        key: &str,
        resource: AclRuleResource,
    ) -> Result<(), AclRulesError> {
        let access = access_level(&format!("{key} policy"), &entry.node, false)?;
        if access == AclRuleAccess::Unspecified {
            return Ok(());
        }
        let rule = AclRule {
            resource: resource.into(),
            access: access.into(),
            ..AclRule::default()
        };
        self.add(rule, RuleOrigin::Written, key, &entry.span)
    }

    fn add(
        &mut self,
        rule: AclRule,
        origin: RuleOrigin,
        key: &str,
        span: &SourceSpan,
    ) -> Result<(), AclRulesError> {
        let rule = self.in_namespace(rule, key, span)?;
        let is_namespaced = matches!(
            rule.resource(),
            AclRuleResource::NamespacedService | AclRuleResource::NamespacedServiceGlob
        );
        let label = RuleLabel {
            // A rule has either a label or a pattern.
            text: format!("{}{}", rule.label, rule.pattern),
            is_prefix: rule.prefix,
        };
        let identity = (
            self.namespace.clone().filter(|_| is_namespaced),
            rule.resource,
            label,
        );
        if let Some(&at) = self.seen.get(&identity) {
            match (origin, self.implied.contains(&at)) {
                (RuleOrigin::Implied, false) => return Ok(()),
                (RuleOrigin::Written, true) => {
                    self.implied.remove(&at);
                    self.rules[at] = rule;
                    return Ok(());
                }
                _ => {}
            }
            // Accept identical duplicates, which are common in policies assembled from fragments.
            if self.rules[at] == rule {
                return Ok(());
            }
            let message = format!(
                "there are two rules for {key} {:?}: keep one of them",
                identity.2.text
            );
            return Err(AclRulesError::at(span, message));
        }
        if origin == RuleOrigin::Implied {
            self.implied.insert(self.rules.len());
        }
        self.seen.insert(identity, self.rules.len());
        self.rules.push(rule);
        Ok(())
    }
}

/// Parses the body of a labelled rule. Only `access` and `intentions` are set in the result.
fn rule_body(
    key: &str,
    resource: AclRuleResource,
    span: &SourceSpan,
    body: &HclObject,
) -> Result<AclRule, AclRulesError> {
    let mut access = AclRuleAccess::Unspecified;
    let mut intentions = AclRuleAccess::Unspecified;
    let has_intentions = matches!(
        resource,
        AclRuleResource::Service | AclRuleResource::ServiceGlob | AclRuleResource::Identity
    );
    for setting in body.entries() {
        match setting.key.to_ascii_lowercase().as_str() {
            "policy" => {
                let is_key = matches!(resource, AclRuleResource::Key | AclRuleResource::KeyGlob);
                access = access_level(&format!("{key} policy"), &setting.node, is_key)?;
            }
            "intentions" if has_intentions => {
                let what = format!("{key} intentions policy");
                intentions = access_level(&what, &setting.node, false)?;
            }
            other => return Err(unknown_setting(setting, key, other, has_intentions)),
        }
    }
    if access == AclRuleAccess::Unspecified {
        let message = format!("Invalid {key} policy: there is none; add policy = \"read\"");
        return Err(AclRulesError::at(span, message));
    }
    if resource == AclRuleResource::Identity {
        // Ignore `intentions` here. Consul accepts it for workload identities, which weft does not support.
        intentions = AclRuleAccess::Unspecified;
    }
    Ok(AclRule {
        access: access.into(),
        intentions: intentions.into(),
        ..AclRule::default()
    })
}

/// Parses an access level, returning `Unspecified` for an empty value. `what` names the setting in error messages, such
/// as `key policy` in Consul's wording.
fn access_level(
    what: &str,
    node: &HclNode,
    with_list: bool,
) -> Result<AclRuleAccess, AclRulesError> {
    let text = match &node.value {
        HclValue::Text(text) => text.to_ascii_lowercase(),
        HclValue::Null => String::new(),
        _ => {
            let found = node.type_name();
            let message =
                format!("Invalid {what}: expected a string such as \"read\", not {found}");
            return Err(AclRulesError::at(&node.span, message));
        }
    };
    if text.is_empty() {
        return Ok(AclRuleAccess::Unspecified);
    }
    let is_allowed = |access: AclRuleAccess| with_list || access != AclRuleAccess::List;
    if let Some(access) = find(&ACCESS_LEVELS, &text).filter(|access| is_allowed(*access)) {
        return Ok(access);
    }
    let allowed = ACCESS_LEVELS
        .iter()
        .filter(|(_, access)| is_allowed(*access));
    let allowed: Vec<&str> = allowed.map(|(name, _)| *name).collect();
    let advice = match most_similar(&text, &allowed) {
        Some(near) => format!("did you mean \"{near}\"?"),
        None => format!("write one of: {}", allowed.join(", ")),
    };
    let message = format!("Invalid {what}: {text:?} is not an access level here; {advice}");
    Err(AclRulesError::at(&node.span, message))
}

fn unknown_rule(entry: &HclEntry, key: &str) -> AclRulesError {
    if ENTERPRISE.contains(&key) {
        return enterprise(entry, key);
    }
    let prefixes = LABELLED.map(|(name, _)| format!("{name}_prefix"));
    let exact = LABELLED
        .iter()
        .chain(&UNLABELLED)
        .chain(&GLOBS)
        .map(|(name, _)| *name);
    let names: Vec<&str> = exact
        .chain(["namespace", "namespace_prefix"])
        .chain(prefixes.iter().map(String::as_str))
        .collect();
    let has_no_globs = key
        .strip_suffix("_glob")
        .is_some_and(|name| find(&LABELLED, name).is_some());
    let advice = match most_similar(key, &names) {
        _ if has_no_globs => "only key_glob, node_glob and service_glob take patterns".into(),
        Some(near) => format!("did you mean \"{near}\"?"),
        None => {
            "rules look like service \"web\" { policy = \"read\" } or operator = \"read\"".into()
        }
    };
    let message = format!("there are no rules for {:?}; {advice}", entry.key);
    AclRulesError::at(&entry.span, message)
}

fn unknown_setting(
    setting: &HclEntry,
    key: &str,
    name: &str,
    has_intentions: bool,
) -> AclRulesError {
    if ENTERPRISE.contains(&name) {
        return enterprise(setting, name);
    }
    let known = if has_intentions {
        "policy and intentions"
    } else {
        "policy"
    };
    let message = format!(
        "{key} has no setting {:?}; it can only have {known}",
        setting.key
    );
    AclRulesError::at(&setting.span, message)
}

fn enterprise(entry: &HclEntry, key: &str) -> AclRulesError {
    let advice = match key {
        "sentinel" => "remove it",
        _ => "write its rules at the top level, because weft has one partition",
    };
    let message = format!("{key} belongs to Consul Enterprise and is not supported: {advice}");
    AclRulesError::at(&entry.span, message)
}

/// Returns the blocks in `node`, which may be a single block or a list of blocks. Returns `None` for any other value.
fn blocks(node: &HclNode) -> Option<Vec<(&SourceSpan, &HclObject)>> {
    match &node.value {
        HclValue::Null => Some(Vec::new()),
        HclValue::List(items) => items.iter().map(block).collect(),
        _ => block(node).map(|one| vec![one]),
    }
}

fn block(node: &HclNode) -> Option<(&SourceSpan, &HclObject)> {
    match &node.value {
        HclValue::Object(object) => Some((&node.span, object)),
        _ => None,
    }
}

fn find<T: Copy>(table: &[(&str, T)], name: &str) -> Option<T> {
    table
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, value)| *value)
}

/// Returns the most similar known name, if it is close enough to be a plausible correction.
fn most_similar<'n>(name: &str, known: &[&'n str]) -> Option<&'n str> {
    nearest_name(
        name,
        known.iter().map(|known| (known, *known)),
        likely_edits(name),
    )
}
