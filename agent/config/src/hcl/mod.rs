//! Parses configuration in HCL 1 (the version that Consul uses) and in JSON, preserving the source positions of keys
//! and values.
//!
//! The parser performs no I/O and is independent of the configuration schema.
//!
//! See "Syntax" in the documentation of hashicorp/hcl version 1, and RFC 8259 for JSON.

mod duplicate;
mod reader;
mod text;
pub mod tree;

#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use duplicate::{DuplicateKey, both_lines};
use tree::{HclNode, SourceSpan, SourceText};

/// Maximum nesting of blocks, lists and objects.
pub const DEPTH_MAX: usize = 64;
/// Maximum size of one configuration source.
pub const SOURCE_SIZE_MAX_BYTES: usize = 8 * 1024 * 1024;

/// Syntax of a configuration text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigFormat {
    /// HCL 1. As in Consul, a text that starts with `{` is read as JSON, but comments and trailing commas are allowed.
    Hcl,
    /// JSON (RFC 8259).
    Json,
}

/// Error returned when the input violates the grammar. No partial result is available.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SyntaxError {
    pub span: SourceSpan,
    /// Description of the expected and the actual input.
    pub message: String,
}

impl From<&DuplicateKey> for SyntaxError {
    fn from(duplicate: &DuplicateKey) -> Self {
        Self {
            span: duplicate.span.clone(),
            message: duplicate.to_string(),
        }
    }
}

/// A parsed document and its duplicate keys. For a duplicate key, `root` contains the last value.
#[derive(Clone, Debug, PartialEq)]
pub struct HclDocument {
    pub root: HclNode,
    pub duplicates: Vec<DuplicateKey>,
}

/// Parses a source into an object, recording the source position of each entry. Repeated blocks become a list.
///
/// # Errors
///
/// Returns a [`SyntaxError`] in the same cases as [`read_with_duplicates`], and for the first duplicate key.
pub fn read(source: &Arc<SourceText>, format: ConfigFormat) -> Result<HclNode, SyntaxError> {
    let document = read_with_duplicates(source, format)?;
    match document.duplicates.first() {
        Some(duplicate) => Err(duplicate.into()),
        None => Ok(document.root),
    }
}

/// Like [`read`], but returns duplicate keys for the caller to report.
///
/// # Errors
///
/// Returns a [`SyntaxError`] if the input violates the grammar, is nested deeper than [`DEPTH_MAX`], or is longer than
/// [`SOURCE_SIZE_MAX_BYTES`].
pub fn read_with_duplicates(
    source: &Arc<SourceText>,
    format: ConfigFormat,
) -> Result<HclDocument, SyntaxError> {
    parser(source, format)?.document()
}

/// Like [`read`], but also rejects a key that is used as both an attribute and a block.
///
/// # Errors
///
/// Returns a [`SyntaxError`] in the same cases as [`read`], and at the second occurrence of such a key.
pub fn read_unique(source: &Arc<SourceText>, format: ConfigFormat) -> Result<HclNode, SyntaxError> {
    Ok(parser(source, format)?.with_unique_keys().document()?.root)
}

fn parser(
    source: &Arc<SourceText>,
    format: ConfigFormat,
) -> Result<reader::HclParser<'_>, SyntaxError> {
    if source.text.len() > SOURCE_SIZE_MAX_BYTES {
        let span = SourceSpan {
            source: Arc::clone(source),
            start: 0,
            end: 0,
        };
        let message = format!(
            "the text has {} bytes; the limit is {SOURCE_SIZE_MAX_BYTES}",
            source.text.len()
        );
        return Err(SyntaxError { span, message });
    }
    Ok(reader::HclParser::new(source, format == ConfigFormat::Json))
}
