//! Describes which fields an object in a request body can have.

use serde_json::{Map, Value};
use weft_catalog::config_entry::form::FieldSchema;

pub(super) type BodyMembers = Map<String, Value>;

/// The fields of an object. Names match regardless of letter case and underscores.
pub(crate) struct BodySchema {
    /// Fields that the handler reads and type-checks. Any keys nested in these fields are user-defined and are not
    /// inspected.
    pub(super) values: &'static [&'static str],
    /// Fields that the handler reads, and that contain further fields.
    pub(super) nested: &'static [(&'static str, NestedSchema)],
    /// Fields that the handler does not type-check. Most are read-only fields that clients send back when they edit a
    /// record.
    pub(super) tolerated: &'static [(&'static str, ValueType)],
    /// Consul fields that have no effect in weft, each with the reason. Empty values are not reported.
    pub(super) unsupported: &'static [(&'static str, &'static str)],
    /// Groups of mutually exclusive fields. The handler uses the first field of a group that is present.
    pub(super) alternatives: &'static [&'static [&'static str]],
    /// Other schemas from which this object inherits fields.
    pub(super) includes: &'static [&'static BodySchema],
    /// Returns additional fields declared by the catalog. The result can depend on the object, for example on the
    /// `Kind` of a config entry.
    pub(super) declared: fn(&BodyMembers) -> &'static [FieldSchema],
    /// If true, unknown fields are not reported, because the handler rejects or reports them itself.
    pub(super) is_strict: bool,
}

/// Schema of a field's nested content. Lists are inspected element by element.
#[derive(Clone, Copy)]
pub(super) enum NestedSchema {
    Object(&'static BodySchema),
    /// Like `Object`, for fields where the handler does not reject non-object values.
    Unchecked(&'static BodySchema),
    /// A map from user-defined keys to objects.
    Map(&'static BodySchema),
    /// An object with a schema that is selected based on the parent object.
    Chosen(fn(&BodyMembers) -> &'static BodySchema),
    /// An object that the catalog parses, rejecting unknown fields.
    Strict(fn() -> &'static [FieldSchema]),
}

/// The JSON type of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueType {
    Text,
    Number,
    /// A non-negative number, optionally quoted.
    Quantity,
    Boolean,
    /// A string such as `10s`, or a number of nanoseconds.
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

    /// Returns the first field with a name that satisfies `accepts`. Does not search the fields in `declared`.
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
    /// Returns `true` if `value` has this type. `null` is accepted for every type.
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
