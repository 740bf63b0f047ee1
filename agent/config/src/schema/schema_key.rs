//! A configuration key: its type, whether it has an effect, and whether a reload applies it.
//!
//! Owns: [`SchemaKey`], and the functions with which the tables are written.
//! Never: names a key.

/// The type of a key's value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ValueKind {
    /// A boolean, or a text such as `"true"`.
    Bool,
    /// A whole number, or a text with one.
    Int,
    /// A number, or a text with one.
    Float,
    /// A text. Numbers are accepted too, as in Consul.
    Text,
    /// A text with a Go duration, such as `30s` or `1h30m`.
    Duration,
    /// A list of texts. A single text is accepted as a list of one.
    TextList,
    /// A map of texts.
    TextMap,
    /// A block with these keys. Several blocks of the same key are merged.
    Section(&'static [SchemaKey]),
    /// Blocks with a name, each with these keys: `sink "a" { … }`, or `{"sink": {"a": {…}}}` in JSON.
    NamedSections(&'static [SchemaKey]),
    /// Like `Section`, but letter case and underscores in key names do not matter (`CheckID`, `check_id`), as in API
    /// requests.
    Definition(&'static [SchemaKey]),
    /// A list of `Definition` blocks.
    /// Without keys, the blocks may have any; their own parser checks them.
    Definitions(&'static [SchemaKey]),
    /// Any value; not validated by the schema.
    Any,
}

/// What a key does in this version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyEffect {
    /// The key has its effect.
    Honoured,
    /// The key is accepted without effect, and a warning reports that.
    Inert,
    /// The key is accepted without effect and without a warning: it has no meaning in weft, but is common in Consul's
    /// files.
    Silent,
    /// The old name of a key. It has its effect, and a warning names the new key.
    Renamed(&'static str),
}

/// A configuration key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SchemaKey {
    pub(crate) name: &'static str,
    pub(crate) kind: ValueKind,
    pub(crate) effect: KeyEffect,
    /// Whether a reload applies a new value; otherwise a restart is needed.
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
    /// A reload applies a new value.
    pub(super) const fn live(mut self) -> Self {
        self.reloadable = true;
        self
    }
}
