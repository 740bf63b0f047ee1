//! Parses configuration texts in HCL 1, the version that Consul uses, and in JSON.
//!
//! Owns: the grammar, and the source positions of keys and values.
//! Never: opens a file, or knows which keys exist.
//! Source: hashicorp/hcl (version 1), "Syntax"; RFC 8259 for JSON.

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
/// Maximum length of one text.
pub const SOURCE_SIZE_MAX_BYTES: usize = 8 * 1024 * 1024;

/// Syntax of a configuration text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigFormat {
    /// HCL 1. As in Consul, a text that starts with `{` is read as JSON, but comments and trailing commas are allowed.
    Hcl,
    /// JSON (RFC 8259).
    Json,
}

/// The text does not follow its grammar; nothing was read from it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SyntaxError {
    pub span: SourceSpan,
    /// What was found, and what was expected.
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

/// A parsed text, in which the last value of a duplicate key counts.
#[derive(Clone, Debug, PartialEq)]
pub struct HclDocument {
    pub root: HclNode,
    pub duplicates: Vec<DuplicateKey>,
}

/// Parses a whole text into an object whose entries have source positions. Repeated blocks become a list.
///
/// # Errors
/// Those of [`read_with_duplicates`], and [`SyntaxError`] at the first duplicate key.
pub fn read(source: &Arc<SourceText>, format: ConfigFormat) -> Result<HclNode, SyntaxError> {
    let document = read_with_duplicates(source, format)?;
    match document.duplicates.first() {
        Some(duplicate) => Err(duplicate.into()),
        None => Ok(document.root),
    }
}

/// Like [`read`], but leaves duplicate keys for the caller to report.
///
/// # Errors
/// [`SyntaxError`] at the first position that does not follow the grammar or is nested deeper than [`DEPTH_MAX`], or if
/// the text is longer than [`SOURCE_SIZE_MAX_BYTES`].
pub fn read_with_duplicates(
    source: &Arc<SourceText>,
    format: ConfigFormat,
) -> Result<HclDocument, SyntaxError> {
    parser(source, format)?.document()
}

/// Like [`read`], but also refuses a key that is both an attribute and a block.
///
/// # Errors
/// Those of [`read`], and [`SyntaxError`] at the second occurrence of such a key.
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
