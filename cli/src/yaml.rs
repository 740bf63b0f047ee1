//! Parses YAML into the same syntax tree as HCL and JSON, so that errors include line numbers in all three formats.

use std::collections::HashMap;
use std::str::Chars;
use std::sync::Arc;

use weft_catalog::config_entry::form::same_name;
use weft_config::hcl::tree::{
    EntrySyntax, HclEntry, HclNode, HclObject, HclValue, SourceSpan, SourceText,
};
use weft_config::hcl::{DEPTH_MAX, DuplicateKey, SyntaxError};
use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::{Marker, Scanner, TScalarStyle, TokenType};

/// Maximum number of bytes that anchors and aliases may copy. Without a limit, a small file could expand to gigabytes.
const COPIED_BYTES_MAX: usize = 32 << 20;
/// Fields with free-form content, the only place where an unquoted `true` or `false` is parsed as a boolean.
///
/// Elsewhere the value remains a string, because a string field would store a boolean as "1". Boolean fields convert
/// the string themselves.
const UNTYPED_FIELDS: [&str; 3] = ["config", "arguments", "insertoptions"];
/// Prefix of top-level keys that exist only to define anchors, as in Docker Compose files.
const EXTENSION_PREFIX: &str = "x-";

/// Maximum number of duplicate keys that are recorded.
const DUPLICATES_MAX: usize = 50;

/// Parses YAML. Returns the non-empty documents and any duplicate keys.
pub(super) fn read(
    source: &Arc<SourceText>,
) -> Result<(Vec<HclNode>, Vec<DuplicateKey>), SyntaxError> {
    let offsets = MarkerOffsets::new(&source.text);
    let text = without_tabs_after_colons(&source.text, &offsets);
    let mut reader = YamlReader {
        source,
        parser: Parser::new_from_str(&text),
        offsets,
        anchors: HashMap::new(),
        copied_bytes: 0,
        duplicates: Vec::new(),
    };
    let mut documents = Vec::new();
    while let Some(mut document) = reader.next_node(0)? {
        if let Some(object) = document.as_object() {
            let entries = object.entries();
            let entries = entries.filter(|entry| !entry.key.starts_with(EXTENSION_PREFIX));
            document.value = HclValue::Object(entries.cloned().collect());
            if document.members().next().is_none() {
                continue;
            }
        }
        if document.value != HclValue::Null {
            documents.push(with_untyped_booleans(&document, false));
        }
    }
    Ok((documents, reader.duplicates))
}

/// Replaces a tab after a mapping colon with a space. YAML 1.2 allows the tab, but the parser rejects it. Tabs inside
/// strings are preserved.
fn without_tabs_after_colons(text: &str, offsets: &MarkerOffsets) -> String {
    if !text.contains(":\t") {
        return text.to_owned();
    }
    let mut result = text.to_owned();
    let spaced = text.replace(":\t", ": ");
    for token in Scanner::new(spaced.chars()).filter(|token| token.1 == TokenType::Value) {
        if let Some(colon) = offsets.of(&token.0)
            && text[colon..].starts_with(":\t")
        {
            result.replace_range(colon..colon + 2, ": ");
        }
    }
    result
}

/// Converts unquoted `true` and `false` to booleans inside free-form fields. Must run after alias expansion, because
/// the type of a value depends on where it is used.
fn with_untyped_booleans(node: &HclNode, is_untyped: bool) -> HclNode {
    if let HclValue::List(items) = &node.value {
        let items = items
            .iter()
            .map(|item| with_untyped_booleans(item, is_untyped));
        return node.with_value(HclValue::List(items.collect()));
    }
    match node.unquoted_text() {
        Some("true" | "True" | "TRUE" | "false" | "False" | "FALSE") if is_untyped => {
            node.with_yaml_boolean()
        }
        _ => node.map_members(|entry| {
            let is_field = |name: &&str| same_name(&entry.key, name);
            with_untyped_booleans(
                &entry.node,
                is_untyped || UNTYPED_FIELDS.iter().any(is_field),
            )
        }),
    }
}

/// Converts the parser's character-based positions to byte offsets.
struct MarkerOffsets {
    line_starts: Vec<usize>,
    byte_offsets: Vec<usize>,
}

impl MarkerOffsets {
    fn new(text: &str) -> Self {
        let line_ends = text
            .chars()
            .enumerate()
            .filter(|(_, letter)| *letter == '\n');
        Self {
            line_starts: std::iter::once(0)
                .chain(line_ends.map(|(at, _)| at + 1))
                .collect(),
            byte_offsets: text.char_indices().map(|(at, _)| at).collect(),
        }
    }

    /// Returns the byte offset of `marker`, or `None` if the marker is at the end of the input.
    fn of(&self, marker: &Marker) -> Option<usize> {
        let line = self.line_starts.get(marker.line().saturating_sub(1))?;
        self.byte_offsets.get(line + marker.col()).copied()
    }
}

struct YamlReader<'s> {
    source: &'s Arc<SourceText>,
    parser: Parser<Chars<'s>>,
    offsets: MarkerOffsets,
    anchors: HashMap<usize, HclNode>,
    copied_bytes: usize,
    duplicates: Vec<DuplicateKey>,
}

impl YamlReader<'_> {
    /// Parses the next node. Returns `None` at the end of a sequence, a mapping or the input.
    fn next_node(&mut self, depth: usize) -> Result<Option<HclNode>, SyntaxError> {
        let (event, mut span) = loop {
            match self.parser.next_token() {
                Ok((Event::StreamStart | Event::DocumentStart | Event::DocumentEnd, _)) => {}
                Ok((event, marker)) => break (event, self.span(&marker)),
                Err(why) => return Err(explained_error(&self.span(why.marker()), why.info())),
            }
        };
        if depth > DEPTH_MAX {
            return Err(error(&span, "values are nested too deeply"));
        }
        let (value, anchor) = match event {
            Event::Scalar(.., Some(tag)) if tag.handle == "!" || tag.suffix == "binary" => {
                return Err(error(
                    &span,
                    &format!("the tag !{} is not supported", tag.suffix),
                ));
            }
            Event::Scalar(text, TScalarStyle::Plain, anchor, None) => {
                span.end += text.len();
                (plain_scalar(text), anchor)
            }
            Event::Scalar(text, _, anchor, _) => (HclValue::Text(text), anchor),
            Event::SequenceStart(anchor, _) => {
                let items = std::iter::from_fn(|| self.next_node(depth + 1).transpose());
                (HclValue::List(items.collect::<Result<_, _>>()?), anchor)
            }
            Event::MappingStart(anchor, _) => (HclValue::Object(self.mapping(depth + 1)?), anchor),
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor).cloned();
                let node = node.ok_or_else(|| {
                    error(&span, "an alias cannot refer to a value that contains it")
                })?;
                self.count_copy(&node, depth)?;
                return Ok(Some(node));
            }
            _ => return Ok(None),
        };
        let node = HclNode { span, value };
        if anchor != 0 {
            self.count_copy(&node, depth)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(Some(node))
    }

    fn mapping(&mut self, depth: usize) -> Result<HclObject, SyntaxError> {
        let mut object = HclObject::default();
        let mut merged = Vec::new();
        while let Some(HclNode { span, value }) = self.next_node(depth)? {
            let key = match value {
                HclValue::Text(text) => text,
                HclValue::Int(_) | HclValue::Float(_) => span.source_text().to_owned(),
                _ => return Err(error(&span, "a key must be a string")),
            };
            let node = self
                .next_node(depth)?
                .ok_or_else(|| error(&span, "the key has no value"))?;
            if key == "<<" {
                merged.push(node);
            } else if let Some(first) = object.get(&key) {
                if self.duplicates.len() < DUPLICATES_MAX {
                    self.duplicates.push(DuplicateKey {
                        parents: Vec::new(),
                        replaced: first.with_node(node.with_value(HclValue::Null)),
                        span,
                    });
                }
            } else {
                object.push(HclEntry {
                    key,
                    span,
                    form: EntrySyntax::Attribute,
                    node,
                });
            }
        }
        for node in merged.iter().flat_map(HclNode::items) {
            let HclValue::Object(defaults) = &node.value else {
                return Err(error(&node.span, "only maps can be merged with <<"));
            };
            for entry in defaults.entries() {
                if object.get(&entry.key).is_none() {
                    object.push(HclEntry {
                        form: EntrySyntax::Inherited,
                        ..entry.clone()
                    });
                }
            }
        }
        Ok(object)
    }

    fn count_copy(&mut self, node: &HclNode, depth: usize) -> Result<(), SyntaxError> {
        self.copied_bytes += size_of::<HclEntry>();
        if self.copied_bytes > COPIED_BYTES_MAX || depth > DEPTH_MAX {
            return Err(error(&node.span, "the aliases expand to too much data"));
        }
        match &node.value {
            HclValue::Text(text) => self.copied_bytes += text.len(),
            HclValue::List(items) => items
                .iter()
                .try_for_each(|item| self.count_copy(item, depth + 1))?,
            HclValue::Object(object) => {
                for entry in object.entries() {
                    self.copied_bytes += entry.key.len();
                    self.count_copy(&entry.node, depth + 1)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn span(&self, marker: &Marker) -> SourceSpan {
        let start = self.offsets.of(marker).unwrap_or(self.source.text.len());
        SourceSpan {
            source: Arc::clone(self.source),
            start,
            end: start,
        }
    }
}

/// Parses an unquoted scalar. A number that would not round-trip, such as the version `1.10`, is kept as a string.
/// Numeric fields also accept strings.
fn plain_scalar(text: String) -> HclValue {
    match (text.as_str(), text.parse::<i64>(), text.parse::<f64>()) {
        ("" | "~" | "null" | "Null" | "NULL", ..) => HclValue::Null,
        (_, Ok(number), _) if number.to_string() == text => HclValue::Int(number),
        (.., Ok(number)) if number.is_finite() && format!("{number:?}") == text => {
            HclValue::Float(number)
        }
        _ => HclValue::Text(text),
    }
}

/// Builds a syntax error, adding a hint for two common mistakes with obscure parser messages: an unquoted `*` and tab
/// indentation.
fn explained_error(span: &SourceSpan, message: &str) -> SyntaxError {
    let advice = if span.source.text[span.start..].starts_with('*')
        && message.contains("expected alphabetic")
    {
        "; write \"*\" in quotes"
    } else if message.contains("tab") {
        "; indent with spaces"
    } else {
        ""
    };
    error(span, &format!("{message}{advice}"))
}

fn error(span: &SourceSpan, message: &str) -> SyntaxError {
    SyntaxError {
        span: span.clone(),
        message: message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn scalars_keep_original_spelling_and_merge_keys_are_expanded() {
        let text =
            "---\n---\na: &x {v: 1.10, n: 007, on: true}\nb: {n: 8, <<: *x}\nConfig: {on: true}\n";
        let (documents, _) = read(&SourceText::text("a.yaml", text)).unwrap();
        let expected = json!({
            "a": {"v": "1.10", "n": "007", "on": "true"}, "b": {"v": "1.10", "n": 8, "on": "true"}, "Config": {"on": true},
        });
        assert_eq!(
            Vec::from_iter(documents.iter().map(HclNode::to_json)),
            [expected]
        );
    }

    #[test]
    fn tab_after_colon_is_accepted_and_preserved_in_strings() {
        let text = "ä:\tb\nc:\t\t{d:\te}\nf: \"g:\th\"\ni: |\n  j:\tk\n";
        let (documents, _) = read(&SourceText::text("a.yaml", text)).unwrap();
        let expected = json!({"ä": "b", "c": {"d": "e"}, "f": "g:\th", "i": "j:\tk\n"});
        assert_eq!(documents[0].to_json(), expected);
    }

    #[test]
    fn alias_value_type_depends_on_enclosing_field() {
        let text = "x-a: &a {b: true}\nConfig: *a\nMeta: *a\n";
        let (documents, _) = read(&SourceText::text("a.yaml", text)).unwrap();
        let expected = json!({"Config": {"b": true}, "Meta": {"b": "true"}});
        assert_eq!(documents[0].to_json(), expected);
    }

    #[test]
    fn oversized_recursive_and_custom_tagged_yaml_is_rejected() {
        let doubled = Vec::from_iter((1..40).map(|n| format!("- &a{n} [*a{0}, *a{0}]", n - 1)));
        for (text, expected) in [
            (format!("- &a0 x\n{}", doubled.join("\n")), "too much data"),
            ("- ".repeat(1_000), "nested too deeply"),
            ("&a [*a]".to_owned(), "contains it"),
            ("a: !env HOME".to_owned(), "!env"),
        ] {
            let error = read(&SourceText::text("a.yaml", text)).unwrap_err();
            assert!(error.message.contains(expected), "{error}");
        }
    }
}
