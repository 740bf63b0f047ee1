//! Describes which fields an object in a request body can have.

use serde_json::{Map, Value};
use weft_catalog::config_entry::form::FieldSchema;

pub(super) type BodyMembers = Map<String, Value>;

/// The fields of an object. Names match regardless of letter case and underscores.
pub(crate) struct BodySchema {
    /// Fields that the handler reads, and refuses if they have the wrong type. Keys within them are chosen by the user.
    pub(super) values: &'static [&'static str],
    /// Fields that the handler reads, and that contain further fields.
    pub(super) nested: &'static [(&'static str, NestedSchema)],
    /// Fields whose type the handler does not check. Most are read-only, and sent back by clients that edit a record.
    pub(super) tolerated: &'static [(&'static str, ValueType)],
    /// Fields of Consul that have no effect in weft, with the reason. Empty values are not reported.
    pub(super) unsupported: &'static [(&'static str, &'static str)],
    /// Groups of mutually exclusive fields. The handler uses the first field of a group that is present.
    pub(super) alternatives: &'static [&'static [&'static str]],
    /// Schemas whose fields the object has too.
    pub(super) includes: &'static [&'static BodySchema],
    /// Further fields that the catalog declares. They can depend on the object, such as on the `Kind` of a config entry.
    pub(super) declared: fn(&BodyMembers) -> &'static [FieldSchema],
    /// Unknown fields are not reported, because the handler refuses or reports them itself.
    pub(super) is_strict: bool,
}

/// What a field contains. A list of such values is inspected element by element.
#[derive(Clone, Copy)]
pub(super) enum NestedSchema {
    Object(&'static BodySchema),
    /// As `Object`, where the handler does not refuse a value of another type.
    Unchecked(&'static BodySchema),
    /// Objects under keys that the user chooses.
    Map(&'static BodySchema),
    /// An object whose schema depends on the object that contains it.
    Chosen(fn(&BodyMembers) -> &'static BodySchema),
    /// An object that the catalog reads, and in which it refuses unknown fields.
    Strict(fn() -> &'static [FieldSchema]),
}

/// The JSON type of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueType {
    Text,
    Number,
    /// A number that is not negative, also in quotes.
    Quantity,
    Boolean,
    /// A text such as `10s`, or nanoseconds.
    Duration,
    List,
    Object,
}

/// How a handler treats a known field.
#[derive(Clone, Copy)]
pub(super) enum FieldUse {
    Value,
    Nested(NestedSchema),
    Tolerated(ValueType),
    Unsupported(&'static str),
    Declared(&'static FieldSchema),
}

impl BodySchema {
    /// An object without fields.
    pub(super) const EMPTY: Self = Self {
        values: &[],
        nested: &[],
        tolerated: &[],
        unsupported: &[],
        alternatives: &[],
        includes: &[],
        declared: |_| &[],
        is_strict: false,
    };

    /// Finds the first field, apart from the declared ones, whose name `accepts` returns true for.
    pub(super) fn find(&self, accepts: &mut impl FnMut(&'static str) -> bool) -> Option<FieldUse> {
        if self.values.iter().any(|name| accepts(name)) {
            return Some(FieldUse::Value);
        }
        if let Some((_, nested)) = self.nested.iter().find(|(name, _)| accepts(name)) {
            return Some(FieldUse::Nested(*nested));
        }
        if let Some((_, wanted)) = self.tolerated.iter().find(|(name, _)| accepts(name)) {
            return Some(FieldUse::Tolerated(*wanted));
        }
        if let Some((_, why)) = self.unsupported.iter().find(|(name, _)| accepts(name)) {
            return Some(FieldUse::Unsupported(why));
        }
        self.includes.iter().find_map(|other| other.find(accepts))
    }
}

impl ValueType {
    /// Whether a value has this type. `null` has every type.
    pub(super) fn accepts(self, value: &Value) -> bool {
        if self == Self::Quantity && !value.is_null() {
            let quoted = || value.as_str()?.parse::<u64>().ok();
            return value.as_f64().is_some_and(|number| number >= 0.0) || quoted().is_some();
        }
        matches!(
            (self, value),
            (_, Value::Null)
                | (Self::Text | Self::Duration, Value::String(_))
                | (Self::Number | Self::Duration, Value::Number(_))
                | (Self::Boolean, Value::Bool(_))
                | (Self::List, Value::Array(_))
                | (Self::Object, Value::Object(_))
        )
    }

    pub(super) const fn description(self) -> &'static str {
        match self {
            Self::Text => "a string",
            Self::Number => "a number",
            Self::Quantity => "a number that is not negative",
            Self::Boolean => "a boolean",
            Self::Duration => "a duration",
            Self::List => "a list",
            Self::Object => "an object",
        }
    }
}
