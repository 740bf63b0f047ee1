//! Reads JSON and HCL objects as leniently as Consul does.
//!
//! Keys match in CamelCase or snake_case, ignoring case. The reader also handles HCL's lists of blocks, accepts
//! durations as strings or nanoseconds, and detects unknown keys.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value};
use weft_base::{excerpt, nearest_name};

use super::service::DefinitionError;

/// Maximum number of entries in one list or map of a definition.
const ENTRIES_MAX: usize = 8_192;

/// Policy for handling unknown keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnknownKeys {
    /// Ignore unknown keys. Used for stored definitions, and for request bodies, where the HTTP API reports unknown
    /// keys separately.
    Ignore,
    /// Return an error that suggests the most similar known key. Used for configuration files.
    Refuse,
}

#[cfg(test)]
thread_local! {
    /// Names of all fields that were looked up in this thread, whether they were present or not.
    pub static READ: std::cell::RefCell<std::collections::BTreeSet<String>> = const {
        std::cell::RefCell::new(std::collections::BTreeSet::new())
    };
}

/// Reads the fields of one object, and records which fields were requested so that unknown keys can be detected.
pub struct ObjectReader<'a> {
    path: String,
    values: BTreeMap<String, (&'a str, &'a Value)>,
    known: Vec<&'static str>,
    unknown: UnknownKeys,
}

impl<'a> ObjectReader<'a> {
    /// Opens `value` as an object, treating `null` as an empty object. In configuration files, a list of objects is
    /// merged into a single object, because HCL represents blocks as lists.
    pub fn open(
        path: &str,
        value: &'a Value,
        unknown: UnknownKeys,
    ) -> Result<Self, DefinitionError> {
        let mut values = BTreeMap::new();
        if unknown == UnknownKeys::Ignore && value.is_array() {
            return Err(DefinitionError::WrongType {
                path: path.to_owned(),
                expected: "an object",
                got: kind_of(value),
            });
        }
        for map in objects(path, value)? {
            for (key, value) in map {
                values.insert(normalized_key(key), (key.as_str(), value));
            }
        }
        Ok(Self {
            path: path.to_owned(),
            values,
            known: Vec::new(),
            unknown,
        })
    }

    /// Takes the value of the first of `names` that is present and not `null`.
    pub fn take(&mut self, names: &[&'static str]) -> Option<&'a Value> {
        self.known.extend_from_slice(names);
        #[cfg(test)]
        READ.with_borrow_mut(|read| read.extend(names.iter().map(|name| self.path_of(name))));
        let mut found = None;
        for name in names {
            let taken = self.values.remove(&normalized_key(name));
            found = found.or(taken
                .map(|(_, value)| value)
                .filter(|value| !value.is_null()));
        }
        found
    }

    /// Returns the dotted path of a field, such as `service.check.Port`.
    pub fn path_of(&self, name: &str) -> String {
        if self.path.is_empty() {
            name.to_owned()
        } else {
            format!("{}.{name}", self.path)
        }
    }

    pub fn text(&mut self, names: &[&'static str]) -> Result<String, DefinitionError> {
        match self.take(names) {
            None => Ok(String::new()),
            Some(Value::String(text)) => Ok(text.clone()),
            Some(other) => Err(self.wrong(names[0], "a string", other)),
        }
    }

    pub fn flag(&mut self, names: &[&'static str]) -> Result<bool, DefinitionError> {
        Ok(self.flag_or_absent(names)?.unwrap_or(false))
    }

    pub fn flag_or_absent(
        &mut self,
        names: &[&'static str],
    ) -> Result<Option<bool>, DefinitionError> {
        match self.take(names) {
            None => Ok(None),
            Some(Value::Bool(flag)) => Ok(Some(*flag)),
            Some(other) => Err(self.wrong(names[0], "a boolean", other)),
        }
    }

    pub fn integer(&mut self, names: &[&'static str]) -> Result<Option<i64>, DefinitionError> {
        match self.take(names) {
            None => Ok(None),
            Some(value) => match whole_number(value) {
                Some(number) => Ok(Some(number)),
                None => Err(self.wrong(names[0], "a whole number", value)),
            },
        }
    }

    /// Reads a duration in Go's format (`"1m30s"`) or as an integer number of nanoseconds. Returns zero if the field is
    /// absent.
    pub fn duration(&mut self, names: &[&'static str]) -> Result<Duration, DefinitionError> {
        let Some(value) = self.take(names) else {
            return Ok(Duration::ZERO);
        };
        let parsed = match value {
            Value::String(text) if text.is_empty() => Some(Duration::ZERO),
            Value::String(text) => weft_proto::duration::parse(text).ok(),
            other => whole_number(other)
                .and_then(|n| u64::try_from(n).ok())
                .map(Duration::from_nanos),
        };
        parsed.ok_or_else(|| {
            self.wrong(
                names[0],
                "a duration such as \"10s\", or nanoseconds",
                value,
            )
        })
    }

    pub fn texts(&mut self, names: &[&'static str]) -> Result<Vec<String>, DefinitionError> {
        match self.take(names) {
            None => Ok(Vec::new()),
            // As in Consul, only configuration files may give a single string instead of a list.
            Some(value @ Value::String(_)) if self.unknown == UnknownKeys::Ignore => {
                Err(self.wrong(names[0], "a list of strings", value))
            }
            Some(value) => texts_of(value, || self.path_of(names[0])),
        }
    }

    pub fn text_map(
        &mut self,
        names: &[&'static str],
    ) -> Result<BTreeMap<String, String>, DefinitionError> {
        let Some(value) = self.take(names) else {
            return Ok(BTreeMap::new());
        };
        let mut out = BTreeMap::new();
        for map in objects(&self.path_of(names[0]), value)? {
            for (key, value) in map {
                let text = text_of(value).ok_or_else(|| {
                    self.wrong(&format!("{}.{}", names[0], excerpt(key)), "a string", value)
                })?;
                out.insert(key.clone(), text);
            }
        }
        Ok(out)
    }

    /// Reads a map of string lists, such as `{"K":["a","b"]}`. A single string is read as a list with one entry.
    pub fn header_map(
        &mut self,
        names: &[&'static str],
    ) -> Result<BTreeMap<String, Vec<String>>, DefinitionError> {
        let Some(value) = self.take(names) else {
            return Ok(BTreeMap::new());
        };
        let mut out = BTreeMap::new();
        for map in objects(&self.path_of(names[0]), value)? {
            for (key, value) in map {
                let path = || format!("{}.{}", self.path_of(names[0]), excerpt(key));
                out.insert(key.clone(), texts_of(value, path)?);
            }
        }
        Ok(out)
    }

    /// Reads a list of objects. A single object is read as a list with one entry.
    pub fn list(&mut self, names: &[&'static str]) -> Result<Vec<&'a Value>, DefinitionError> {
        match self.take(names) {
            None => Ok(Vec::new()),
            Some(Value::Array(items)) if items.len() <= ENTRIES_MAX => {
                Ok(items.iter().filter(|item| !item.is_null()).collect())
            }
            Some(Value::Array(items)) => Err(DefinitionError::TooMany {
                path: self.path_of(names[0]),
                count: items.len(),
                max: ENTRIES_MAX,
            }),
            Some(single @ Value::Object(_)) => Ok(vec![single]),
            Some(other) => Err(self.wrong(names[0], "a list of objects", other)),
        }
    }

    /// Returns the path of a key that has not been read, if there is one.
    pub(super) fn first_unread(&self) -> Option<String> {
        let (written, _) = self.values.values().next()?;
        Some(self.path_of(&excerpt(written)))
    }

    /// Checks for unknown keys. Call it after all fields have been read.
    pub fn finish(self) -> Result<(), DefinitionError> {
        if self.unknown == UnknownKeys::Ignore {
            return Ok(());
        }
        let Some((written, _)) = self.values.values().next() else {
            return Ok(());
        };
        let wanted = normalized_key(written);
        let known = self.known.iter().map(|name| (normalized_key(name), *name));
        let nearest = nearest_name(&wanted, known, 3).map(snake);
        Err(DefinitionError::UnknownKey {
            path: self.path_of(&excerpt(written)),
            nearest,
        })
    }

    pub fn wrong(&self, name: &str, expected: &'static str, got: &Value) -> DefinitionError {
        DefinitionError::WrongType {
            path: self.path_of(name),
            expected,
            got: kind_of(got),
        }
    }
}

/// Normalizes a key, so that `EnableTagOverride`, `enable_tag_override` and `enabletagoverride` are equal.
pub(super) fn normalized_key(key: &str) -> String {
    if key.is_ascii() {
        let mut normalized = key.to_ascii_lowercase();
        normalized.retain(|c| c != '_');
        return normalized;
    }
    key.chars()
        .filter(|c| *c != '_')
        .flat_map(char::to_lowercase)
        .collect()
}

fn snake(name: &str) -> String {
    let mut out = String::new();
    let mut before_lower = false;
    for c in name.chars() {
        if c.is_uppercase() && before_lower {
            out.push('_');
        }
        before_lower = c.is_lowercase() || c.is_ascii_digit();
        out.extend(c.to_lowercase());
    }
    out
}

/// Returns the objects in `value`, which may be `null`, a single object, or a list of objects (HCL's representation of
/// blocks).
fn objects<'a>(
    path: &str,
    value: &'a Value,
) -> Result<Vec<&'a Map<String, Value>>, DefinitionError> {
    let wrong = |got: &Value| DefinitionError::WrongType {
        path: path.to_owned(),
        expected: "an object",
        got: kind_of(got),
    };
    let maps: Vec<&Map<String, Value>> = match value {
        Value::Null => Vec::new(),
        Value::Object(map) => vec![map],
        Value::Array(items) => items
            .iter()
            .map(|item| item.as_object().ok_or_else(|| wrong(item)))
            .collect::<Result<_, _>>()?,
        other => return Err(wrong(other)),
    };
    let count = maps.iter().map(|map| map.len()).sum();
    if count > ENTRIES_MAX {
        return Err(DefinitionError::TooMany {
            path: path.to_owned(),
            count,
            max: ENTRIES_MAX,
        });
    }
    Ok(maps)
}

/// Converts a list or map element to a string. As in Go, `null` becomes an empty string.
fn text_of(value: &Value) -> Option<String> {
    value
        .as_str()
        .or(value.is_null().then_some(""))
        .map(str::to_owned)
}

/// Reads a list of strings or a single string. `path` identifies the value in error messages.
fn texts_of(value: &Value, path: impl Fn() -> String) -> Result<Vec<String>, DefinitionError> {
    let wrong = |path, expected, got| DefinitionError::WrongType {
        path,
        expected,
        got: kind_of(got),
    };
    match value {
        Value::Null => Ok(Vec::new()),
        Value::String(text) => Ok(vec![text.clone()]),
        Value::Array(items) if items.len() > ENTRIES_MAX => Err(DefinitionError::TooMany {
            path: path(),
            count: items.len(),
            max: ENTRIES_MAX,
        }),
        Value::Array(items) => {
            let texts = items.iter().enumerate().map(|(index, item)| {
                text_of(item).ok_or_else(|| wrong(format!("{}[{index}]", path()), "a string", item))
            });
            texts.collect()
        }
        other => Err(wrong(path(), "a list of strings", other)),
    }
}

/// Reads an integer. Also accepts floats without a fractional part, which HCL and some clients produce.
fn whole_number(value: &Value) -> Option<i64> {
    let Value::Number(number) = value else {
        return None;
    };
    number.as_i64().or_else(|| {
        let float = number.as_f64()?;
        #[expect(clippy::cast_possible_truncation, reason = "whole and within 2^53")]
        (float.fract() == 0.0 && float.abs() < 9e15).then_some(float as i64)
    })
}

fn kind_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    }
}
