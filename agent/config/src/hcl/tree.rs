//! Syntax tree of a configuration source, with the source position of every key and value.
//!
//! The tree is independent of the configuration schema.

use std::fmt;
use std::sync::Arc;

use indexmap::IndexMap;
use weft_catalog::config_entry::form::same_name;

/// The contents of a configuration source and the name of its origin.
#[derive(Debug, PartialEq, Eq)]
pub struct SourceText {
    /// A file path, or a description of the origin such as `-hcl`, `flag -http-port` or `CONSUL_LOCAL_CONFIG`.
    pub name: String,
    /// The complete contents. Error messages quote lines from this string.
    pub text: String,
    /// Whether errors show line numbers; false for the value of a flag.
    pub has_lines: bool,
}

impl SourceText {
    /// Creates a source from a file or other multi-line input.
    ///
    /// Removes a leading byte-order mark and converts all line endings to `\n`, as Consul does. Without this, a comment
    /// in a file with `\r` line endings would extend to the end of the file.
    #[must_use]
    pub fn text(name: impl Into<String>, text: impl Into<String>) -> Arc<Self> {
        let mut text: String = text.into();
        if text.starts_with('\u{feff}') {
            text.remove(0);
        }
        if text.contains('\r') {
            text = text.replace("\r\n", "\n").replace('\r', "\n");
        }
        Arc::new(Self {
            name: name.into(),
            text,
            has_lines: true,
        })
    }

    /// Creates a source from a single command-line or environment value.
    #[must_use]
    pub fn flag(name: impl Into<String>, value: impl Into<String>) -> Arc<Self> {
        Arc::new(Self {
            name: name.into(),
            text: value.into(),
            has_lines: false,
        })
    }
}

/// A range of bytes in a source.
#[derive(Clone, PartialEq, Eq)]
pub struct SourceSpan {
    pub source: Arc<SourceText>,
    /// Offset of the first byte.
    pub start: usize,
    /// Offset after the last byte.
    pub end: usize,
}

impl fmt::Debug for SourceSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (line, column) = self.line_column();
        write!(f, "{}:{line}:{column}", self.source.name)
    }
}

impl SourceSpan {
    /// Returns a span that covers all of `source`.
    #[must_use]
    pub fn whole(source: &Arc<SourceText>) -> Self {
        Self {
            source: Arc::clone(source),
            start: 0,
            end: source.text.len(),
        }
    }

    /// Returns the 1-based line and column at which the span starts. Columns count characters.
    #[must_use]
    pub fn line_column(&self) -> (usize, usize) {
        let before = self.before();
        let line = before.matches('\n').count() + 1;
        let column = before.rsplit('\n').next().map_or(0, |l| l.chars().count()) + 1;
        (line, column)
    }

    /// Returns the line in which the span starts, without the line ending.
    #[must_use]
    pub fn line_text(&self) -> &str {
        let from = self.before().rfind('\n').map_or(0, |at| at + 1);
        let rest = self.source.text.get(from..).unwrap_or_default();
        rest.split('\n').next().unwrap_or_default()
    }

    /// Returns the source text that the span covers.
    #[must_use]
    pub fn source_text(&self) -> &str {
        let range = self.start..self.end;
        self.source.text.get(range).unwrap_or_default()
    }

    /// Returns the number of characters to underline, which is the length of the span within its first line, and at
    /// least 1.
    #[must_use]
    pub fn width(&self) -> usize {
        self.source_text()
            .split('\n')
            .next()
            .map_or(0, |l| l.chars().count())
            .max(1)
    }

    fn before(&self) -> &str {
        self.source
            .text
            .get(..self.start)
            .unwrap_or(&self.source.text)
    }
}

/// A value with its source position.
#[derive(Clone, Debug, PartialEq)]
pub struct HclNode {
    pub span: SourceSpan,
    pub value: HclValue,
}

/// The types of values in HCL 1 and JSON.
#[derive(Clone, Debug, PartialEq)]
pub enum HclValue {
    Null,
    Bool(bool),
    Int(i64),
    /// A number with a fraction or an exponent.
    Float(f64),
    Text(String),
    /// A list such as `[a, b]`, or several blocks with the same key.
    List(Vec<HclNode>),
    /// An object such as `{ k = v }`, or a block.
    Object(HclObject),
}

/// The syntax of an entry. It determines how another entry with the same key is merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntrySyntax {
    /// `key = value`. A later entry with the same key replaces the value.
    Attribute,
    /// `key { … }`. Blocks with the same key are collected into a list.
    Block,
    /// `key "label" { … }`. Blocks with the same key are merged by label.
    Labelled,
    /// An attribute copied from another map by a YAML merge key (`<<`). Explicit entries in the same map override it.
    Inherited,
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq)]
pub struct HclEntry {
    /// The key as written.
    pub key: String,
    /// Source position of the key.
    pub span: SourceSpan,
    pub form: EntrySyntax,
    pub node: HclNode,
}

impl HclEntry {
    /// Returns a copy of the entry with `node` as its value.
    #[must_use]
    pub fn with_node(&self, node: HclNode) -> Self {
        Self {
            key: self.key.clone(),
            span: self.span.clone(),
            form: self.form,
            node,
        }
    }
}

/// The entries of an object in their original order, one per key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HclObject {
    entries: IndexMap<String, HclEntry>,
}

impl From<HclEntry> for HclObject {
    fn from(entry: HclEntry) -> Self {
        Self {
            entries: [(entry.key.clone(), entry)].into(),
        }
    }
}

impl FromIterator<HclEntry> for HclObject {
    fn from_iter<I: IntoIterator<Item = HclEntry>>(entries: I) -> Self {
        let entries = entries.into_iter().map(|entry| (entry.key.clone(), entry));
        Self {
            entries: entries.collect(),
        }
    }
}

impl HclObject {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn entries(&self) -> impl Iterator<Item = &HclEntry> + Clone {
        self.entries.values()
    }

    #[must_use]
    pub fn get(&self, key: &str) -> Option<&HclEntry> {
        self.entries.get(key)
    }

    pub(crate) fn value_mut(&mut self, key: &str) -> Option<&mut HclValue> {
        self.entries.get_mut(key).map(|entry| &mut entry.node.value)
    }

    /// Sets the source position of every key, also in nested objects.
    pub(crate) fn set_key_spans(&mut self, span: &SourceSpan) {
        for entry in self.entries.values_mut() {
            entry.span = span.clone();
            if let HclValue::Object(inner) = &mut entry.node.value {
                inner.set_key_spans(span);
            }
        }
    }

    /// Inserts an entry at the front, replacing any existing entry with the same key.
    pub(crate) fn prepend(&mut self, entry: HclEntry) {
        self.entries.shift_insert(0, entry.key.clone(), entry);
    }

    /// Adds an entry by HCL's rules: blocks are collected into a list, labelled blocks are merged, attributes are
    /// replaced. Returns the replaced entry.
    pub fn push(&mut self, entry: HclEntry) -> Option<HclEntry> {
        let Some(old) = self.entries.get_mut(&entry.key) else {
            return self.entries.insert(entry.key.clone(), entry);
        };
        let is_scalar =
            |node: &HclNode| !matches!(node.value, HclValue::List(_) | HclValue::Object(_));
        if old.form == EntrySyntax::Attribute && entry.form == EntrySyntax::Attribute
            || is_scalar(&old.node)
            || is_scalar(&entry.node)
        {
            return Some(std::mem::replace(old, entry));
        }
        if let (
            EntrySyntax::Labelled,
            EntrySyntax::Labelled,
            HclValue::Object(into),
            HclValue::Object(from),
        ) = (old.form, entry.form, &mut old.node.value, &entry.node.value)
        {
            for labelled in from.entries() {
                into.push(labelled.clone());
            }
            return None;
        }
        // Attributes with a list or an object are combined with blocks of the same key, so that no value is lost.
        let span = old.node.span.clone();
        let first = std::mem::replace(
            &mut old.node,
            HclNode {
                span,
                value: HclValue::Null,
            },
        );
        let mut items = first.into_items();
        items.extend(entry.node.into_items());
        old.node.value = HclValue::List(items);
        None
    }
}

impl HclNode {
    /// Converts the value to JSON, discarding source positions.
    #[must_use]
    pub fn to_json(&self) -> serde_json::Value {
        match &self.value {
            HclValue::Null => serde_json::Value::Null,
            HclValue::Bool(b) => (*b).into(),
            HclValue::Int(i) => (*i).into(),
            HclValue::Float(f) => (*f).into(),
            HclValue::Text(t) => t.clone().into(),
            HclValue::List(items) => items.iter().map(Self::to_json).collect(),
            HclValue::Object(object) => serde_json::Value::Object(
                object
                    .entries()
                    .map(|e| (e.key.clone(), e.node.to_json()))
                    .collect(),
            ),
        }
    }

    #[must_use]
    pub const fn as_object(&self) -> Option<&HclObject> {
        match &self.value {
            HclValue::Object(object) => Some(object),
            _ => None,
        }
    }

    /// Returns the entries of an object, or an empty iterator for any other value.
    pub fn members(&self) -> impl Iterator<Item = &HclEntry> {
        self.as_object().into_iter().flat_map(HclObject::entries)
    }

    /// Finds an entry of an object, ignoring case and underscores in its key.
    #[must_use]
    pub fn member(&self, name: &str) -> Option<&HclEntry> {
        self.members().find(|entry| same_name(&entry.key, name))
    }

    /// Returns the items of a list. Any other value is treated as a single-item list.
    #[must_use]
    pub fn items(&self) -> &[Self] {
        match &self.value {
            HclValue::List(items) => items,
            _ => std::slice::from_ref(self),
        }
    }

    /// Returns a node with the given value and the same source position.
    #[must_use]
    pub fn with_value(&self, value: HclValue) -> Self {
        Self {
            span: self.span.clone(),
            value,
        }
    }

    /// Applies `convert` to each entry of an object. Any other value is cloned unchanged.
    #[must_use]
    pub fn map_members(&self, mut convert: impl FnMut(&HclEntry) -> Self) -> Self {
        let Some(object) = self.as_object() else {
            return self.clone();
        };
        let entries = object
            .entries()
            .map(|entry| entry.with_node(convert(entry)));
        self.with_value(HclValue::Object(entries.collect()))
    }

    /// Returns the string if it was written without quotes, which is only possible in YAML.
    #[must_use]
    pub fn unquoted_text(&self) -> Option<&str> {
        match &self.value {
            HclValue::Text(text) if text == self.span.source_text() => Some(text),
            _ => None,
        }
    }

    /// Converts an unquoted YAML 1.1 boolean word, such as `yes` or `off`, to a boolean. Any other value is cloned
    /// unchanged.
    #[must_use]
    pub fn with_yaml_boolean(&self) -> Self {
        match self.unquoted_text().map(str::to_ascii_lowercase).as_deref() {
            Some("true" | "yes" | "y" | "on") => self.with_value(HclValue::Bool(true)),
            Some("false" | "no" | "n" | "off") => self.with_value(HclValue::Bool(false)),
            _ => self.clone(),
        }
    }

    /// Converts a list into its items. Any other value is treated as a single-item list.
    fn into_items(self) -> Vec<Self> {
        match self.value {
            HclValue::List(items) => items,
            _ => vec![self],
        }
    }

    /// Returns the name of the value's type for error messages, such as `a string`.
    #[must_use]
    pub fn type_name(&self) -> &'static str {
        match &self.value {
            HclValue::Null => "null",
            HclValue::Bool(_) => "a boolean",
            HclValue::Int(_) | HclValue::Float(_) => "a number",
            HclValue::Text(_) => "a string",
            HclValue::List(_) => "a list",
            HclValue::Object(_) => "an object",
        }
    }
}
