//! Shared helpers for parsing arguments and files: value arguments, base64 decoding, duplicate key detection, and
//! unknown field messages.

use std::io::Read;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use weft_base::json_keys::duplicate_keys;
use weft_base::{excerpt, likely_edits, nearest_name};

use crate::failure::{CliExit, CliFailure};

/// Decodes base64. Like Go, ignores the line breaks that `base64` and `openssl` insert.
pub(crate) fn decode_base64(text: &[u8]) -> Result<Vec<u8>, base64::DecodeError> {
    STANDARD.decode(unwrapped_base64(&String::from_utf8_lossy(text)))
}

/// Joins the lines of base64 text, and removes the whitespace around each line.
pub(crate) fn unwrapped_base64(text: &str) -> String {
    text.split(['\r', '\n']).map(str::trim_ascii).collect()
}

/// Returns an error if a JSON object contains a duplicate key. The error includes both line numbers.
pub fn refuse_duplicate_keys(json: &str) -> Result<(), String> {
    match duplicate_keys(json).first() {
        Some(duplicate) => Err(format!("{duplicate}; remove one of them")),
        None => Ok(()),
    }
}

/// Returns the known name that is most similar to `written`, ignoring case.
pub(crate) fn closest_name<'k>(written: &str, known: &[&'k str]) -> Option<&'k str> {
    let written = written.to_lowercase();
    let names = || known.iter().map(|name| (name.to_lowercase(), *name));
    // Fall back to a prefix match, because a longer form such as `metadata` for `Meta` exceeds the edit distance limit.
    let abbreviation = || names().find(|(folded, _)| written.starts_with(folded));
    nearest_name(&written, names(), likely_edits(&written)).or_else(|| Some(abbreviation()?.1))
}

/// Builds the message for an unknown field. It suggests the closest known name, or lists all known names if no name is
/// similar.
pub(crate) fn unknown_field(written: &str, known: &[&str]) -> String {
    let shown = excerpt(written);
    match closest_name(written, known) {
        Some(name) => format!("unknown field {shown:?} (did you mean {name:?}?)"),
        None => format!("unknown field {shown:?} (known: {})", known.join(", ")),
    }
}

/// Reads a value argument. `@file` reads a file, `-` reads standard input, and anything else is used literally.
pub(crate) fn read_value_argument(text: &str) -> Result<Vec<u8>, CliFailure> {
    let unreadable = |what: &str, error: std::io::Error| {
        CliFailure::new(
            CliExit::Negative,
            format!("Error! cannot read {what}: {error}"),
        )
    };
    if text == "-" {
        let mut all = Vec::new();
        std::io::stdin()
            .lock()
            .read_to_end(&mut all)
            .map_err(|error| unreadable("standard input", error))?;
        return Ok(all);
    }
    match text.strip_prefix('@') {
        Some(path) => std::fs::read(path).map_err(|error| unreadable(path, error)),
        None => Ok(text.as_bytes().to_vec()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_decoding_ignores_line_breaks() {
        for text in ["b25lIHR3bw==", "b25l\nIHR3bw==\n", "b2\r\n  5lIHR3bw=\r\n="] {
            assert_eq!(decode_base64(text.as_bytes()).unwrap(), b"one two");
        }
        for text in [&b"some text"[..], b"b25", b"b25l\xff"] {
            assert!(decode_base64(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn unknown_field_message_suggests_closest_name() {
        let known = ["Action", "Meta"];
        assert_eq!(
            unknown_field("actoin", &known),
            r#"unknown field "actoin" (did you mean "Action"?)"#
        );
        assert_eq!(
            unknown_field("x", &known),
            r#"unknown field "x" (known: Action, Meta)"#
        );
    }
}
