//! Compiles `key_glob`, `node_glob` and `service_glob` rules.

use prost::Message as _;
use sha2::{Digest as _, Sha256};
use weft_proto::service_name::{DEFAULT_NAMESPACE, is_default};
use weft_proto::v1::{self, AclRuleAccess};

use super::glob_pattern::GlobPattern;
use super::merged_rules::{LabelRule, NamespaceBlock, granted_access, intention_access};
use super::{AclResource, glob_resource};

/// A glob rule with its parsed pattern.
pub(super) struct GlobRule {
    pub(super) resource: AclResource,
    pub(super) pattern: GlobPattern,
    pub(super) block: Option<NamespaceBlock>,
    /// The pattern as it was written.
    label: Box<str>,
    access: AclRuleAccess,
    intentions: AclRuleAccess,
}

impl GlobRule {
    /// Compiles a rule, or returns `None` if it is not a glob rule.
    pub(super) fn of(rule: &v1::AclRule) -> Option<Self> {
        let resource = glob_resource(rule)?;
        let access = granted_access(rule);
        let intentions = intention_access(access, rule.intentions());
        // Patterns are validated when a policy is written, so only a later version can have stored an invalid pattern.
        // Such a rule grants nothing, and whatever it denies is denied for every name.
        let (pattern, [access, intentions]) = match GlobPattern::parse(resource, &rule.pattern) {
            Ok(pattern) => (pattern, [access, intentions]),
            Err(_) if [access, intentions].contains(&AclRuleAccess::Deny) => {
                (GlobPattern::everything(), [AclRuleAccess::Deny; 2])
            }
            Err(_) => return None,
        };
        Some(Self {
            resource,
            pattern,
            block: NamespaceBlock::of(rule),
            label: rule.pattern.as_str().into(),
            access,
            intentions,
        })
    }

    /// Returns `true` if the rule denies its resource, or the intentions of its services.
    pub(super) fn denies_anything(&self) -> bool {
        self.access == AclRuleAccess::Deny
            || (self.resource == AclResource::Service && self.intentions == AclRuleAccess::Deny)
    }

    /// Returns `true` if the rule is consulted for requests about `resource`.
    pub(super) fn is_about(&self, resource: AclResource) -> bool {
        match resource {
            AclResource::KeyPrefix => self.resource == AclResource::Key,
            AclResource::Intention => self.resource == AclResource::Service,
            _ => self.resource == resource,
        }
    }

    /// Returns `true` if the rule applies in `namespace`. For `*`, returns `true` if it applies in all namespaces.
    pub(super) fn covers(&self, namespace: &str) -> bool {
        match &self.block {
            None => is_default(namespace),
            Some(block) if is_default(namespace) => block.covers(DEFAULT_NAMESPACE),
            Some(block) => block.covers(namespace),
        }
    }

    /// Returns the rule's effect on requests about `resource`.
    pub(super) fn effect(&self, resource: AclResource) -> LabelRule<'_> {
        let is_intention = resource == AclResource::Intention;
        LabelRule {
            label: self.label.as_bytes(),
            prefix: false,
            is_glob: true,
            access: if is_intention {
                self.intentions
            } else {
                self.access
            },
            block: self.block.as_ref(),
        }
    }
}

/// The glob rules of one or more policies.
pub(super) struct GlobTable {
    pub(super) rules: Vec<GlobRule>,
    /// SHA-256 of the rules.
    pub(super) digest: [u8; 32],
}

impl GlobTable {
    /// Compiles the glob rules among `rules`. Returns `None` if there are none.
    pub(super) fn new<'a>(rules: impl Iterator<Item = &'a v1::AclRule>) -> Option<Self> {
        let mut hasher = Sha256::new();
        let mut compiled = Vec::new();
        for rule in rules {
            if let Some(glob) = GlobRule::of(rule) {
                hasher.update(rule.encode_length_delimited_to_vec());
                compiled.push(glob);
            }
        }
        (!compiled.is_empty()).then(|| Self {
            rules: compiled,
            digest: hasher.finalize().into(),
        })
    }
}
