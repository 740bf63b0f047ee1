//! The `form!` macro, which generates a config entry struct, its parser and its serializer from one declaration.
//!
//! As in Consul, the parser accepts field names in any case or in `snake_case`, and numbers as strings. It only checks
//! types; each config entry kind validates its own values.
//!
//! See the Consul docs, "Configuration entries".

mod field_types;

use std::fmt;

use serde_json::{Map, Value};
use weft_base::excerpt;
use weft_proto::json::JsonWriter;

use super::ConfigEntryError;
pub(super) use field_types::integer;
pub use field_types::{ComputedField, DefaultScope, OpaqueMap};

/// Maximum number of unknown fields listed in one error message.
const UNKNOWN_NAMED_MAX: usize = 16;

/// Path of a value for use in error messages, such as `Routes[0].Match.HTTP`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FieldPath<'a> {
    Root,
    Member(&'a FieldPath<'a>, &'a str),
    Item(&'a FieldPath<'a>, usize),
}

impl FieldPath<'_> {
    pub(crate) fn member<'b>(&'b self, name: &'b str) -> FieldPath<'b> {
        FieldPath::Member(self, name)
    }
}

impl fmt::Display for FieldPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root => Ok(()),
            Self::Member(FieldPath::Root, name) => f.write_str(name),
            Self::Member(parent, name) => write!(f, "{parent}.{name}"),
            Self::Item(parent, at) => write!(f, "{parent}[{at}]"),
        }
    }
}

/// Serializes part of a config entry to JSON.
pub(crate) fn part_to_json(part: &impl ConfigField) -> String {
    let mut json = JsonWriter::with_capacity(64);
    part.write(&mut json);
    String::from_utf8(json.into_bytes()).expect("only whole strings were written")
}

/// Parses the output of [`part_to_json`]. Unknown fields, which a newer version may have written, are ignored.
pub(crate) fn part_from_json<T: ConfigField>(text: &str) -> Result<T, ConfigEntryError> {
    let value = serde_json::from_str(text);
    let value = value.map_err(|error| ConfigEntryError::Decode(format!("not JSON: {error}")))?;
    T::read(&value, &FieldPath::Root, &mut EntryReadContext::new(false))
}

/// Parser state for one config entry.
#[derive(Debug)]
pub(crate) struct EntryReadContext {
    /// If true, unknown fields are rejected instead of ignored.
    strict: bool,
    /// If true, values of the wrong type are ignored.
    tolerant: bool,
    unknown: Vec<String>,
}

impl EntryReadContext {
    pub(crate) fn new(strict: bool) -> Self {
        Self {
            strict,
            tolerant: false,
            unknown: Vec::new(),
        }
    }

    /// Creates a lenient context that skips invalid fields. Used for data that was stored without validation.
    pub(crate) fn tolerant() -> Self {
        Self {
            tolerant: true,
            ..Self::new(false)
        }
    }

    /// Returns the result of parsing a field. In tolerant mode, an error is replaced by the field's default value.
    pub(crate) fn accept<T: ConfigField>(
        &self,
        read: Result<T, ConfigEntryError>,
    ) -> Result<T, ConfigEntryError> {
        match read {
            Err(_) if self.tolerant => Ok(T::default()),
            read => read,
        }
    }

    /// Records an unknown field, to be reported by `finish`.
    pub(crate) fn unknown(
        &mut self,
        written: &str,
        value: &Value,
        path: &FieldPath<'_>,
        keys: &[&str],
    ) {
        if !self.strict || is_default_scope(written, value) {
            return;
        }
        if self.unknown.len() >= UNKNOWN_NAMED_MAX {
            return;
        }
        let shown = excerpt(written);
        let field = path.member(&shown);
        let enterprise = ENTERPRISE.iter().find(|(name, _)| same_name(written, name));
        let text = match (enterprise, nearest(written, keys)) {
            (Some((_, why)), _) => format!("invalid config key \"{field}\", {why}"),
            (None, Some(near)) => {
                format!("invalid config key \"{field}\" (did you mean \"{near}\"?)")
            }
            (None, None) => format!("invalid config key \"{field}\""),
        };
        self.unknown.push(text);
    }

    /// Returns a single error that lists all unknown fields in Consul's format, or `Ok` if there were no unknown
    /// fields.
    pub(crate) fn finish(self) -> Result<(), ConfigEntryError> {
        if self.unknown.is_empty() {
            return Ok(());
        }
        let count = self.unknown.len();
        let noun = if count == 1 { "error" } else { "errors" };
        let mut text = format!("{count} {noun} occurred:\n");
        for line in &self.unknown {
            text.push_str("\t* ");
            text.push_str(line);
            text.push('\n');
        }
        text.push('\n');
        Err(ConfigEntryError::UnknownField(text))
    }
}

/// Consul Enterprise fields, each with the explanation shown when it is rejected.
const ENTERPRISE: [(&str, &str); 3] = [
    (
        "Namespace",
        "only an entry and its references to services have a namespace",
    ),
    ("Partition", "partitions are a consul enterprise feature"),
    (
        "SamenessGroup",
        "sameness groups are a consul enterprise feature",
    ),
];

/// Returns `true` if the field selects the default namespace or partition. At this point, other namespaces have already
/// been converted to `namespace/name` keys.
fn is_default_scope(written: &str, value: &Value) -> bool {
    let empty = match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        _ => false,
    };
    let default = value
        .as_str()
        .is_some_and(|text| text.eq_ignore_ascii_case("default"));
    let scope = same_name(written, "Namespace") || same_name(written, "Partition");
    (scope && (empty || default)) || (empty && same_name(written, "SamenessGroup"))
}

/// Returns `true` if two field names are equal, ignoring case and underscores.
#[must_use]
pub fn same_name(written: &str, wanted: &str) -> bool {
    let folded = |text: &str| {
        text.bytes()
            .filter(|byte| *byte != b'_')
            .map(|byte| byte.to_ascii_lowercase())
            .collect::<Vec<_>>()
    };
    written.eq_ignore_ascii_case(wanted)
        || ((written.contains('_') || wanted.contains('_')) && folded(written) == folded(wanted))
}

/// Returns the entry of `names` with the smallest edit distance to `written`, or `None` if no name is close enough.
pub(crate) fn nearest<'a>(written: &str, names: &[&'a str]) -> Option<&'a str> {
    let plain: String = written
        .chars()
        .filter(|c| !matches!(c, '_' | '-'))
        .map(|c| c.to_ascii_lowercase())
        .take(64)
        .collect();
    let edits = |name: &str| {
        weft_base::edit_distance(&plain, &name.to_ascii_lowercase(), 1 + name.len() / 4)
    };
    let near = names.iter().filter_map(|name| Some((edits(name)?, *name)));
    near.min().map(|(_, name)| name)
}

/// Schema of a field and its nested fields. Generated from the same declarations as the parsers, so it covers every
/// field that they accept.
#[derive(Clone, Copy, Debug)]
pub struct FieldSchema {
    /// Field name as spelled by Consul.
    pub key: &'static str,
    /// Nested fields of the struct, or of the element type of a list or map. Empty for scalar values.
    pub members: &'static [Self],
    /// Whether the field is a map with user-defined keys.
    pub is_map: bool,
    pub shape: FieldShape,
}

/// Field types that need special handling when a config entry is read from a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldShape {
    Boolean,
    List,
    Other,
}

/// A type that can be used as a field of a config entry.
pub(crate) trait ConfigField: Sized + Default {
    /// Schema of the struct's fields. Empty for scalar values.
    const MEMBERS: &'static [FieldSchema] = &[];
    const IS_MAP: bool = false;
    const SHAPE: FieldShape = FieldShape::Other;

    fn read(
        value: &Value,
        path: &FieldPath<'_>,
        reading: &mut EntryReadContext,
    ) -> Result<Self, ConfigEntryError>;
    fn write(&self, json: &mut JsonWriter);
    /// Like `write`, but serializes a duration as a number of nanoseconds.
    fn write_nanos(&self, json: &mut JsonWriter) {
        self.write(json);
    }
    fn is_empty(&self) -> bool;
}

/// Defines a struct together with its parser and serializer. A field is declared as `name: Type = "Key"`. Empty fields
/// are omitted from the output unless `always` follows the key. If `nanos` follows the key, a duration is serialized as
/// a number, because Consul's Go client cannot decode a string in that field.
macro_rules! form {
    ($(#[$meta:meta])* $name:ident { $($(#[$fmeta:meta])* $field:ident: $type:ty = $key:literal $($show:ident)?),* $(,)? }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct $name {
            $(#[doc = concat!("`", $key, "`.")] $(#[$fmeta])* pub $field: $type,)*
        }

        impl $name {
            /// Serializes the struct as it appears in a config entry.
            pub fn write_json(&self, json: &mut weft_proto::json::JsonWriter) {
                $crate::config_entry::form::ConfigField::write(self, json);
            }

            /// Writes the struct's fields without the enclosing braces.
            #[allow(clippy::allow_attributes, unused_variables, reason = "a structure may have no member")]
            pub(crate) fn members(&self, json: &mut weft_proto::json::JsonWriter) {
                $(if form!(@shown self.$field $(, $show)?) {
                    form!(@write self.$field, json.key($key) $(, $show)?);
                })*
            }
        }

        impl $crate::config_entry::form::ConfigField for $name {
            const MEMBERS: &'static [$crate::config_entry::form::FieldSchema] = &[$($crate::config_entry::form::FieldSchema {
                key: $key,
                members: <$type as $crate::config_entry::form::ConfigField>::MEMBERS,
                is_map: <$type as $crate::config_entry::form::ConfigField>::IS_MAP,
                shape: <$type as $crate::config_entry::form::ConfigField>::SHAPE,
            }),*];

            fn read(
                value: &serde_json::Value,
                path: &$crate::config_entry::form::FieldPath<'_>,
                reading: &mut $crate::config_entry::form::EntryReadContext,
            ) -> Result<Self, $crate::config_entry::ConfigEntryError> {
                const KEYS: &[&str] = &[$($key),*];
                let mut out = Self::default();
                for (written, value) in $crate::config_entry::form::object(value, path)? {
                    $(if $crate::config_entry::form::same_name(written, $key) {
                        if !value.is_null() {
                            let read = $crate::config_entry::form::ConfigField::read(value, &path.member($key), reading);
                            out.$field = reading.accept(read)?;
                        }
                        continue;
                    })*
                    reading.unknown(written, value, path, KEYS);
                }
                Ok(out)
            }

            fn write(&self, json: &mut weft_proto::json::JsonWriter) {
                json.object(|json| self.members(json));
            }

            fn is_empty(&self) -> bool {
                *self == Self::default()
            }
        }
    };
    (@shown $self:ident.$field:ident $(, nanos)?) => { !$crate::config_entry::form::ConfigField::is_empty(&$self.$field) };
    (@shown $self:ident.$field:ident, always) => { true };
    (@write $self:ident.$field:ident, $json:expr $(, always)?) => { $crate::config_entry::form::ConfigField::write(&$self.$field, $json) };
    (@write $self:ident.$field:ident, $json:expr, nanos) => { $crate::config_entry::form::ConfigField::write_nanos(&$self.$field, $json) };
}
pub(crate) use form;

/// Returns the fields of a JSON object. Also accepts a list that contains a single object, because HCL blocks are
/// parsed as lists.
pub(crate) fn object<'a>(
    value: &'a Value,
    path: &FieldPath<'_>,
) -> Result<&'a Map<String, Value>, ConfigEntryError> {
    match value {
        Value::Object(map) => Ok(map),
        Value::Array(items) if items.len() == 1 => object(&items[0], path),
        other => Err(wrong_type(path, other, "a map")),
    }
}

pub(crate) fn wrong_type(path: &FieldPath<'_>, found: &Value, wanted: &str) -> ConfigEntryError {
    let found = match found {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "text",
        Value::Array(_) => "a list",
        Value::Object(_) => "a map",
    };
    ConfigEntryError::Decode(format!("'{path}' expected {wanted}, got {found}"))
}

pub(super) fn bad_value(path: &FieldPath<'_>, why: impl fmt::Display) -> ConfigEntryError {
    ConfigEntryError::Decode(format!("error decoding '{path}': {why}"))
}

/// Removes the string field `name` from a JSON object and returns its value.
pub(super) fn take_text(
    members: &mut Map<String, Value>,
    name: &str,
) -> Result<Option<String>, ConfigEntryError> {
    let Some(key) = members.keys().find(|key| same_name(key, name)).cloned() else {
        return Ok(None);
    };
    match members.remove(&key) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(other) => Err(wrong_type(&FieldPath::Root.member(name), &other, "text")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_suggests_field_name_for_typo() {
        let keys = ["Protocol", "MeshGateway", "ExternalSNI"];
        assert_eq!(nearest("Protcol", &keys), Some("Protocol"));
        assert_eq!(nearest("mesh-gateway", &keys), Some("MeshGateway"));
        assert_eq!(nearest("external_sni_name", &keys), None);
        assert_eq!(nearest("colour", &keys), None);
    }

    #[test]
    fn integer_field_accepts_whole_float_but_rejects_fraction() {
        let limit = |number: f64| {
            crate::config_entry::ParsedConfigEntry::parse(
                &serde_json::json!({"Kind": "service-defaults", "Name": "db", "MaxInboundConnections": number}),
            )
        };
        assert!(limit(8080.0).unwrap().json().contains(":8080"));
        assert!(limit(8080.5).is_err());
    }
}
