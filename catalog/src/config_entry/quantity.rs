//! Durations and percentages, represented as exact integers instead of floats.
//!
//! Implements parsing, comparison and serialization of [`GoDuration`] and [`SplitWeight`]. The allowed range is
//! validated separately for each field.

use serde_json::Value;
use weft_proto::duration;
use weft_proto::json::JsonWriter;

use super::ConfigEntryError;
use super::form::{ConfigField, EntryReadContext, FieldPath, bad_value, integer, wrong_type};

/// A duration in Go's format: either a string such as `5s` or a number of nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GoDuration {
    /// Duration in nanoseconds. May be negative only in fields where a negative value disables a timeout.
    pub nanos: i64,
}

impl ConfigField for GoDuration {
    fn read(
        value: &Value,
        path: &FieldPath<'_>,
        _: &mut EntryReadContext,
    ) -> Result<Self, ConfigEntryError> {
        let nanos = match value {
            Value::String(text) if text.is_empty() => 0,
            Value::String(text) => {
                duration::parse_nanos(text).map_err(|error| bad_value(path, error))?
            }
            other => integer(other, path)?,
        };
        Ok(Self { nanos })
    }

    fn write(&self, json: &mut JsonWriter) {
        json.string(&duration::format_nanos(self.nanos));
    }

    fn write_nanos(&self, json: &mut JsonWriter) {
        self.nanos.write(json);
    }

    fn is_empty(&self) -> bool {
        self.nanos == 0
    }
}

/// A percentage, stored in hundredths of a percent to avoid floating-point arithmetic. For example, 33.33 % is stored
/// as 3,333.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SplitWeight {
    /// Hundredths of a percent, so 10,000 is 100 %. May be out of range until the entry is validated.
    pub hundredths: i64,
}

impl SplitWeight {
    /// Formats the percentage as a decimal number, such as `33.33` or `90`.
    #[must_use]
    pub fn text(self) -> String {
        let whole = self.hundredths / 100;
        let part = self.hundredths.unsigned_abs() % 100;
        let sign = if self.hundredths < 0 && whole == 0 {
            "-"
        } else {
            ""
        };
        match (part, part % 10) {
            (0, _) => whole.to_string(),
            (_, 0) => format!("{sign}{whole}.{}", part / 10),
            _ => format!("{sign}{whole}.{part:02}"),
        }
    }
}

impl ConfigField for SplitWeight {
    fn read(
        value: &Value,
        path: &FieldPath<'_>,
        _: &mut EntryReadContext,
    ) -> Result<Self, ConfigEntryError> {
        let text = match value {
            Value::Number(number) => number.to_string(),
            Value::String(text) => text.clone(),
            other => return Err(wrong_type(path, other, "a number")),
        };
        hundredths(&text)
            .map(|hundredths| Self { hundredths })
            .ok_or_else(|| {
                bad_value(
                    path,
                    format_args!("{text} is not a percentage such as 33.33"),
                )
            })
    }

    fn write(&self, json: &mut JsonWriter) {
        json.raw(&self.text());
    }

    fn is_empty(&self) -> bool {
        self.hundredths == 0
    }
}

/// Parses a decimal string into hundredths, rounding to the nearest hundredth.
fn hundredths(text: &str) -> Option<i64> {
    let (negative, digits) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text),
    };
    let (whole, part) = digits.split_once('.').unwrap_or((digits, ""));
    let all_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if whole.is_empty() || whole.len() > 9 || !all_digits(whole) || !all_digits(part) {
        return None;
    }
    let digit = |at: usize| {
        part.as_bytes()
            .get(at)
            .map_or(0, |byte| i64::from(byte - b'0'))
    };
    let value =
        whole.parse::<i64>().ok()? * 100 + digit(0) * 10 + digit(1) + i64::from(digit(2) >= 5);
    Some(if negative { -value } else { value })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_parse_and_format_exactly() {
        for (text, expected) in [
            ("33.33", Some(3_333)),
            ("100", Some(10_000)),
            ("0.1", Some(10)),
            ("50.005", Some(5_001)),
            ("-0.5", Some(-50)),
            ("1e2", None),
            ("", None),
            ("4.x", None),
        ] {
            assert_eq!(hundredths(text), expected, "{text}");
        }
        for (hundredths, text) in [
            (3_333, "33.33"),
            (10, "0.1"),
            (-50, "-0.5"),
            (9_000, "90"),
            (105, "1.05"),
        ] {
            assert_eq!(SplitWeight { hundredths }.text(), text);
        }
    }
}
