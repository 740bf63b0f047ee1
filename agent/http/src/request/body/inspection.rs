//! Compares a request body with its schema.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde_json::Value;
use weft_base::json_keys::duplicate_keys;
use weft_base::{excerpt, likely_edits, nearest_name};
use weft_catalog::config_entry::form::FieldSchema;
use weft_proto::json::decode::{folded_name, same_name};

use super::schema::{BodyMembers, BodySchema, FieldUse, NestedSchema, ValueType};
use super::schemas::mesh::PROXY_SETTINGS;
use super::warning::{BodyWarnings, FieldProblem};
use crate::request::narrowing_fields::is_set;

/// Finds the fields of a body that have no effect. `body` is the parsed form of `text`.
pub(crate) fn inspect(text: &[u8], body: &Value, schema: &BodySchema) -> BodyWarnings {
    let mut inspection = BodyInspection::default();
    for duplicate in duplicate_keys(text) {
        let describe = || (duplicate.path, FieldProblem::Repeated);
        inspection.warnings.add(describe);
    }
    inspection.objects(body, schema, &[]);
    inspection.warnings
}

/// State for traversing one request body. The recursion depth is bounded by the JSON parser's nesting limit.
#[derive(Default)]
struct BodyInspection<'b> {
    path: Vec<PathStep<'b>>,
    warnings: BodyWarnings,
}

enum PathStep<'b> {
    Key(&'b str),
    Index(usize),
}

/// Schema for objects in which all fields are declared by the catalog.
const DECLARED: BodySchema = BodySchema::EMPTY;
/// Like [`DECLARED`], for objects in which the catalog rejects undeclared fields.
const DECLARED_STRICTLY: BodySchema = BodySchema {
    is_strict: true,
    ..BodySchema::EMPTY
};

impl<'b> BodyInspection<'b> {
    /// Inspects an object or a list of objects. `declared` lists the fields that are allowed in addition to the fields
    /// in `schema`.
    fn objects(&mut self, value: &'b Value, schema: &BodySchema, declared: &'static [FieldSchema]) {
        self.each_object(value, &mut |inspection, members| {
            inspection.object(members, schema, declared);
        });
    }

    /// Like [`Self::objects`], but inspects the values of a map.
    fn map(&mut self, value: &'b Value, schema: &BodySchema, declared: &'static [FieldSchema]) {
        self.each_object(value, &mut |inspection, members| {
            for (key, value) in members {
                inspection.path.push(PathStep::Key(key));
                inspection.objects(value, schema, declared);
                inspection.path.pop();
            }
        });
    }

    /// Calls `visit` for an object, or for each object in a list. Skips values of other types, because the handler
    /// rejects them.
    fn each_object(
        &mut self,
        value: &'b Value,
        visit: &mut impl FnMut(&mut Self, &'b BodyMembers),
    ) {
        match value {
            Value::Object(members) => visit(self, members),
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    self.path.push(PathStep::Index(index));
                    self.each_object(item, visit);
                    self.path.pop();
                }
            }
            _ => {}
        }
    }

    fn object(
        &mut self,
        members: &'b BodyMembers,
        schema: &BodySchema,
        declared: &'static [FieldSchema],
    ) {
        let declared = match declared {
            [] => (schema.declared)(members),
            given => given,
        };
        // Two keys can refer to the same field only if at least one key differs from the field's canonical spelling.
        let mut has_other_spelling = false;
        for (key, value) in members {
            let field = find_field(schema, declared, |name| name == key).or_else(|| {
                has_other_spelling = true;
                find_field(schema, declared, |name| same_name(key, name))
            });
            match field {
                _ if value.is_null() => {}
                Some(field) => self.field(key, value, field, members, schema),
                None if schema.is_strict => {}
                None => self.warn(key, || FieldProblem::Unknown {
                    nearest: nearest_field(key, schema, declared),
                }),
            }
        }
        if has_other_spelling {
            self.report_spellings(members);
        }
        self.report_alternatives(members, schema);
    }

    /// Inspects the value of a known field of the object `parent`, which has the schema `parent_schema`.
    fn field(
        &mut self,
        key: &'b str,
        value: &'b Value,
        field: FieldUse,
        parent: &BodyMembers,
        parent_schema: &BodySchema,
    ) {
        match field {
            FieldUse::Tolerated(wanted) if !wanted.accepts(value) => {
                self.warn(key, || FieldProblem::WrongType(wanted));
            }
            FieldUse::Unsupported(why) if is_set(key, value) => {
                self.warn(key, || FieldProblem::Unsupported(why));
            }
            FieldUse::Nested(NestedSchema::Unchecked(_)) if !value.is_object() => {
                self.warn(key, || FieldProblem::WrongType(ValueType::Object));
            }
            FieldUse::Nested(nested) => {
                self.path.push(PathStep::Key(key));
                match nested {
                    NestedSchema::Object(schema) | NestedSchema::Unchecked(schema) => {
                        self.objects(value, schema, &[]);
                    }
                    NestedSchema::Map(schema) => self.map(value, schema, &[]),
                    NestedSchema::Chosen(choose) => self.objects(value, choose(parent), &[]),
                    NestedSchema::Strict(fields) => {
                        self.objects(value, &DECLARED_STRICTLY, fields());
                    }
                }
                self.path.pop();
            }
            FieldUse::Declared(field) if field.key == "Config" && field.members.is_empty() => {
                self.path.push(PathStep::Key(key));
                self.objects(value, &PROXY_SETTINGS, &[]);
                self.path.pop();
            }
            FieldUse::Declared(field) if !field.members.is_empty() => {
                let schema = if parent_schema.is_strict {
                    &DECLARED_STRICTLY
                } else {
                    &DECLARED
                };
                self.path.push(PathStep::Key(key));
                if field.is_map {
                    self.map(value, schema, field.members);
                } else {
                    self.objects(value, schema, field.members);
                }
                self.path.pop();
            }
            _ => {}
        }
    }

    /// Reports keys that differ only in letter case or underscores.
    fn report_spellings(&mut self, members: &'b BodyMembers) {
        let mut first_keys = BTreeMap::new();
        for key in members.keys() {
            let first = *first_keys.entry(folded_name(key)).or_insert(key);
            if first != key {
                self.warn(key, || FieldProblem::SpelledTwice(first.clone()));
            }
        }
    }

    /// Reports fields that are overridden by an alternative field with a different value.
    fn report_alternatives(&mut self, members: &'b BodyMembers, schema: &BodySchema) {
        for names in schema.alternatives {
            let mut present = names.iter().filter_map(|name| {
                let mut given = members.iter().filter(|(_, value)| !value.is_null());
                let (key, value) = given.find(|(key, _)| same_name(key, name))?;
                Some((*name, key, value))
            });
            let Some((used_name, _, used_value)) = present.next() else {
                continue;
            };
            for (_, key, value) in present {
                if value != used_value && is_set(key, value) {
                    self.warn(key, || FieldProblem::Overridden(used_name));
                }
            }
        }
        for included in schema.includes {
            self.report_alternatives(members, included);
        }
    }

    /// Adds a warning about a key of the current object.
    fn warn(&mut self, key: &str, problem: impl FnOnce() -> FieldProblem) {
        let steps = &self.path;
        self.warnings.add(|| (path_text(steps, key), problem()));
    }
}

fn find_field(
    schema: &BodySchema,
    declared: &'static [FieldSchema],
    mut accepts: impl FnMut(&'static str) -> bool,
) -> Option<FieldUse> {
    schema.find(&mut accepts).or_else(|| {
        let field = declared.iter().find(|field| accepts(field.key));
        field.map(FieldUse::Declared)
    })
}

/// Returns the known field name that is most similar to a misspelled key.
fn nearest_field(
    key: &str,
    schema: &BodySchema,
    declared: &'static [FieldSchema],
) -> Option<&'static str> {
    let mut known = Vec::new();
    find_field(schema, declared, |name| {
        known.push((folded_name(name), name));
        false
    });
    let written = folded_name(&excerpt(key));
    nearest_name(&written, known, likely_edits(&written))
}

fn path_text(steps: &[PathStep<'_>], key: &str) -> String {
    let mut path = String::new();
    for step in steps.iter().chain([&PathStep::Key(key)]) {
        let separator = if path.is_empty() { "" } else { "." };
        match step {
            PathStep::Key(key) => write!(path, "{separator}{}", excerpt(key)),
            PathStep::Index(index) => write!(path, "[{index}]"),
        }
        .expect("writing to a String cannot fail");
    }
    path
}
