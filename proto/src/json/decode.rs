//! Lenient, Consul-compatible decoding of JSON request bodies.
//!
//! [`JsonObject`] is a cursor over parsed JSON and is independent of any record type. Field names are matched ignoring
//! case and underscores (`ServiceID`, `service_id`), and type errors include the path of the field. Unknown fields are
//! ignored here and reported by the HTTP API.
//!
//! See "Request decode failed" in the Consul HTTP API, and `json.Unmarshal` in the Go documentation.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::{GeneralPurpose, general_purpose};
use serde_json::{Map, Value};

use crate::duration;

/// Error returned when a request body cannot be decoded. The message is appended to `Request decode failed: `.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The body is not valid JSON.
    #[error("{0}")]
    Syntax(String),
    /// A field has the wrong type.
    #[error("cannot decode {found} into field {field} of type {wanted}")]
    Type {
        /// Path of the field, such as `Service.Port`.
        field: String,
        found: &'static str,
        wanted: &'static str,
    },
    /// A field has the correct type but an invalid value.
    #[error("field {field}: {why}")]
    Value {
        /// Path of the field, such as `Service.Port`.
        field: String,
        why: String,
    },
}

/// Parses a JSON body. As in Go, an empty body is an error (`EOF`).
pub fn parse(body: &[u8]) -> Result<Value, DecodeError> {
    // Strip the byte-order mark, which some editors add to files that are then sent verbatim.
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    if body.iter().all(u8::is_ascii_whitespace) {
        return Err(DecodeError::Syntax("EOF".to_owned()));
    }
    serde_json::from_slice(body).map_err(|error| DecodeError::Syntax(error.to_string()))
}

/// A JSON object together with its path within the request body.
#[derive(Clone, Debug)]
pub struct JsonObject<'a> {
    path: String,
    map: &'a Map<String, Value>,
}

/// An empty map that represents `null` and absent objects.
static EMPTY_OBJECT: std::sync::LazyLock<Map<String, Value>> = std::sync::LazyLock::new(Map::new);

impl<'a> JsonObject<'a> {
    /// Interprets the body as an object. `null` is treated as an empty object.
    pub fn root(value: &'a Value) -> Result<Self, DecodeError> {
        Self::at(value, String::new())
    }

    /// Interprets a nested value as an object. `path` is used in error messages.
    pub fn at(value: &'a Value, path: String) -> Result<Self, DecodeError> {
        match value {
            Value::Object(map) => Ok(Self { path, map }),
            Value::Null => Ok(Self {
                path,
                map: &EMPTY_OBJECT,
            }),
            other => Err(mismatch(path, other, "object")),
        }
    }

    /// Returns the underlying map with its original keys.
    #[must_use]
    pub fn map(&self) -> &'a Map<String, Value> {
        self.map
    }

    /// Returns the value of a field, treating `null` as absent. An exact name match takes precedence over a
    /// case-insensitive match.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&'a Value> {
        let found = self.map.get(name).or_else(|| {
            self.map
                .iter()
                .find(|(key, _)| same_name(key, name))
                .map(|(_, value)| value)
        });
        found.filter(|value| !value.is_null())
    }

    /// Returns `true` if the field is present and set to `null`.
    #[must_use]
    pub fn is_null(&self, name: &str) -> bool {
        let mut members = self.map.iter();
        members.any(|(key, value)| value.is_null() && same_name(key, name))
    }

    /// Returns the path of a field, for use in error messages.
    #[must_use]
    pub fn path_of(&self, name: &str) -> String {
        if self.path.is_empty() {
            name.to_owned()
        } else {
            format!("{}.{name}", self.path)
        }
    }

    /// Builds an error for a field that has an invalid value.
    #[must_use]
    pub fn bad_value(&self, name: &str, why: impl std::fmt::Display) -> DecodeError {
        DecodeError::Value {
            field: self.path_of(name),
            why: why.to_string(),
        }
    }

    fn type_error(&self, name: &str, found: &Value, wanted: &'static str) -> DecodeError {
        mismatch(self.path_of(name), found, wanted)
    }

    /// Reads a string field. Returns an empty string if the field is absent.
    pub fn text(&self, name: &str) -> Result<String, DecodeError> {
        match self.get(name) {
            None => Ok(String::new()),
            Some(Value::String(text)) => Ok(text.clone()),
            Some(other) => Err(self.type_error(name, other, "string")),
        }
    }

    /// Reads a base64-encoded field. Returns an empty vector if the field is absent.
    pub fn bytes(&self, name: &str) -> Result<Vec<u8>, DecodeError> {
        match self.get(name) {
            None => Ok(Vec::new()),
            Some(Value::String(text)) => base64(text).map_err(|error| self.bad_value(name, error)),
            Some(other) => Err(self.type_error(name, other, "string")),
        }
    }

    /// Reads a boolean field. Returns `false` if the field is absent.
    pub fn flag(&self, name: &str) -> Result<bool, DecodeError> {
        match self.get(name) {
            None => Ok(false),
            Some(Value::Bool(flag)) => Ok(*flag),
            Some(other) => Err(self.type_error(name, other, "bool")),
        }
    }

    /// Reads an unsigned integer field. Returns 0 if the field is absent.
    pub fn unsigned(&self, name: &str) -> Result<u64, DecodeError> {
        match self.get(name) {
            None => Ok(0),
            Some(value) => value
                .as_u64()
                .or_else(|| u64::try_from(whole_float(value)?).ok())
                .ok_or_else(|| self.type_error(name, value, "unsigned integer")),
        }
    }

    /// Reads an unsigned 32-bit integer field. Returns 0 if the field is absent.
    pub fn unsigned32(&self, name: &str) -> Result<u32, DecodeError> {
        let value = self.unsigned(name)?;
        u32::try_from(value).map_err(|_| self.bad_value(name, format_args!("{value} is too large")))
    }

    /// Reads a signed integer field. Returns 0 if the field is absent.
    pub fn signed(&self, name: &str) -> Result<i64, DecodeError> {
        match self.get(name) {
            None => Ok(0),
            Some(value) => value
                .as_i64()
                .or_else(|| whole_float(value))
                .ok_or_else(|| self.type_error(name, value, "integer")),
        }
    }

    /// Reads a duration, given as a Go duration string or as an integer number of nanoseconds. Returns `None` if the
    /// field is absent or an empty string.
    pub fn duration(&self, name: &str) -> Result<Option<Duration>, DecodeError> {
        match self.get(name) {
            None => Ok(None),
            Some(Value::String(text)) if text.is_empty() => Ok(None),
            Some(Value::String(text)) => duration::parse(text)
                .map(Some)
                .map_err(|error| self.bad_value(name, error)),
            Some(value) => match value
                .as_u64()
                .or_else(|| u64::try_from(whole_float(value)?).ok())
            {
                Some(nanos) => Ok(Some(Duration::from_nanos(nanos))),
                None => Err(self.type_error(name, value, "duration")),
            },
        }
    }

    /// Reads a duration field as a string. A string is validated and returned unchanged, and an integer number of
    /// nanoseconds is formatted as a Go duration.
    pub fn duration_text(&self, name: &str) -> Result<String, DecodeError> {
        match self.get(name) {
            Some(Value::String(text)) => {
                self.duration(name)?;
                Ok(text.clone())
            }
            _ => Ok(self
                .duration(name)?
                .map(duration::format)
                .unwrap_or_default()),
        }
    }

    /// Reads a list of strings. Returns an empty list if the field is absent.
    pub fn texts(&self, name: &str) -> Result<Vec<String>, DecodeError> {
        self.items(name)?
            .iter()
            .map(|item| match item {
                Value::String(text) => Ok(text.clone()),
                Value::Null => Ok(String::new()),
                other => Err(self.type_error(name, other, "string")),
            })
            .collect()
    }

    /// Reads a map of strings. Returns an empty map if the field is absent.
    pub fn text_map(&self, name: &str) -> Result<BTreeMap<String, String>, DecodeError> {
        let Some(object) = self.object(name)? else {
            return Ok(BTreeMap::new());
        };
        object
            .map
            .keys()
            .map(|key| Ok((key.clone(), object.text(key)?)))
            .collect()
    }

    /// Reads a nested object. Returns `None` if the field is absent.
    pub fn object(&self, name: &str) -> Result<Option<JsonObject<'a>>, DecodeError> {
        self.get(name)
            .map(|value| JsonObject::at(value, self.path_of(name)))
            .transpose()
    }

    /// Reads a list of objects. Returns an empty list if the field is absent.
    pub fn objects(&self, name: &str) -> Result<Vec<JsonObject<'a>>, DecodeError> {
        let items = self.items(name)?.iter().enumerate();
        items
            .map(|(at, item)| JsonObject::at(item, format!("{}[{at}]", self.path_of(name))))
            .collect()
    }

    /// Reads a list of raw JSON values. Returns an empty slice if the field is absent.
    pub fn items(&self, name: &str) -> Result<&'a [Value], DecodeError> {
        match self.get(name) {
            None => Ok(&[]),
            Some(Value::Array(items)) => Ok(items),
            Some(other) => Err(self.type_error(name, other, "list")),
        }
    }
}

/// Interprets the body as a list of objects. `null` is treated as an empty list.
pub fn rows(value: &Value) -> Result<Vec<JsonObject<'_>>, DecodeError> {
    match value {
        Value::Null => Ok(Vec::new()),
        Value::Array(items) => items
            .iter()
            .enumerate()
            .map(|(at, item)| JsonObject::at(item, format!("[{at}]")))
            .collect(),
        other => Err(mismatch("(body)".to_owned(), other, "list")),
    }
}

/// Decodes base64 as Go does: line breaks are skipped, and the unused bits of the last character can have any value.
pub fn base64(text: &str) -> Result<Vec<u8>, base64::DecodeError> {
    const ENGINE: GeneralPurpose = GeneralPurpose::new(
        &base64::alphabet::STANDARD,
        general_purpose::PAD.with_decode_allow_trailing_bits(true),
    );
    // Try decoding directly first, because most values contain no line breaks and need no copy.
    ENGINE
        .decode(text)
        .or_else(|_| ENGINE.decode(text.replace(['\r', '\n'], "")))
}

/// Converts a float with no fractional part to an integer. Clients that have only one number type send integers such as
/// `8080.0`.
#[must_use]
pub fn whole_float(value: &Value) -> Option<i64> {
    let float = value.as_f64()?;
    (float.fract() == 0.0 && float.abs() < 9e15).then_some(float as i64)
}

fn mismatch(field: String, found: &Value, wanted: &'static str) -> DecodeError {
    let found = match found {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let field = if field.is_empty() {
        "(body)".to_owned()
    } else {
        field
    };
    DecodeError::Type {
        field,
        found,
        wanted,
    }
}

/// Returns `true` if two names are equal ignoring case and underscores, such as `ServiceID` and `service_id`.
#[must_use]
pub fn same_name(written: &str, wanted: &str) -> bool {
    fn folded(name: &str) -> impl Iterator<Item = u8> {
        let letters = name.bytes().filter(|byte| *byte != b'_');
        letters.map(|byte| byte.to_ascii_lowercase())
    }
    folded(written).eq(folded(wanted))
}

/// Normalizes a name by lowercasing it and removing underscores. Names that match under [`same_name`] have the same
/// normalized form.
#[must_use]
pub fn folded_name(name: &str) -> String {
    name.to_ascii_lowercase().replace('_', "")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn field_names_match_ignoring_case_and_underscores() {
        let body = json!({"serviceid": "a", "service_name": "b", "PORT": 3, "Extra": {"x": 1}});
        let object = JsonObject::root(&body).unwrap();
        assert_eq!(object.text("ServiceID").unwrap(), "a");
        assert_eq!(object.text("ServiceName").unwrap(), "b");
        assert_eq!(object.unsigned("Port").unwrap(), 3);
        assert_eq!(object.text("Absent").unwrap(), "");
    }

    #[test]
    fn durations_decode_from_strings_and_nanoseconds() {
        let body = json!({"A": "90s", "B": 1_000_000_000_u64, "C": "", "D": null, "E": "10.0s"});
        let object = JsonObject::root(&body).unwrap();
        assert_eq!(object.duration("A").unwrap(), Some(Duration::from_secs(90)));
        assert_eq!(object.duration("B").unwrap(), Some(Duration::from_secs(1)));
        assert_eq!(object.duration("C").unwrap(), None);
        assert_eq!(object.duration("D").unwrap(), None);
        assert_eq!(object.duration_text("B").unwrap(), "1s");
        assert_eq!(object.duration_text("E").unwrap(), "10.0s");
    }

    #[test]
    fn base64_accepts_line_breaks_and_rejects_spaces() {
        for text in ["aGVsbG8=", "aGVs\nbG8=\n", "a\r\nGVsbG8\r\n=", "aGVsbG9="] {
            assert_eq!(base64(text).unwrap(), b"hello", "{text:?}");
        }
        for text in ["aGVs bG8=", "aGVsbG8", "aGVs-G8="] {
            assert!(base64(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn type_errors_include_field_path() {
        let body = json!({"Service": {"Port": "x", "Tags": [1], "Weights": 4}, "T": "10x"});
        let root = JsonObject::root(&body).unwrap();
        let service = root.object("Service").unwrap().unwrap();
        let check = |error: DecodeError, text: &str| assert_eq!(error.to_string(), text);
        check(
            service.unsigned("Port").unwrap_err(),
            "cannot decode string into field Service.Port of type unsigned integer",
        );
        check(
            service.texts("Tags").unwrap_err(),
            "cannot decode number into field Service.Tags of type string",
        );
        check(
            service.object("Weights").unwrap_err(),
            "cannot decode number into field Service.Weights of type object",
        );
        check(
            root.duration("T").unwrap_err(),
            "field T: time: unknown unit \"x\" in duration \"10x\"",
        );
        check(parse(b"").unwrap_err(), "EOF");
        check(
            rows(&json!({})).unwrap_err(),
            "cannot decode object into field (body) of type list",
        );
    }
}
