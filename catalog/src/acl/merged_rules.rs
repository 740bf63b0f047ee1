//! The exact and prefix rules from all of a token's policies and identities, merged and indexed for fast lookups.
//!
//! An exact label takes precedence over prefixes, and a longer prefix over a shorter prefix. For the same label, the
//! strongest access level wins. Namespace blocks are tried in the same order until a block has a rule for the name.
//!
//! Lookups must not allocate, because health queries perform a lookup for each row.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use sha2::{Digest as _, Sha256};
use weft_proto::service_name::{DEFAULT_NAMESPACE, ServiceName, WILDCARD, is_default};
use weft_proto::v1::{self, AclRuleAccess};

use super::{AclAccess, AclResource, glob_resource};
use crate::keys;

/// Number of [`AclResource`] variants.
const RESOURCES: usize = AclResource::Identity as usize + 1;
/// Wildcard that matches all services in intentions.
pub(super) const ALL_SERVICES: &[u8] = b"*";

/// The compiled rules of a token. Each large policy is a separate layer, shared by all tokens that use the policy.
pub(super) struct MergedRules {
    pub(super) layers: Vec<Arc<RuleTables>>,
    /// The namespace blocks of all layers, highest precedence first.
    blocks: Vec<NamespaceBlock>,
    /// True if the default policy is `allow`.
    pub(super) allows_by_default: bool,
}

/// The header of a `namespace` or `namespace_prefix` block. Blocks with higher precedence sort last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NamespaceBlock {
    pub(super) is_exact: bool,
    /// The namespace name or prefix, in lowercase.
    pub(super) label: Box<str>,
}

impl NamespaceBlock {
    /// Returns the namespace block that contains `rule`, or `None` if the rule applies only to the `default` namespace.
    pub(super) fn of(rule: &v1::AclRule) -> Option<Self> {
        let is_namespaced = matches!(
            rule.resource(),
            v1::AclRuleResource::NamespacedService | v1::AclRuleResource::NamespacedServiceGlob
        );
        is_namespaced.then(|| Self {
            is_exact: !rule.namespace_prefix,
            label: keys::fold(&rule.namespace).into(),
        })
    }

    /// Returns a namespace that this block covers, and that no block with higher precedence covers.
    pub(super) fn example(&self) -> String {
        // No namespace label contains a tilde.
        let end = if self.is_exact { "" } else { "~" };
        format!("{}{end}", self.label)
    }

    pub(super) fn covers(&self, namespace: &str) -> bool {
        let start = if self.is_exact {
            Some(namespace)
        } else {
            namespace.get(..self.label.len())
        };
        start.is_some_and(|start| start.eq_ignore_ascii_case(&self.label))
    }
}

/// A set of merged rules, with one table per resource kind.
pub(super) struct RuleTables {
    tables: [LabelRules; RESOURCES],
    /// The service rules of each namespace block.
    namespaced: BTreeMap<NamespaceBlock, LabelRules>,
    /// SHA-256 of the tables.
    pub(super) digest: [u8; 32],
}

/// The rules for one resource kind, indexed by label.
#[derive(Default)]
struct LabelRules {
    /// Exact-match rules, sorted by label.
    exact: Vec<StoredRule>,
    /// Prefix rules, sorted by label.
    prefixes: Vec<StoredRule>,
    /// The distinct lengths of `prefixes` in bytes, longest first.
    prefix_lengths: Vec<usize>,
}

struct StoredRule {
    label: Box<[u8]>,
    prefix: bool,
    access: AclRuleAccess,
    intentions: AclRuleAccess,
}

/// The effective access level for one label, merged across all of a token's policies and identities.
#[derive(Clone, Copy)]
pub(super) struct LabelRule<'a> {
    pub(super) label: &'a [u8],
    /// True if the label is a prefix rather than an exact name.
    pub(super) prefix: bool,
    /// True if the label is a pattern. Glob rules are never merged.
    pub(super) is_glob: bool,
    pub(super) access: AclRuleAccess,
    pub(super) block: Option<&'a NamespaceBlock>,
}

/// A view of a token's rules for one resource kind, across all layers.
#[derive(Clone, Copy)]
pub(super) struct ResourceRules<'a> {
    layers: &'a [Arc<RuleTables>],
    table: usize,
    /// The namespace block to search, or `None` to search the top-level rules.
    block: Option<&'a NamespaceBlock>,
    is_about_intentions: bool,
}

impl RuleTables {
    pub(super) fn new<'a>(rules: impl Iterator<Item = &'a v1::AclRule>) -> Self {
        // The map is sorted by resource, label kind and label, so the rules are later pushed to each table in sorted
        // order.
        let mut merged: BTreeMap<_, (AclRuleAccess, AclRuleAccess)> = BTreeMap::new();
        for rule in rules {
            let Some(subject) = subject(rule) else {
                continue;
            };
            // The access variants are declared from weakest to strongest, so `max` selects the strongest.
            let (access, intentions) = merged
                .entry((NamespaceBlock::of(rule), subject))
                .or_default();
            *access = granted_access(rule).max(*access);
            *intentions = rule.intentions().max(*intentions);
        }
        let mut tables: [LabelRules; RESOURCES] = std::array::from_fn(|_| LabelRules::default());
        let mut hasher = Sha256::new();
        let mut namespaced: BTreeMap<_, LabelRules> = BTreeMap::new();
        for ((block, (resource, prefix, label)), (access, intentions)) in merged {
            if let Some(block) = &block {
                hasher.update([u8::MAX, u8::from(block.is_exact)]);
                hasher.update((block.label.len() as u64).to_le_bytes());
                hasher.update(block.label.as_bytes());
            }
            hasher.update([
                resource as u8,
                u8::from(prefix),
                access as u8,
                intentions as u8,
            ]);
            hasher.update((label.len() as u64).to_le_bytes());
            hasher.update(label.as_bytes());
            let label = label.as_bytes().into();
            let table = match block {
                Some(block) => namespaced.entry(block).or_default(),
                None => &mut tables[resource as usize],
            };
            table.push(StoredRule {
                label,
                prefix,
                access,
                intentions,
            });
        }
        Self {
            tables,
            namespaced,
            digest: hasher.finalize().into(),
        }
    }
}

impl MergedRules {
    pub(super) fn new(layers: Vec<Arc<RuleTables>>, allows_by_default: bool) -> Self {
        let blocks = layers.iter().flat_map(|layer| layer.namespaced.keys());
        let mut blocks: Vec<_> = blocks.cloned().collect();
        blocks.sort_by(|one, other| other.cmp(one));
        blocks.dedup();
        Self {
            layers,
            blocks,
            allows_by_default,
        }
    }

    /// Returns the rule that decides `access` to one unqualified, case-folded name, or `None` if there is no such rule.
    pub(super) fn for_name(
        &self,
        namespace: &str,
        resource: AclResource,
        name: &[u8],
        access: AclAccess,
    ) -> Option<LabelRule<'_>> {
        self.first_in(namespace, resource, access, |rules| rules.find(name))
    }

    /// Returns all rules for a resource kind that apply in `namespace`. Pass `*` to include all namespaces.
    pub(super) fn rules_in(
        &self,
        namespace: &str,
        resource: AclResource,
    ) -> impl Iterator<Item = LabelRule<'_>> {
        let in_default = is_default(namespace) || !resource.has_namespaces();
        let namespace = if in_default {
            DEFAULT_NAMESPACE
        } else {
            namespace
        };
        let sets = self.in_blocks(resource).chain([self.about(resource)]);
        sets.filter(move |rules| {
            namespace == WILDCARD
                || rules
                    .block
                    .map_or(in_default, |block| block.covers(namespace))
        })
        .flat_map(|rules| rules.below(b""))
    }

    /// Returns the rule that decides whether `access` is granted to at least one name in `namespace`. Pass `*` to
    /// search all namespaces.
    pub(super) fn any_in(
        &self,
        namespace: &str,
        resource: AclResource,
        access: AclAccess,
    ) -> Option<LabelRule<'_>> {
        if namespace != WILDCARD {
            return self.first_in(namespace, resource, access, |rules| rules.any(access));
        }
        let mut anywhere = self
            .in_blocks(resource)
            .filter_map(|rules| rules.any(access));
        let grants = anywhere.find(|rule| rule.grants(access));
        grants.or_else(|| self.any_in(DEFAULT_NAMESPACE, resource, access))
    }

    /// Returns the rule that decides whether `access` is granted to every name in `namespace`. Pass `*` to check all
    /// namespaces.
    pub(super) fn all_in(
        &self,
        namespace: &str,
        resource: AclResource,
        access: AclAccess,
    ) -> Option<LabelRule<'_>> {
        let everywhere = self.in_blocks(resource).chain([self.about(resource)]);
        let mut refusals = everywhere
            .take_while(|_| namespace == WILDCARD)
            .filter_map(|rules| rules.all(access));
        // If `namespace` is `*`, only a `namespace_prefix ""` block matches it.
        refusals
            .find(|rule| !rule.grants(access))
            .or_else(|| self.first_in(namespace, resource, access, |rules| rules.all(access)))
    }

    /// Calls `find` on each rule set that applies in `namespace`, in order of precedence, and returns the first match.
    fn first_in<'a>(
        &'a self,
        namespace: &str,
        resource: AclResource,
        access: AclAccess,
        find: impl Fn(ResourceRules<'a>) -> Option<LabelRule<'a>>,
    ) -> Option<LabelRule<'a>> {
        let outside = self.about(resource);
        let in_blocks = |namespace: &str| {
            let blocks = self.in_blocks(resource);
            blocks
                .filter(|rules| rules.block.is_some_and(|block| block.covers(namespace)))
                .find_map(&find)
        };
        if !resource.has_namespaces() || is_default(namespace) {
            return find(outside).or_else(|| in_blocks(DEFAULT_NAMESPACE));
        }
        // Fall back to a top-level rule that denies this access to all services. Otherwise the default policy would
        // give such a token access to the services of any new namespace.
        in_blocks(namespace).or_else(|| {
            let for_all = outside.get(b"", true);
            for_all.filter(|rule| self.allows_by_default && !rule.grants(access))
        })
    }

    /// Returns the rules for a resource kind in each namespace block.
    fn in_blocks(&self, resource: AclResource) -> impl Iterator<Item = ResourceRules<'_>> {
        let blocks = self.blocks.iter();
        blocks
            .take_while(move |_| resource.has_namespaces())
            .map(move |block| ResourceRules {
                block: Some(block),
                ..self.about(resource)
            })
    }

    /// Returns the top-level rules for a resource kind, excluding the rules in namespace blocks.
    pub(super) fn about(&self, resource: AclResource) -> ResourceRules<'_> {
        let has_rule = || {
            self.layers
                .iter()
                .any(|layer| !layer.tables[resource as usize].prefixes.is_empty())
        };
        let table = match resource {
            AclResource::KeyPrefix => AclResource::Key,
            AclResource::Intention => AclResource::Service,
            AclResource::Mesh | AclResource::Peering if !has_rule() => AclResource::Operator,
            _ => resource,
        };
        ResourceRules {
            layers: &self.layers,
            block: None,
            table: table as usize,
            is_about_intentions: resource == AclResource::Intention,
        }
    }
}

impl LabelRules {
    /// Adds a rule. Exact rules and prefix rules must each be added in ascending label order.
    fn push(&mut self, rule: StoredRule) {
        if !rule.prefix {
            self.exact.push(rule);
            return;
        }
        let length = rule.label.len();
        self.prefixes.push(rule);
        if let Err(at) = self
            .prefix_lengths
            .binary_search_by(|known| length.cmp(known))
        {
            self.prefix_lengths.insert(at, length);
        }
    }

    fn get(&self, label: &[u8], prefix: bool) -> Option<&StoredRule> {
        let rules = if prefix { &self.prefixes } else { &self.exact };
        rules.get(
            rules
                .binary_search_by(|rule| rule.label[..].cmp(label))
                .ok()?,
        )
    }

    fn longest_prefix(&self, name: &[u8]) -> Option<&StoredRule> {
        let mut prefixes = self
            .prefix_lengths
            .iter()
            .filter_map(|length| name.get(..*length));
        prefixes.find_map(|prefix| self.get(prefix, true))
    }
}

impl<'a> ResourceRules<'a> {
    fn tables(self) -> impl Iterator<Item = &'a LabelRules> {
        self.layers
            .iter()
            .filter_map(move |layer| match self.block {
                None => Some(&layer.tables[self.table]),
                Some(block) => layer.namespaced.get(block),
            })
    }

    /// Returns the rule for this label, merged across all layers.
    fn get(self, label: &[u8], prefix: bool) -> Option<LabelRule<'a>> {
        let mut rules = self.tables().filter_map(|table| table.get(label, prefix));
        let first = rules.next()?;
        let (access, intentions) = rules.fold((first.access, first.intentions), |most, rule| {
            (most.0.max(rule.access), most.1.max(rule.intentions))
        });
        let access = if self.is_about_intentions {
            intention_access(access, intentions)
        } else {
            access
        };
        Some(LabelRule {
            label: &first.label,
            prefix,
            is_glob: false,
            access,
            block: self.block,
        })
    }

    /// Returns the exact-match rule for `name`, falling back to the rule with the longest matching prefix.
    fn find(self, name: &[u8]) -> Option<LabelRule<'a>> {
        self.get(name, false).or_else(|| self.longest_prefix(name))
    }

    pub(super) fn longest_prefix(self, name: &[u8]) -> Option<LabelRule<'a>> {
        let found = self.tables().filter_map(|table| table.longest_prefix(name));
        self.get(&found.max_by_key(|rule| rule.label.len())?.label, true)
    }

    /// Returns the rule that decides `access` to all names under `prefix`, as for a recursive delete. This requires
    /// access to the prefix, and no rule under the prefix may refuse that access.
    pub(super) fn find_for_tree(self, prefix: &[u8], access: AclAccess) -> Option<LabelRule<'a>> {
        let covering = self.longest_prefix(prefix);
        if covering.is_some_and(|rule| !rule.grants(access)) {
            return covering;
        }
        self.below(prefix)
            .find(|rule| !rule.grants(access))
            .or(covering)
    }

    /// Returns the rule that decides whether `access` is granted to at least one name.
    fn any(self, access: AclAccess) -> Option<LabelRule<'a>> {
        let grants = self.below(b"").find(|rule| rule.grants(access));
        grants.or_else(|| self.get(b"", true))
    }

    /// Returns the rule that decides whether `access` is granted to every name.
    fn all(self, access: AclAccess) -> Option<LabelRule<'a>> {
        let refuses = self.below(b"").find(|rule| !rule.grants(access));
        refuses.or_else(|| self.get(b"", true))
    }

    /// Returns the rules with a label that starts with `prefix`.
    pub(super) fn below(self, prefix: &[u8]) -> impl Iterator<Item = LabelRule<'a>> {
        let stored = self
            .tables()
            .flat_map(|table| table.exact.iter().chain(&table.prefixes));
        stored
            .filter(move |rule| rule.label.starts_with(prefix))
            .filter_map(move |rule| self.get(&rule.label, rule.prefix))
    }
}

impl LabelRule<'_> {
    /// Returns `true` if the rule denies all access, rather than granting a lower level.
    pub(super) const fn denies(self) -> bool {
        !self.grants(AclAccess::Read)
    }

    /// Returns `true` if the rule grants `access`.
    pub(super) const fn grants(self, access: AclAccess) -> bool {
        match self.access {
            AclRuleAccess::Write => true,
            AclRuleAccess::List => !matches!(access, AclAccess::Write),
            AclRuleAccess::Read => matches!(access, AclAccess::Read),
            AclRuleAccess::Deny | AclRuleAccess::Unspecified => false,
        }
    }
}

/// Splits a requested name into its namespace and its unqualified name.
pub(super) fn split_name(resource: AclResource, name: &[u8]) -> (&str, &[u8]) {
    let qualified = Some(name).filter(|name| resource.has_namespaces() && name.contains(&b'/'));
    match qualified.and_then(|name| str::from_utf8(name).ok()) {
        Some(text) => {
            let name = ServiceName::parse(text);
            (name.namespace(), name.name().as_bytes())
        }
        None => (DEFAULT_NAMESPACE, name),
    }
}

/// Returns the target of a rule as `(resource, is_prefix, label)`, or `None` for a glob rule, a substitute for a glob
/// rule, or an unknown kind. The label is lowercased for case-insensitive resources. A rule without a label matches
/// every name.
pub(super) fn subject(rule: &v1::AclRule) -> Option<(AclResource, bool, Cow<'_, str>)> {
    if rule.only_for_older_agents || glob_resource(rule).is_some() {
        return None;
    }
    let resource = AclResource::of_rule(rule.resource())?;
    Some(if !resource.has_label() {
        (resource, true, Cow::Borrowed(""))
    } else if resource.ignores_case() {
        (resource, rule.prefix, keys::fold(&rule.label))
    } else {
        (resource, rule.prefix, Cow::Borrowed(&*rule.label))
    })
}

/// Returns the access level that a rule grants. A level that is unknown to this version is treated as `Deny`.
pub(super) fn granted_access(rule: &v1::AclRule) -> AclRuleAccess {
    match rule.access() {
        AclRuleAccess::Unspecified => AclRuleAccess::Deny,
        access => access,
    }
}

/// Returns the access level for a service's intentions. If `intentions` is unspecified, the level is derived from the
/// access to the service.
pub(super) const fn intention_access(
    service: AclRuleAccess,
    intentions: AclRuleAccess,
) -> AclRuleAccess {
    match (intentions, service) {
        (AclRuleAccess::Unspecified, AclRuleAccess::Read | AclRuleAccess::Write) => {
            AclRuleAccess::Read
        }
        (AclRuleAccess::Unspecified, _) => AclRuleAccess::Deny,
        (given, _) => given,
    }
}
