//! Resolves ambiguities in a config entry's source by using the entry's schema.
//!
//! Field names ignore case and underscores, whereas the keys of maps such as `Meta` are matched exactly. Likewise,
//! YAML's `yes` is a boolean or a string depending on the field.

use std::collections::HashMap;

use weft_catalog::config_entry::form::{FieldSchema, FieldShape, same_name};
use weft_proto::json::decode::folded_name;

use crate::hcl::DuplicateKey;
use crate::hcl::tree::{EntrySyntax, HclEntry, HclNode, HclObject, HclValue};

/// Boolean settings in the free-form `Config` of proxies and gateways.
const BOOLEAN_PROXY_SETTINGS: [&str; 3] = [
    "builtin_proxy",
    "envoy_gateway_bind_tagged_addresses",
    "envoy_gateway_no_default_bind",
];

/// The result of [`resolve_fields`].
pub struct ResolvedFields {
    /// The resolved block. YAML booleans are converted, and keys inherited through a YAML merge are removed if the
    /// block overrides them.
    pub node: HclNode,
    /// Fields that are set twice in different spellings, and repeated blocks that are not a list.
    pub duplicates: Vec<DuplicateKey>,
}

/// Resolves a block using the field definitions in `schema`. Unknown fields are preserved, so that the entry's parser
/// can report them.
#[must_use]
pub fn resolve_fields(node: &HclNode, schema: &[FieldSchema]) -> ResolvedFields {
    let mut resolver = FieldResolver::default();
    let node = resolver.structure(node, schema);
    ResolvedFields {
        node,
        duplicates: resolver.duplicates,
    }
}

#[derive(Default)]
struct FieldResolver {
    parents: Vec<String>,
    duplicates: Vec<DuplicateKey>,
}

impl FieldResolver {
    /// Resolves a block, or each block of a list.
    fn structure(&mut self, node: &HclNode, schema: &[FieldSchema]) -> HclNode {
        let value = match &node.value {
            HclValue::List(items) => {
                let items = items.iter().map(|item| self.structure(item, schema));
                HclValue::List(items.collect())
            }
            HclValue::Object(object) => HclValue::Object(self.fields(object, schema)),
            other => other.clone(),
        };
        node.with_value(value)
    }

    fn fields(&mut self, object: &HclObject, schema: &[FieldSchema]) -> HclObject {
        let mut seen: HashMap<String, &HclEntry> = HashMap::new();
        let mut resolved = HclObject::default();
        for entry in object.entries() {
            match seen.insert(folded_name(&entry.key), entry) {
                Some(_) if entry.form == EntrySyntax::Inherited => continue,
                Some(first) => self.report(first.clone(), entry),
                None => {}
            }
            let field = schema.iter().find(|field| same_name(&entry.key, field.key));
            let node = match field {
                Some(field) => self.field(entry, field),
                None => entry.node.clone(),
            };
            resolved.push(entry.with_node(node));
        }
        resolved
    }

    fn field(&mut self, entry: &HclEntry, field: &FieldSchema) -> HclNode {
        if let [first, second, ..] = entry.node.items()
            && entry.form == EntrySyntax::Block
            && field.shape != FieldShape::List
        {
            let at = |block: &HclNode| HclEntry {
                span: block.span.clone(),
                ..entry.with_node(block.clone())
            };
            self.report(at(first), &at(second));
        }
        self.parents.push(entry.key.clone());
        let node = if field.shape == FieldShape::Boolean {
            entry.node.with_yaml_boolean()
        } else if field.key == "Config" {
            self.structure(&entry.node, &[]).map_members(proxy_setting)
        } else if field.members.is_empty() {
            entry.node.clone()
        } else if field.is_map {
            let resolve = |member: &HclEntry| self.structure(&member.node, field.members);
            entry.node.map_members(resolve)
        } else {
            self.structure(&entry.node, field.members)
        };
        self.parents.pop();
        node
    }

    fn report(&mut self, replaced: HclEntry, repetition: &HclEntry) {
        self.duplicates.push(DuplicateKey {
            parents: self.parents.clone(),
            replaced,
            span: repetition.span.clone(),
        });
    }
}

fn proxy_setting(setting: &HclEntry) -> HclNode {
    let is_boolean = |name: &&str| same_name(&setting.key, name);
    if BOOLEAN_PROXY_SETTINGS.iter().any(is_boolean) {
        setting.node.with_yaml_boolean()
    } else {
        setting.node.clone()
    }
}
