//! Defines [`SchemaKey`] and the constructor functions used to write the schema tables.

/// The type of a key's value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ValueKind {
    /// A boolean, or a string such as `"true"`.
    Bool,
    /// An integer, or a string that contains an integer.
    Int,
    /// A number, or a string that contains a number.
    Float,
    /// A string. Numbers are also accepted, as in Consul.
    Text,
    /// A string in Go's duration format, such as `30s` or `1h30m`.
    Duration,
    /// A list of strings. A single string is accepted as a one-element list.
    TextList,
    /// A map of strings.
    TextMap,
    /// A block with these keys. Several blocks of the same key are merged.
    Section(&'static [SchemaKey]),
    /// Named blocks that each have these keys, such as `sink "a" { … }`, or `{"sink": {"a": {…}}}` in JSON.
    NamedSections(&'static [SchemaKey]),
    /// Like `Section`, but letter case and underscores in key names do not matter (`CheckID`, `check_id`), as in API
    /// requests.
    Definition(&'static [SchemaKey]),
    /// A list of `Definition` blocks. If the key table is empty, any key is accepted and validated later by the
    /// definition's parser.
    Definitions(&'static [SchemaKey]),
    /// Any value; not validated by the schema.
    Any,
}

/// The effect of a key in this version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyEffect {
    /// The key is supported.
    Honoured,
    /// The key is accepted but ignored, with a warning.
    Inert,
    /// The key is accepted and silently ignored. It has no meaning in weft, but is common in Consul configurations.
    Silent,
    /// A deprecated name for the given key. The value is applied, with a warning that names the new key.
    Renamed(&'static str),
}

/// A configuration key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SchemaKey {
    pub(crate) name: &'static str,
    pub(crate) kind: ValueKind,
    pub(crate) effect: KeyEffect,
    /// Whether a changed value takes effect on reload. If false, a restart is required.
    pub(crate) reloadable: bool,
}

pub(super) const fn key(name: &'static str, kind: ValueKind) -> SchemaKey {
    SchemaKey {
        name,
        kind,
        effect: KeyEffect::Honoured,
        reloadable: false,
    }
}

pub(super) const fn inert(name: &'static str, kind: ValueKind) -> SchemaKey {
    SchemaKey {
        name,
        kind,
        effect: KeyEffect::Inert,
        reloadable: false,
    }
}

pub(super) const fn silent(name: &'static str, kind: ValueKind) -> SchemaKey {
    SchemaKey {
        name,
        kind,
        effect: KeyEffect::Silent,
        reloadable: false,
    }
}

pub(super) const fn old(name: &'static str, kind: ValueKind, new: &'static str) -> SchemaKey {
    SchemaKey {
        name,
        kind,
        effect: KeyEffect::Renamed(new),
        reloadable: false,
    }
}

impl SchemaKey {
    /// Marks the key as reloadable.
    pub(super) const fn live(mut self) -> Self {
        self.reloadable = true;
        self
    }
}
