//! Reads command input files in HCL, JSON or YAML, in any of the text encodings that editors commonly produce.
//!
//! This module does not interpret the fields of a file.

use std::path::Path;
use std::sync::Arc;

use serde_json::Value;
use weft_catalog::config_entry::form::same_name;
use weft_config::hcl::tree::{HclEntry, HclNode, HclValue, SourceSpan, SourceText};
use weft_config::hcl::{self, ConfigFormat, DuplicateKey, SyntaxError};
use weft_config::{
    AgentConfigProblem, ProblemCode, read_text, read_text_from, resolve_fields, short_message,
};

use super::failure::{CliExit, CliFailure};
use super::input::closest_name;
use super::yaml;

/// Maximum file size. Servers reject larger entries.
const FILE_BYTES_MAX: usize = 512 << 10;
/// Top-level boolean fields of input files other than config entries. In YAML, the field determines whether an unquoted
/// `true` is a boolean or a string.
const BOOLEAN_FIELDS: [&str; 1] = ["ForceWithoutCrossSigning"];

/// The content of a file.
#[derive(Default)]
pub(super) struct ParsedFile {
    /// The file's top-level objects: a single root object, one object per YAML document, or the items of a top-level
    /// list.
    pub(super) documents: Vec<HclNode>,
    pub(super) duplicates: Vec<DuplicateKey>,
}

/// Reads a file with a single object, or standard input for `-`. Errors use the exit code `exit`.
pub(super) fn read(file: &str, exit: CliExit) -> Result<Value, CliFailure> {
    Ok(read_tree(file, exit)?.to_json())
}

/// Like [`read`], but rejects top-level keys that are not in `known`.
pub(super) fn read_with_keys(
    file: &str,
    known: &[&str],
    exit: CliExit,
) -> Result<Value, CliFailure> {
    let object = read_tree(file, exit)?;
    match unknown_key(&object, known) {
        Some(problem) => Err(CliFailure::new(exit, problem.to_string())),
        None => Ok(object.to_json()),
    }
}

fn read_tree(file: &str, exit: CliExit) -> Result<HclNode, CliFailure> {
    let source = source(file, exit)?;
    // Do not include the source line in the error, because these files may contain private keys.
    single_object(&source).map_err(|error| {
        let (line, column) = error.span.line_column();
        let message = short_message(&error.message);
        CliFailure::new(exit, format!("{}:{line}:{column} {message}", source.name))
    })
}

fn single_object(source: &Arc<SourceText>) -> Result<HclNode, SyntaxError> {
    let refuse = |message: String| SyntaxError {
        span: SourceSpan::whole(source),
        message,
    };
    if let Some(message) = size_refusal(source) {
        return Err(refuse(message));
    }
    let parsed = parse(source)?;
    let object = match &parsed.documents[..] {
        [object] if object.as_object().is_some() => resolve_fields(object, &[]),
        _ => {
            return Err(refuse(
                "the file must contain exactly one object".to_owned(),
            ));
        }
    };
    if let Some(duplicate) = parsed.duplicates.iter().chain(&object.duplicates).next() {
        return Err(duplicate.into());
    }
    Ok(object.node.map_members(|entry| {
        if BOOLEAN_FIELDS
            .iter()
            .any(|name| same_name(&entry.key, name))
        {
            entry.node.with_yaml_boolean()
        } else {
            entry.node.clone()
        }
    }))
}

/// Reads a file, or standard input if `file` is `-`.
pub(super) fn source(file: &str, exit: CliExit) -> Result<Arc<SourceText>, CliFailure> {
    let shown = if file == "-" { "standard input" } else { file };
    let text = match file {
        "-" => read_text_from(std::io::stdin().lock()),
        path => read_text(Path::new(path)),
    };
    let text =
        text.map_err(|error| CliFailure::new(exit, format!("cannot read {shown}: {error}")))?;
    Ok(SourceText::text(shown.to_owned(), text))
}

/// Returns an error message if `source` is too large to send to the servers.
pub(super) fn size_refusal(source: &SourceText) -> Option<String> {
    let name = &source.name;
    (source.text.len() > FILE_BYTES_MAX)
        .then(|| format!("{name} is larger than {FILE_BYTES_MAX} bytes, the limit for one request"))
}

/// Parses a file, detecting the format from the file extension or, failing that, from the content.
pub(super) fn parse(source: &Arc<SourceText>) -> Result<ParsedFile, SyntaxError> {
    if !is_yaml(&source.name) {
        let parsed = hcl::read_with_duplicates(source, notation(&source.text));
        if parsed.is_ok() || !starts_like_yaml(&source.text) {
            return parsed.map(|document| ParsedFile {
                documents: vec![document.root],
                duplicates: document.duplicates,
            });
        }
    }
    let (documents, duplicates) = yaml::read(source)
        .or_else(|error| Ok::<_, SyntaxError>((json_list(source).ok_or(error)?, Vec::new())))?;
    Ok(ParsedFile {
        documents: documents.iter().flat_map(HclNode::items).cloned().collect(),
        duplicates,
    })
}

fn notation(text: &str) -> ConfigFormat {
    let start = text.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    if start.starts_with('{') {
        ConfigFormat::Json
    } else {
        ConfigFormat::Hcl
    }
}

/// Parses a JSON list that is not valid YAML, for example because it contains escaped surrogate pairs. Line numbers are
/// preserved.
fn json_list(source: &SourceText) -> Option<Vec<HclNode>> {
    let wrapped = SourceText::text(&source.name, format!("{{\"\":{}}}", source.text));
    let object = hcl::read(&wrapped, ConfigFormat::Json).ok()?;
    Some(object.members().map(|entry| entry.node.clone()).collect())
}

/// Returns `true` if `text` looks like YAML. A JSON list is treated as YAML, because the JSON parser accepts only
/// objects.
fn starts_like_yaml(text: &str) -> bool {
    let lines = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.starts_with('#'));
    let first = lines
        .flat_map(str::split_whitespace)
        .next()
        .unwrap_or_default();
    first.starts_with(['-', '[', '%']) || (first.ends_with(':') && !first.starts_with(['{', '/']))
}

pub(super) fn is_yaml(file: &str) -> bool {
    has_extension(file, ["yaml", "yml"])
}

pub(super) fn has_extension(file: &str, known: [&str; 2]) -> bool {
    let extension = Path::new(file).extension().unwrap_or_default();
    known
        .iter()
        .any(|known| extension.eq_ignore_ascii_case(known))
}

/// Returns the value of the field `name` as a string, or an empty string if the field is missing.
pub(super) fn member_text(node: &HclNode, name: &str) -> Result<String, AgentConfigProblem> {
    let Some(HclEntry {
        key, span, node, ..
    }) = node.member(name)
    else {
        return Ok(String::new());
    };
    match &node.value {
        HclValue::Null => Ok(String::new()),
        HclValue::Text(text) => Ok(text.clone()),
        HclValue::Int(_) | HclValue::Float(_) => Ok(node.span.source_text().to_owned()),
        _ => {
            let message = format!("key {key:?} must be a string, not {}", node.type_name());
            Err(AgentConfigProblem::new(ProblemCode::WrongType, message).at(span))
        }
    }
}

/// Returns an error for the first key of `object` that is not in `known`.
pub(super) fn unknown_key(object: &HclNode, known: &[&str]) -> Option<AgentConfigProblem> {
    let is_unknown = |entry: &&HclEntry| !known.iter().any(|name| same_name(&entry.key, name));
    let HclEntry { key, span, .. } = object.members().find(is_unknown)?;
    let nearest = closest_name(key, known);
    let hint = match nearest {
        Some(name) => format!("did you mean {name:?}?"),
        None => format!("the keys are {}", known.join(", ")),
    };
    let problem = AgentConfigProblem::new(ProblemCode::UnknownKey, format!("unknown key {key:?}"));
    Some(problem.at(span).hint(hint))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(text: &str) -> Result<HclNode, SyntaxError> {
        single_object(&SourceText::text("file", text))
    }

    #[test]
    fn single_object_parses_from_hcl_json_and_yaml() {
        for text in [
            "Provider = \"true\"\nForceWithoutCrossSigning = true",
            r#"{"Provider": "true", "ForceWithoutCrossSigning": true}"#,
            "Provider: true\nForceWithoutCrossSigning: yes",
        ] {
            let expected = json!({"Provider": "true", "ForceWithoutCrossSigning": true});
            assert_eq!(object(text).unwrap().to_json(), expected);
        }
    }

    #[test]
    fn duplicate_keys_and_multiple_documents_are_rejected() {
        for (text, expected) in [
            ("Name = \"a\"\nName = \"b\"", "in lines 1 and 2"),
            ("Name = \"a\"\nname = \"b\"", "in lines 1 and 2"),
            ("Name: a\n---\nName: b", "exactly one object"),
        ] {
            let error = object(text).unwrap_err();
            assert!(error.message.contains(expected), "{error}");
        }
    }

    #[test]
    fn unknown_key_error_suggests_closest_name() {
        let hint = |text| unknown_key(&object(text).unwrap(), &["Name", "Meta"])?.hint;
        assert_eq!(hint("name = \"a\""), None);
        assert_eq!(hint("metadata {}").unwrap(), "did you mean \"Meta\"?");
        assert_eq!(hint("nmae = 1").unwrap(), "did you mean \"Name\"?");
        assert_eq!(hint("owner = 1").unwrap(), "the keys are Name, Meta");
    }
}
