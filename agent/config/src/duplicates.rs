//! Classifies duplicate keys in an agent's configuration as warnings or errors.
//!
//! Releases up to 0.2 silently used the last value, and existing files must keep working, so a duplicate is normally a
//! warning. A duplicate that drops a security setting is an error, because the agent would be less protected than the
//! file specifies.

use crate::entry_fields::resolve_fields;
use crate::hcl::DuplicateKey;
use crate::hcl::tree::{HclEntry, HclNode, HclObject, HclValue};
use crate::problem::{AgentConfigProblem, ProblemCode};
use crate::runtime::RuntimeConfig;

/// Keys and sections that enable a security feature unless they are false or empty.
const PROTECTIONS: [&str; 23] = [
    "acl",
    "audit",
    "auto_config",
    "auto_encrypt",
    "connect.ca_config",
    "connect.ca_provider",
    "default_intention_policy",
    "enable_agent_tls_for_checks",
    "encrypt",
    "encrypt_verify_incoming",
    "encrypt_verify_outgoing",
    "http_config.allow_write_http_from",
    "http_config.allowed_hosts",
    "http_config.block_endpoints",
    "join_tokens",
    "proxy.user",
    "recovery_key_file",
    "sealing_key_file",
    "sealing_key_vault",
    "serf_lan_allowed_cidrs",
    "serf_wan_allowed_cidrs",
    "tls",
    "unix_sockets",
];

/// Keys that weaken security when set to true.
const PERMISSIONS: [&str; 7] = [
    "acl.local_registration",
    "acl.readable_secrets",
    "allow_open_http",
    "allow_unencrypted",
    "enable_link_local_checks",
    "enable_local_script_checks",
    "enable_script_checks",
];

/// Fields of a check that have two names.
const CHECK_ALIASES: [(&str, &str); 2] = [("id", "check_id"), ("args", "script_args")];

/// Maximum number of duplicate-key problems reported per source. Warnings and errors are limited separately.
const REPORTED_MAX: usize = 50;

/// The errors and warnings caused by the duplicate keys in one source.
#[derive(Default)]
pub(crate) struct DuplicateReport {
    errors: Vec<AgentConfigProblem>,
    warnings: Vec<AgentConfigProblem>,
}

impl DuplicateReport {
    /// Records the problem for one duplicate key. `replaced` contains the overwritten settings, and `effective` is the
    /// configuration after merging the source. Both must use canonical keys.
    pub(crate) fn add(
        &mut self,
        duplicate: &DuplicateKey,
        replaced: &HclObject,
        effective: &HclObject,
    ) {
        let (problems, code, effect) = match dropped_security_setting("", replaced, Some(effective))
        {
            Some(setting) => (
                &mut self.errors,
                ProblemCode::DuplicateKey,
                format!("; this drops the security setting \"{setting}\""),
            ),
            None => (
                &mut self.warnings,
                ProblemCode::ToleratedDuplicate,
                "; only one value takes effect".to_owned(),
            ),
        };
        if problems.len() < REPORTED_MAX {
            let hint = if duplicate.replaced.key == "check" {
                "put several checks into the list \"checks\""
            } else {
                "set the key once"
            };
            let problem = AgentConfigProblem::new(code, format!("{duplicate}{effect}"));
            problems.push(problem.at(&duplicate.span).hint(hint));
        }
    }

    pub(crate) fn into_problems(self) -> impl Iterator<Item = AgentConfigProblem> {
        self.errors.into_iter().chain(self.warnings)
    }
}

impl RuntimeConfig {
    /// Returns the warnings about duplicate keys.
    pub fn duplicate_keys(&self) -> impl Iterator<Item = &AgentConfigProblem> {
        let warnings = self.warnings.iter();
        warnings.filter(|warning| warning.code == ProblemCode::ToleratedDuplicate)
    }
}

/// Finds duplicates in a service or check that the schema cannot detect: a field set under two alias names, and keys
/// with two spellings inside blocks that the schema treats as opaque. `definition` must use canonical keys.
pub(crate) fn definition_duplicates(definition: &HclObject) -> Vec<DuplicateKey> {
    let mut duplicates = Vec::new();
    for (name, alias) in CHECK_ALIASES {
        if let (Some(first), Some(second)) = (definition.get(name), definition.get(alias)) {
            duplicates.push(DuplicateKey {
                parents: Vec::new(),
                replaced: first.clone(),
                span: second.span.clone(),
            });
        }
    }
    let fields = ["locality", "ports"].map(|name| definition.get(name));
    let tags = definition.get("tagged_addresses");
    let addresses = tags
        .iter()
        .flat_map(|tags| tags.node.items())
        .flat_map(HclNode::members);
    for entry in fields.into_iter().flatten().chain(addresses) {
        for mut duplicate in resolve_fields(&entry.node, &[]).duplicates {
            duplicate.parents.push(entry.key.clone());
            duplicates.push(duplicate);
        }
    }
    duplicates
}

/// Returns the path of the first security setting in `replaced` that is missing or different in `effective`.
fn dropped_security_setting(
    prefix: &str,
    replaced: &HclObject,
    effective: Option<&HclObject>,
) -> Option<String> {
    replaced.entries().find_map(|entry| {
        let path = format!("{prefix}{}", entry.key);
        let kept = effective.and_then(|object| object.get(&entry.key));
        let kept = kept.map(|entry| &entry.node);
        match &entry.node.value {
            HclValue::Object(section) => {
                let kept = kept.and_then(HclNode::as_object);
                dropped_security_setting(&format!("{path}."), section, kept)
            }
            _ => is_weakened(&path, entry, kept).then_some(path),
        }
    })
}

fn is_weakened(path: &str, replaced: &HclEntry, kept: Option<&HclNode>) -> bool {
    if PERMISSIONS.contains(&path) {
        return replaced.node.value == HclValue::Bool(false)
            && kept.is_some_and(|node| node.value == HclValue::Bool(true));
    }
    let is_protection = match &replaced.node.value {
        HclValue::Bool(false) => false,
        HclValue::Text(text) if text.is_empty() || text == "allow" => false,
        // A negative port counts as a security setting, because it disables a listener, typically the plaintext
        // listener.
        HclValue::Int(port) if path.starts_with("ports.") => *port < 0,
        _ if path == "config_entries.bootstrap" => has_intention_action(&replaced.node),
        _ if path.ends_with("_ttl") => false,
        _ => PROTECTIONS.iter().any(|key| {
            path.strip_prefix(key)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        }),
    };
    is_protection && !kept.is_some_and(|kept| contains(kept, &replaced.node))
}

fn has_intention_action(node: &HclNode) -> bool {
    let mut members = node.items().iter().flat_map(HclNode::members);
    members
        .any(|entry| entry.key.eq_ignore_ascii_case("Action") || has_intention_action(&entry.node))
}

/// Returns `true` if `whole` contains every list item, field and value of `part`.
fn contains(whole: &HclNode, part: &HclNode) -> bool {
    part.items().iter().all(|part| {
        whole.items().iter().any(|whole| match &part.value {
            HclValue::Object(object) => object.entries().all(|entry| {
                let other = whole.member(&entry.key);
                other.is_some_and(|other| contains(&other.node, &entry.node))
            }),
            _ => whole.to_json() == part.to_json(),
        })
    })
}
