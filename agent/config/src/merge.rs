//! Validates parsed configuration sources against the schema and merges them in order into one tree.
//!
//! Implements Consul's merge rules (scalars are replaced, lists are appended, maps are merged) and its implicit type
//! conversions. Only keys and types are checked here. Values are validated later.
//!
//! See the section on merge order in Consul's "Agent configuration" docs.

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_catalog::config_entry::{self, Kind};

use super::duplicates::{DuplicateReport, definition_duplicates};
use super::entry_fields::resolve_fields;
use super::hcl::tree::{
    EntrySyntax, HclEntry, HclNode, HclObject, HclValue, SourceSpan, SourceText,
};
use super::hcl::{DuplicateKey, HclDocument};
use super::problem::{AgentConfigProblem, ProblemCode};
use super::schema::{self, KeyEffect, SchemaKey, ValueKind};

/// The result of merging configuration sources under canonical key names, and the problems found while merging.
#[derive(Debug, Default)]
pub(super) struct MergedConfig {
    /// The merged tree, with the source position of each value. Keys without effect are omitted.
    pub(super) root: HclObject,
    /// Errors and warnings, in the order in which they were found.
    pub(super) problems: Vec<AgentConfigProblem>,
    warned: BTreeSet<String>,
    /// Duplicates in the current source that the parser cannot detect, such as two spellings of the same key.
    duplicates: Vec<DuplicateKey>,
    /// Offsets of the deprecated keys in the current source. A source may set a key under both its deprecated and its
    /// current name.
    renamed: BTreeSet<usize>,
}

/// The part of the schema that applies to the object being merged.
#[derive(Clone, Copy)]
struct SchemaPosition<'a> {
    table: &'static [SchemaKey],
    path: &'a str,
    folded: bool,
    /// True inside an ignored block. Keys are still validated, but values are dropped and warnings are not repeated.
    discard: bool,
}

impl MergedConfig {
    /// Merges a parsed document and reports its duplicate keys. Later documents take precedence.
    pub(super) fn merge_document(&mut self, document: HclDocument) {
        self.renamed.clear();
        self.merge(&document.root);
        let mut duplicates = document.duplicates;
        duplicates.retain(|duplicate| !is_comment(&duplicate.replaced.key));
        duplicates.append(&mut self.duplicates);
        duplicates.sort_by_key(|duplicate| duplicate.span.start);
        let mut report = DuplicateReport::default();
        for duplicate in &duplicates {
            let mut replaced = Self::default();
            replaced.merge(&duplicate.replaced_document());
            report.add(duplicate, &replaced.root, &self.root);
        }
        self.problems.extend(report.into_problems());
    }

    fn merge(&mut self, node: &HclNode) {
        if let HclValue::Object(object) = &node.value {
            let mut root = std::mem::take(&mut self.root);
            self.entries(
                &mut root,
                object,
                SchemaPosition {
                    table: schema::TOP,
                    path: "",
                    folded: false,
                    discard: false,
                },
            );
            self.root = root;
        }
    }

    /// Merges a single value at a dotted path. Used for command-line flags and environment variables.
    pub(super) fn set(&mut self, path: &str, value: HclNode) {
        self.merge(&nest(path, value));
    }

    /// Returns the source position of the key at a dotted path, falling back to the nearest enclosing section that is
    /// set.
    #[must_use]
    pub(super) fn span(&self, path: &str) -> Option<&SourceSpan> {
        let mut object = &self.root;
        let mut found = None;
        for part in path.split('.') {
            let Some(entry) = object.get(part) else { break };
            found = Some(&entry.span);
            let HclValue::Object(inner) = &entry.node.value else {
                break;
            };
            object = inner;
        }
        found
    }

    /// Returns the source position of the `nth` item of the list at a dotted path.
    #[must_use]
    pub(super) fn item_span(&self, path: &str, nth: usize) -> Option<&SourceSpan> {
        match &entry_at(&self.root, path)?.node.value {
            HclValue::List(items) => items.get(nth).map(|item| &item.span),
            _ => None,
        }
    }

    /// Returns `true` if any source sets the deprecated key `path`.
    #[must_use]
    pub(super) fn has_old_key(&self, path: &str) -> bool {
        self.warned.contains(path)
    }

    fn entries(&mut self, into: &mut HclObject, from: &HclObject, position: SchemaPosition<'_>) {
        for entry in from.entries() {
            match schema::find(position.table, &entry.key, position.folded) {
                Some(key) if !matches!(entry.node.value, HclValue::Null) => {
                    self.entry(into, entry, key, position)
                }
                Some(_) => {}
                None if is_comment(&entry.key) => {}
                None => self.unknown(entry, position),
            }
        }
    }

    fn unknown(&mut self, entry: &HclEntry, position: SchemaPosition<'_>) {
        let path = join(position.path, &entry.key);
        let problem =
            AgentConfigProblem::new(ProblemCode::UnknownKey, format!("unknown key \"{path}\""))
                .at(&entry.span);
        let is_top = position.path.is_empty();
        // The file probably contains a `PUT /v1/agent/service/register` request body instead of an agent configuration.
        if is_top && schema::find(&schema::SERVICE, &entry.key, true).is_some() {
            let hint =
                "this key belongs to a service: write {\"service\": {…}} around the definition";
            self.problems.push(problem.hint(hint.to_owned()));
            return;
        }
        let hint = match schema::most_similar(position.table, &entry.key) {
            Some(near) => format!("did you mean \"{near}\"?"),
            None if is_top => "no such key".to_owned(),
            None => format!("\"{}\" has no such key", position.path),
        };
        self.problems.push(problem.hint(hint));
    }

    fn entry(
        &mut self,
        into: &mut HclObject,
        entry: &HclEntry,
        key: &'static SchemaKey,
        position: SchemaPosition<'_>,
    ) {
        let path = join(position.path, key.name);
        let inert = matches!(key.effect, KeyEffect::Inert | KeyEffect::Silent);
        match key.effect {
            KeyEffect::Inert if !position.discard => {
                self.warn_once(&path, entry, ProblemCode::NoEffect)
            }
            KeyEffect::Silent if key.name == "partition" && !is_default_partition(&entry.node) => {
                self.warn_once(&path, entry, ProblemCode::NoEffect)
            }
            KeyEffect::Renamed(_) if !position.discard => {
                self.warn_once(&path, entry, ProblemCode::Deprecated)
            }
            _ => {}
        }
        if let (KeyEffect::Renamed(new), false) = (key.effect, position.discard) {
            if let Some(node) = self.scalar(&entry.node, key.kind, &path) {
                self.rename(into, entry, node, new, position);
            }
            return;
        }
        let position = SchemaPosition {
            path: &path,
            discard: position.discard || inert,
            ..position
        };
        self.value(into, entry, key, position);
    }

    /// Merges the value of a deprecated key under its current path `new`, which must be in the same section or a
    /// subsection. If a source sets both keys, the current key takes precedence, as in Consul.
    fn rename(
        &mut self,
        into: &mut HclObject,
        entry: &HclEntry,
        node: HclNode,
        new: &str,
        position: SchemaPosition<'_>,
    ) {
        let section = format!("{}.", position.path);
        let new = new.strip_prefix(&section).unwrap_or(new);
        let is_same_source = |other: &HclEntry| Arc::ptr_eq(&other.span.source, &entry.span.source);
        if let Some(first) = entry_at(into, new).filter(|other| is_same_source(other)) {
            let first_name = first.span.source_text().trim_matches('"');
            if first_name.eq_ignore_ascii_case(&entry.key)
                && self.renamed.contains(&first.span.start)
            {
                // If a deprecated key occurs in two spellings, the first takes effect, so report the later value as
                // dropped.
                self.duplicates.push(DuplicateKey {
                    parents: path_parts(position.path),
                    replaced: entry.clone(),
                    span: first.span.clone(),
                });
            }
            return;
        }
        self.renamed.insert(entry.span.start);
        let mut moved = nest(new, node);
        set_spans(&mut moved, &entry.span);
        if let HclValue::Object(object) = &moved.value {
            self.entries(into, object, position);
        }
    }

    fn warn_once(&mut self, path: &str, entry: &HclEntry, code: ProblemCode) {
        if !self.warned.insert(path.to_owned()) {
            return;
        }
        let renamed = schema::lookup(path).and_then(|key| match key.effect {
            KeyEffect::Renamed(new) => Some(new),
            _ => None,
        });
        let problem = match renamed {
            Some(new) => AgentConfigProblem::new(code, format!("key \"{path}\" is an old name"))
                .hint(format!("now \"{new}\"")),
            None => AgentConfigProblem::new(
                code,
                format!("key \"{path}\" has no effect in this version"),
            ),
        };
        self.problems.push(problem.at(&entry.span));
    }

    fn value(
        &mut self,
        into: &mut HclObject,
        entry: &HclEntry,
        key: &'static SchemaKey,
        position: SchemaPosition<'_>,
    ) {
        match key.kind {
            ValueKind::Section(table) | ValueKind::Definition(table) => {
                let folded = position.folded || matches!(key.kind, ValueKind::Definition(_));
                let mut section = take_object(into, key.name);
                if key.name == "check" {
                    self.report_repeated_check(entry, position);
                }
                for object in self.objects(&entry.node, position.path) {
                    self.entries(
                        &mut section,
                        object,
                        SchemaPosition {
                            table,
                            folded,
                            ..position
                        },
                    );
                }
                if folded {
                    self.add_duplicates(definition_duplicates(&section), position);
                }
                self.store(into, entry, key, HclValue::Object(section), position);
            }
            ValueKind::NamedSections(table) => {
                let mut sections = take_object(into, key.name);
                for object in self.objects(&entry.node, position.path) {
                    for named in object.entries() {
                        self.named_section(&mut sections, named, table, position);
                    }
                }
                self.store(into, entry, key, HclValue::Object(sections), position);
            }
            ValueKind::Definitions([]) => {
                let mut list = take_list(into, key.name);
                for item in entry.node.items() {
                    self.report_duplicate_entry_fields(item, position);
                    list.push(item.clone());
                }
                self.store(into, entry, key, HclValue::List(list), position);
            }
            ValueKind::Definitions(table) => {
                let mut list = take_list(into, key.name);
                for (item, object) in self.definitions(&entry.node, position.path, table) {
                    let mut definition = HclObject::default();
                    self.entries(
                        &mut definition,
                        &object,
                        SchemaPosition {
                            table,
                            folded: true,
                            ..position
                        },
                    );
                    self.add_duplicates(definition_duplicates(&definition), position);
                    list.push(HclNode {
                        span: item,
                        value: HclValue::Object(definition),
                    });
                }
                self.store(into, entry, key, HclValue::List(list), position);
            }
            ValueKind::TextList => {
                let mut list = take_list(into, key.name);
                list.extend(self.texts(&entry.node, position.path));
                self.store(into, entry, key, HclValue::List(list), position);
            }
            ValueKind::TextMap => {
                let mut map = take_object(into, key.name);
                for object in self.objects(&entry.node, position.path) {
                    for inner in object
                        .entries()
                        .filter(|inner| !matches!(inner.node.value, HclValue::Null))
                    {
                        if let Some(node) = self.scalar(
                            &inner.node,
                            ValueKind::Text,
                            &join(position.path, &inner.key),
                        ) {
                            let replaced = map.push(HclEntry {
                                form: EntrySyntax::Attribute,
                                ..inner.with_node(node)
                            });
                            self.report_replaced(replaced, inner, position.path);
                        }
                    }
                }
                self.store(into, entry, key, HclValue::Object(map), position);
            }
            kind => {
                if let Some(node) = self.scalar(&entry.node, kind, position.path) {
                    let replaced = self.store(into, entry, key, node.value, position);
                    let section = position.path.strip_suffix(key.name).unwrap_or_default();
                    self.report_replaced(replaced, entry, section);
                }
            }
        }
    }

    /// Records a duplicate if `entry` replaced a value from the same source. `section` is the path of the enclosing
    /// block.
    fn report_replaced(&mut self, replaced: Option<HclEntry>, entry: &HclEntry, section: &str) {
        let is_duplicate = |replaced: &HclEntry| {
            Arc::ptr_eq(&replaced.span.source, &entry.span.source)
                && !self.renamed.contains(&replaced.span.start)
        };
        if let Some(replaced) = replaced.filter(is_duplicate) {
            self.duplicates.push(DuplicateKey {
                parents: path_parts(section),
                replaced,
                span: entry.span.clone(),
            });
        }
    }

    /// Reports repeated `check` blocks in a service, which are merged into a single check. Multiple checks must use the
    /// `checks` key.
    fn report_repeated_check(&mut self, entry: &HclEntry, position: SchemaPosition<'_>) {
        if let [first, second, ..] = entry.node.items() {
            self.duplicates.push(DuplicateKey {
                parents: path_parts(position.path.trim_end_matches("check")),
                replaced: entry.with_node(first.clone()),
                span: second.span.clone(),
            });
        }
    }

    fn report_duplicate_entry_fields(&mut self, entry: &HclNode, position: SchemaPosition<'_>) {
        let kind = entry
            .member("Kind")
            .and_then(|kind| match &kind.node.value {
                HclValue::Text(name) => Kind::parse(name).ok(),
                _ => None,
            });
        let schema = kind.map(config_entry::fields).unwrap_or_default();
        self.add_duplicates(resolve_fields(entry, schema).duplicates, position);
    }

    /// Records duplicates, prefixing their paths with the path of `position`.
    fn add_duplicates(&mut self, duplicates: Vec<DuplicateKey>, position: SchemaPosition<'_>) {
        for mut duplicate in duplicates {
            duplicate.parents.splice(0..0, path_parts(position.path));
            self.duplicates.push(duplicate);
        }
    }

    fn named_section(
        &mut self,
        into: &mut HclObject,
        named: &HclEntry,
        table: &'static [SchemaKey],
        position: SchemaPosition<'_>,
    ) {
        let path = join(position.path, &named.key);
        let mut section = take_object(into, &named.key);
        for object in self.objects(&named.node, &path) {
            let position = SchemaPosition {
                table,
                path: &path,
                ..position
            };
            self.entries(&mut section, object, position);
        }
        into.push(HclEntry {
            key: named.key.clone(),
            span: named.span.clone(),
            form: EntrySyntax::Attribute,
            node: HclNode {
                span: named.node.span.clone(),
                value: HclValue::Object(section),
            },
        });
    }

    /// Stores `value` under the key's canonical name and returns the replaced entry, if any.
    fn store(
        &self,
        into: &mut HclObject,
        entry: &HclEntry,
        key: &SchemaKey,
        value: HclValue,
        position: SchemaPosition<'_>,
    ) -> Option<HclEntry> {
        if position.discard {
            return None;
        }
        into.push(HclEntry {
            key: key.name.to_owned(),
            span: entry.span.clone(),
            form: EntrySyntax::Attribute,
            node: entry.node.with_value(value),
        })
    }

    fn objects<'n>(&mut self, node: &'n HclNode, path: &str) -> Vec<&'n HclObject> {
        match &node.value {
            HclValue::Object(object) => vec![object],
            HclValue::Null => Vec::new(),
            HclValue::List(items) => items
                .iter()
                .filter_map(|item| self.objects(item, path).pop())
                .collect(),
            _ => {
                self.wrong_type(node, path, "a block");
                Vec::new()
            }
        }
    }

    /// Returns the definitions in the value of a key such as `service`, `services` or `check`. The label of a labelled
    /// block becomes the definition's name.
    fn definitions(
        &mut self,
        node: &HclNode,
        path: &str,
        table: &'static [SchemaKey],
    ) -> Vec<(SourceSpan, HclObject)> {
        match &node.value {
            HclValue::List(items) => items
                .iter()
                .flat_map(|item| self.definitions(item, path, table))
                .collect(),
            HclValue::Object(object)
                if !object.is_empty() && object.entries().all(|entry| is_label(entry, table)) =>
            {
                object.entries().flat_map(definitions_by_label).collect()
            }
            HclValue::Object(object) => vec![(node.span.clone(), object.clone())],
            HclValue::Null => Vec::new(),
            _ => {
                self.wrong_type(node, path, "a block, or a list of blocks");
                Vec::new()
            }
        }
    }

    fn texts(&mut self, node: &HclNode, path: &str) -> Vec<HclNode> {
        match &node.value {
            HclValue::List(items) => items
                .iter()
                .filter(|item| !matches!(item.value, HclValue::Null))
                .filter_map(|item| self.scalar(item, ValueKind::Text, path))
                .collect(),
            HclValue::Text(_) => vec![node.clone()],
            _ => {
                self.wrong_type(node, path, "a list of strings");
                Vec::new()
            }
        }
    }

    /// Converts a value to `kind`, with the same implicit conversions as Consul's decoder.
    fn scalar(&mut self, node: &HclNode, kind: ValueKind, path: &str) -> Option<HclNode> {
        let value = match (kind, &node.value) {
            (ValueKind::Any, value) => Some(value.clone()),
            (ValueKind::Bool, HclValue::Bool(b)) => Some(HclValue::Bool(*b)),
            (ValueKind::Bool, HclValue::Text(text)) => {
                weft_base::parse_bool(text).map(HclValue::Bool)
            }
            (ValueKind::Int, HclValue::Int(n)) => Some(HclValue::Int(*n)),
            (ValueKind::Int, HclValue::Float(f)) => whole_number(*f).map(HclValue::Int),
            (ValueKind::Int, HclValue::Text(text)) => {
                let text = text.trim();
                let float = || text.parse().ok().and_then(whole_number);
                text.parse().ok().or_else(float).map(HclValue::Int)
            }
            (ValueKind::Float, HclValue::Int(_) | HclValue::Float(_)) => Some(node.value.clone()),
            (ValueKind::Float, HclValue::Text(text)) => text
                .trim()
                .parse()
                .ok()
                .filter(|f: &f64| f.is_finite())
                .map(HclValue::Float),
            (ValueKind::Text, HclValue::Text(text)) => Some(HclValue::Text(text.clone())),
            // Preserve the number as written, because 1.10 and 1.1 are different versions, and 0660 and 660 are
            // different file modes.
            (ValueKind::Text, HclValue::Int(_) | HclValue::Float(_)) => {
                Some(HclValue::Text(node.span.source_text().to_owned()))
            }
            (ValueKind::Duration, HclValue::Text(text)) => return self.duration(node, text, path),
            _ => None,
        };
        if value.is_none() {
            self.wrong_type(node, path, expected_type(kind));
        }
        value.map(|value| HclNode {
            span: node.span.clone(),
            value,
        })
    }

    fn duration(&mut self, node: &HclNode, text: &str, path: &str) -> Option<HclNode> {
        if text.is_empty() {
            // An empty duration selects the default. Templates produce an empty string when a variable is not set.
            return Some(node.clone());
        }
        match weft_proto::duration::parse(text) {
            Ok(_) => Some(node.clone()),
            Err(error) => {
                let message = format!("key \"{path}\": {error}");
                self.problems.push(
                    AgentConfigProblem::new(ProblemCode::BadValue, message)
                        .at(&node.span)
                        .hint("write \"30s\" or \"1h30m\""),
                );
                None
            }
        }
    }

    fn wrong_type(&mut self, node: &HclNode, path: &str, expected: &str) {
        let found = match node.value {
            // Show the number itself, because "must be a whole number, not a number" would be confusing.
            HclValue::Float(_) => node.span.source_text(),
            _ => node.type_name(),
        };
        let message = format!("key \"{path}\" must be {expected}, not {found}");
        self.problems.push(
            AgentConfigProblem::new(ProblemCode::WrongType, message)
                .at(&node.span)
                .hint(format!("expected {expected}")),
        );
    }
}

fn expected_type(kind: ValueKind) -> &'static str {
    match kind {
        ValueKind::Bool => "true or false",
        ValueKind::Int => "a whole number",
        ValueKind::Float => "a number",
        ValueKind::Duration => "a duration such as \"30s\"",
        ValueKind::TextList => "a list of strings",
        ValueKind::TextMap | ValueKind::Section(_) | ValueKind::Definition(_) => "a block",
        ValueKind::NamedSections(_) => "a block with a name",
        ValueKind::Definitions(_) => "a block, or a list of blocks",
        ValueKind::Text | ValueKind::Any => "a string",
    }
}

/// Converts a float without a fractional part, such as `8500.0` or `1e+07`, to an integer. Config generators with only
/// one number type write integers this way.
fn whole_number(float: f64) -> Option<i64> {
    // Above 2^53, a float cannot represent every integer exactly.
    let exact = float.fract() == 0.0 && float.abs() <= 9_007_199_254_740_992.0;
    exact.then_some(float as i64)
}

fn is_default_partition(node: &HclNode) -> bool {
    matches!(&node.value, HclValue::Text(name) if name.is_empty() || name == "default")
}

/// Returns `true` for keys that JSON files use as comments. Consul ignores these keys.
fn is_comment(key: &str) -> bool {
    matches!(key, "//" | "_comment" | "comment" | "#")
}

/// Returns `true` if the block's key is a label that names the definition, rather than a key in `table`.
fn is_label(entry: &HclEntry, table: &'static [SchemaKey]) -> bool {
    let is_key = |table| schema::find(table, &entry.key, true).is_some();
    let has_names = schema::find(table, "name", true).is_some();
    entry.form == EntrySyntax::Block
        && has_names
        && ![table, &schema::SERVICE[..], schema::CHECK]
            .into_iter()
            .any(is_key)
}

/// Reads `service "web" { … }` as `service { name = "web" … }`.
fn definitions_by_label(label: &HclEntry) -> Vec<(SourceSpan, HclObject)> {
    let bodies: Vec<&HclNode> = match &label.node.value {
        HclValue::List(items) => items.iter().collect(),
        _ => vec![&label.node],
    };
    let name = HclNode {
        span: label.span.clone(),
        value: HclValue::Text(label.key.clone()),
    };
    let with_name = |body: &&HclNode| {
        let HclValue::Object(object) = &body.value else {
            return None;
        };
        let mut object = object.clone();
        if !object.entries().any(|e| e.key.eq_ignore_ascii_case("name")) {
            let entry = HclEntry {
                key: "name".into(),
                span: label.span.clone(),
                form: EntrySyntax::Attribute,
                node: name.clone(),
            };
            object.prepend(entry);
        }
        Some((body.span.clone(), object))
    };
    bodies.iter().filter_map(with_name).collect()
}

/// Returns the entry at a dotted path.
fn entry_at<'o>(object: &'o HclObject, path: &str) -> Option<&'o HclEntry> {
    let Some((section, rest)) = path.split_once('.') else {
        return object.get(path);
    };
    match &object.get(section)?.node.value {
        HclValue::Object(inner) => entry_at(inner, rest),
        _ => None,
    }
}

fn take_object(into: &mut HclObject, key: &str) -> HclObject {
    match into.value_mut(key) {
        Some(HclValue::Object(object)) => std::mem::take(object),
        _ => HclObject::default(),
    }
}

fn take_list(into: &mut HclObject, key: &str) -> Vec<HclNode> {
    match into.value_mut(key) {
        Some(HclValue::List(list)) => std::mem::take(list),
        _ => Vec::new(),
    }
}

/// Turns `a.b = v` into `{ a { b = v } }`.
fn nest(path: &str, value: HclNode) -> HclNode {
    path.rsplit('.').fold(value, |node, key| {
        let span = node.span.clone();
        let entry = HclEntry {
            key: key.to_owned(),
            span: span.clone(),
            form: EntrySyntax::Attribute,
            node,
        };
        HclNode {
            span,
            value: HclValue::Object(entry.into()),
        }
    })
}

fn set_spans(node: &mut HclNode, span: &SourceSpan) {
    if let HclValue::Object(object) = &mut node.value {
        object.set_key_spans(span);
    }
}

fn path_parts(path: &str) -> Vec<String> {
    let parts = path.split('.').filter(|part| !part.is_empty());
    parts.map(str::to_owned).collect()
}

fn join(path: &str, key: &str) -> String {
    if path.is_empty() {
        key.to_owned()
    } else {
        format!("{path}.{key}")
    }
}

/// Wraps a value from the command line or the environment in a node; the schema converts it later.
#[must_use]
pub(super) fn text_node(name: impl Into<String>, value: &str) -> HclNode {
    let source = SourceText::flag(name, value);
    HclNode {
        span: SourceSpan::whole(&source),
        value: HclValue::Text(value.to_owned()),
    }
}
