//! Implements [`ConfigField`] for strings, numbers, collections and the special field types.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use weft_base::excerpt;
use weft_proto::json::JsonWriter;
use weft_proto::json::decode::whole_float;

use super::{
    ConfigField, EntryReadContext, FieldPath, FieldSchema, FieldShape, bad_value, object,
    wrong_type,
};
use crate::config_entry::ConfigEntryError;

/// Maximum nesting depth of lists and maps in a field of type [`OpaqueMap`].
const OPAQUE_DEPTH_MAX: usize = 32;

impl ConfigField for String {
    fn read(
        value: &Value,
        path: &FieldPath<'_>,
        _: &mut EntryReadContext,
    ) -> Result<Self, ConfigEntryError> {
        match value {
            Value::String(text) => Ok(text.clone()),
            Value::Number(number) => Ok(number.to_string()),
            Value::Bool(flag) => Ok(if *flag { "1" } else { "0" }.to_owned()),
            other => Err(wrong_type(path, other, "text")),
        }
    }

    fn write(&self, json: &mut JsonWriter) {
        json.string(self);
    }

    fn is_empty(&self) -> bool {
        self.is_empty()
    }
}

impl ConfigField for bool {
    const SHAPE: FieldShape = FieldShape::Boolean;

    fn read(
        value: &Value,
        path: &FieldPath<'_>,
        _: &mut EntryReadContext,
    ) -> Result<Self, ConfigEntryError> {
        match value {
            Value::Bool(flag) => Ok(*flag),
            Value::Number(number) => Ok(number.as_f64() != Some(0.0)),
            Value::String(text) => match text.as_str() {
                "" | "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
                "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
                _ => Err(bad_value(
                    path,
                    format_args!("{:?} is neither true nor false", excerpt(text)),
                )),
            },
            other => Err(wrong_type(path, other, "true or false")),
        }
    }

    fn write(&self, json: &mut JsonWriter) {
        json.boolean(*self);
    }

    fn is_empty(&self) -> bool {
        !*self
    }
}

pub(crate) fn integer(value: &Value, path: &FieldPath<'_>) -> Result<i64, ConfigEntryError> {
    match value {
        Value::Number(number) => number
            .as_i64()
            .or_else(|| whole_float(value))
            .ok_or_else(|| {
                bad_value(
                    path,
                    format_args!("{number} is not a whole number in range"),
                )
            }),
        Value::String(text) if text.is_empty() => Ok(0),
        Value::String(text) => text.parse().map_err(|_| {
            bad_value(
                path,
                format_args!("{:?} is not a whole number", excerpt(text)),
            )
        }),
        Value::Bool(flag) => Ok(i64::from(*flag)),
        other => Err(wrong_type(path, other, "a number")),
    }
}

impl ConfigField for i64 {
    fn read(
        value: &Value,
        path: &FieldPath<'_>,
        _: &mut EntryReadContext,
    ) -> Result<Self, ConfigEntryError> {
        integer(value, path)
    }

    fn write(&self, json: &mut JsonWriter) {
        json.raw(&self.to_string());
    }

    fn is_empty(&self) -> bool {
        *self == 0
    }
}

impl ConfigField for u32 {
    fn read(
        value: &Value,
        path: &FieldPath<'_>,
        _: &mut EntryReadContext,
    ) -> Result<Self, ConfigEntryError> {
        let number = integer(value, path)?;
        Self::try_from(number).map_err(|_| {
            bad_value(
                path,
                format_args!("{number} is not between 0 and {}", Self::MAX),
            )
        })
    }

    fn write(&self, json: &mut JsonWriter) {
        json.number(u64::from(*self));
    }

    fn is_empty(&self) -> bool {
        *self == 0
    }
}

impl<T: ConfigField> ConfigField for Option<T> {
    const MEMBERS: &'static [FieldSchema] = T::MEMBERS;
    const IS_MAP: bool = T::IS_MAP;
    const SHAPE: FieldShape = T::SHAPE;

    fn read(
        value: &Value,
        path: &FieldPath<'_>,
        reading: &mut EntryReadContext,
    ) -> Result<Self, ConfigEntryError> {
        T::read(value, path, reading).map(Some)
    }

    fn write(&self, json: &mut JsonWriter) {
        match self {
            Some(value) => value.write(json),
            None => json.null(),
        }
    }

    fn write_nanos(&self, json: &mut JsonWriter) {
        match self {
            Some(value) => value.write_nanos(json),
            None => json.null(),
        }
    }

    fn is_empty(&self) -> bool {
        self.is_none()
    }
}

impl<T: ConfigField> ConfigField for Vec<T> {
    const MEMBERS: &'static [FieldSchema] = T::MEMBERS;
    const SHAPE: FieldShape = FieldShape::List;

    fn read(
        value: &Value,
        path: &FieldPath<'_>,
        reading: &mut EntryReadContext,
    ) -> Result<Self, ConfigEntryError> {
        match value {
            Value::Array(items) => items
                .iter()
                .enumerate()
                .map(|(at, item)| match item {
                    Value::Null => Ok(T::default()),
                    item => T::read(item, &FieldPath::Item(path, at), reading),
                })
                .collect(),
            // Treat a single block or value as a one-element list.
            one => Ok(vec![T::read(one, &FieldPath::Item(path, 0), reading)?]),
        }
    }

    fn write(&self, json: &mut JsonWriter) {
        if self.is_empty() {
            json.null();
        } else {
            json.list(self, |json, item| item.write(json));
        }
    }

    fn is_empty(&self) -> bool {
        self.is_empty()
    }
}

impl<T: ConfigField> ConfigField for BTreeMap<String, T> {
    const MEMBERS: &'static [FieldSchema] = T::MEMBERS;
    const IS_MAP: bool = true;

    fn read(
        value: &Value,
        path: &FieldPath<'_>,
        reading: &mut EntryReadContext,
    ) -> Result<Self, ConfigEntryError> {
        let members = object(value, path)?.iter();
        members
            .map(|(key, value)| {
                let read = match value {
                    Value::Null => T::default(),
                    value => T::read(value, &path.member(key), reading)?,
                };
                Ok((key.clone(), read))
            })
            .collect()
    }

    fn write(&self, json: &mut JsonWriter) {
        json.object(|json| {
            for (key, value) in self {
                value.write(json.dynamic_key(key));
            }
        });
    }

    fn is_empty(&self) -> bool {
        self.is_empty()
    }
}

/// A map that is kept as written; weft does not define its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpaqueMap {
    pub map: Map<String, Value>,
}

impl ConfigField for OpaqueMap {
    fn read(
        value: &Value,
        path: &FieldPath<'_>,
        _: &mut EntryReadContext,
    ) -> Result<Self, ConfigEntryError> {
        let mut map = object(value, path)?.clone();
        for value in map.values_mut() {
            normalise_numbers(value, OPAQUE_DEPTH_MAX).map_err(|()| {
                bad_value(
                    path,
                    format_args!("nested deeper than {OPAQUE_DEPTH_MAX} levels"),
                )
            })?;
        }
        Ok(Self { map })
    }

    fn write(&self, json: &mut JsonWriter) {
        if self.map.is_empty() {
            json.null();
            return;
        }
        json.object(|json| {
            for (key, value) in &self.map {
                json.dynamic_key(key).value(value);
            }
        });
    }

    fn is_empty(&self) -> bool {
        self.map.is_empty()
    }
}

/// Recursively converts whole floats such as `3.0` to integers, to match Go's JSON output.
fn normalise_numbers(value: &mut Value, depth: usize) -> Result<(), ()> {
    let Some(depth) = depth.checked_sub(1) else {
        return Err(());
    };
    match value {
        Value::Number(number) if number.is_f64() => {
            let text = number.to_string();
            if let Some(whole) = text
                .strip_suffix(".0")
                .and_then(|text| text.parse::<i64>().ok())
            {
                *value = whole.into();
            }
            Ok(())
        }
        Value::Array(items) => items
            .iter_mut()
            .try_for_each(|item| normalise_numbers(item, depth)),
        Value::Object(map) => map
            .values_mut()
            .try_for_each(|item| normalise_numbers(item, depth)),
        _ => Ok(()),
    }
}

/// A `Namespace` or `Partition` field that preserves an explicit `default`, because the Terraform provider expects to
/// read back the value that it wrote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DefaultScope {
    is_written: bool,
}

impl ConfigField for DefaultScope {
    fn read(
        value: &Value,
        path: &FieldPath<'_>,
        reading: &mut EntryReadContext,
    ) -> Result<Self, ConfigEntryError> {
        if let FieldPath::Member(parent, name) = path {
            reading.unknown(name, value, parent, &[]);
        }
        Ok(Self {
            is_written: value == "default",
        })
    }

    fn write(&self, json: &mut JsonWriter) {
        json.string("default");
    }

    fn is_empty(&self) -> bool {
        !self.is_written
    }
}

/// A field that the server computes: accepted in requests, but not stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ComputedField;

impl ConfigField for ComputedField {
    fn read(
        _: &Value,
        _: &FieldPath<'_>,
        _: &mut EntryReadContext,
    ) -> Result<Self, ConfigEntryError> {
        Ok(Self)
    }

    fn write(&self, json: &mut JsonWriter) {
        json.null();
    }

    fn is_empty(&self) -> bool {
        true
    }
}
