//! A recursive descent parser for both HCL 1 and JSON.
//!
//! Parses keys, values, blocks and lists. String literals are decoded by the `text` module.

use std::sync::Arc;

use weft_base::excerpt;
use winnow::Parser;
use winnow::stream::{LocatingSlice, Location, Stream};
use winnow::token::take_while;

use super::tree::{EntrySyntax, HclEntry, HclNode, HclObject, HclValue, SourceSpan, SourceText};
use super::{DEPTH_MAX, DuplicateKey, HclDocument, SyntaxError, both_lines, text};

/// Maximum number of duplicate keys in a text. Each is kept in memory with its path.
const DUPLICATES_MAX: usize = 10_000;

/// The remaining input, with its offset from the start of the source.
pub(super) type HclInput<'s> = LocatingSlice<&'s str>;

/// A syntax error with byte offsets, not yet associated with its source.
#[derive(Debug)]
pub(super) struct ParseFailure {
    pub(super) start: usize,
    pub(super) end: usize,
    pub(super) message: String,
}

pub(super) type ParseResult<T> = Result<T, ParseFailure>;

pub(super) struct HclParser<'s> {
    source: &'s Arc<SourceText>,
    input: HclInput<'s>,
    /// Whether to accept strict JSON only (RFC 8259).
    strict_json: bool,
    /// Whether strings follow JSON's rules, where `${` has no special meaning.
    json_strings: bool,
    /// Whether to reject a repeated key instead of using its last value.
    unique_keys: bool,
    depth: usize,
    /// Keys and labels of the enclosing blocks at the current position.
    parents: Vec<String>,
    duplicates: Vec<DuplicateKey>,
}

impl<'s> HclParser<'s> {
    pub(super) fn new(source: &'s Arc<SourceText>, strict_json: bool) -> Self {
        Self {
            source,
            input: LocatingSlice::new(source.text.as_str()),
            strict_json,
            json_strings: strict_json,
            unique_keys: false,
            depth: 0,
            parents: Vec::new(),
            duplicates: Vec::new(),
        }
    }

    /// Makes the parser reject repeated keys.
    pub(super) fn with_unique_keys(mut self) -> Self {
        self.unique_keys = true;
        self
    }

    /// Parses the whole text.
    pub(super) fn document(mut self) -> Result<HclDocument, SyntaxError> {
        self.parse_root()
            .map(|object| HclDocument {
                root: HclNode {
                    span: SourceSpan::whole(self.source),
                    value: HclValue::Object(object),
                },
                duplicates: self.duplicates,
            })
            .map_err(|f| SyntaxError {
                span: SourceSpan {
                    source: Arc::clone(self.source),
                    start: f.start,
                    end: f.end,
                },
                message: f.message,
            })
    }

    fn parse_root(&mut self) -> ParseResult<HclObject> {
        self.skip_blank()?;
        if !self.strict_json && self.peek() != Some('{') {
            return self.entries(None);
        }
        self.json_strings = true;
        let start = self.offset();
        let node = self.value()?;
        self.skip_blank()?;
        if self.peek().is_some() {
            return Err(self.unexpected("the end of the text"));
        }
        match node.value {
            HclValue::Object(object) => Ok(object),
            _ => Err(self.failure(
                start,
                format!("expected an object, found {}", node.type_name()),
            )),
        }
    }

    /// Parses entries up to `close`, or up to the end of the text.
    fn entries(&mut self, close: Option<char>) -> ParseResult<HclObject> {
        let mut object = HclObject::default();
        loop {
            self.skip_blank()?;
            match (self.peek(), close) {
                (None, None) => return Ok(object),
                (None, Some(_)) => return Err(self.unexpected("\"}\"")),
                (Some(c), Some(end)) if c == end => {
                    self.skip();
                    return Ok(object);
                }
                _ => {}
            }
            let entry = self.entry()?;
            self.add(&mut object, entry)?;
            self.separator(close)?;
        }
    }

    fn add(&mut self, object: &mut HclObject, entry: HclEntry) -> ParseResult<()> {
        let span = entry.span.clone();
        let refuse = |message: String| ParseFailure {
            start: span.start,
            end: span.end,
            message,
        };
        if self.unique_keys
            && let Some(first) = conflicting_entry(object, &entry)
        {
            let lines = both_lines(&first.span, &span);
            let key = excerpt(&entry.key);
            return Err(refuse(format!("\"{key}\" is set twice{lines}; keep one")));
        }
        let Some(replaced) = object.push(entry) else {
            return Ok(());
        };
        if self.duplicates.len() >= DUPLICATES_MAX {
            return Err(refuse(format!(
                "more than {DUPLICATES_MAX} keys are set twice"
            )));
        }
        self.duplicates.push(DuplicateKey {
            parents: self.parents.clone(),
            replaced,
            span,
        });
        Ok(())
    }

    /// Skips the comma between two entries, which is optional in HCL and mandatory in JSON.
    fn separator(&mut self, close: Option<char>) -> ParseResult<()> {
        self.skip_blank()?;
        if self.peek() == Some(',') {
            self.skip();
            self.skip_blank()?;
            if self.strict_json && self.peek() == close {
                return Err(self.unexpected("another key (JSON allows no trailing comma)"));
            }
        } else if self.strict_json && self.peek() != close {
            return Err(self.unexpected("\",\" or \"}\""));
        }
        Ok(())
    }

    fn entry(&mut self) -> ParseResult<HclEntry> {
        let (key, span) = self.key()?;
        self.parents.push(excerpt(&key).into_owned());
        let entry = self.entry_with_key(key, span);
        self.parents.pop();
        entry
    }

    fn entry_with_key(&mut self, key: String, span: SourceSpan) -> ParseResult<HclEntry> {
        self.skip_blank()?;
        match self.peek() {
            Some(c) if c == ':' || c == '=' && !self.strict_json => {
                self.skip();
                Ok(HclEntry {
                    key,
                    span,
                    form: EntrySyntax::Attribute,
                    node: self.value()?,
                })
            }
            Some('{') if !self.strict_json => Ok(HclEntry {
                key,
                span,
                form: EntrySyntax::Block,
                node: self.value()?,
            }),
            Some(c) if !self.strict_json && starts_key(c) => {
                let node = self.nested(|reader| reader.labelled())?;
                Ok(HclEntry {
                    key,
                    span,
                    form: EntrySyntax::Labelled,
                    node,
                })
            }
            _ if self.strict_json => Err(self.unexpected(&format!("\":\" after key \"{key}\""))),
            _ => Err(self.unexpected(&format!("\"=\" or \"{{\" after key \"{key}\""))),
        }
    }

    /// Parses `"label" { … }` or `"label" "label" { … }` into an object with one entry.
    fn labelled(&mut self) -> ParseResult<HclNode> {
        let start = self.offset();
        let (key, span) = self.key()?;
        self.skip_blank()?;
        self.parents.push(excerpt(&key).into_owned());
        let (form, node) = match self.peek() {
            Some('{') => (EntrySyntax::Block, self.value()?),
            Some(c) if starts_key(c) => (
                EntrySyntax::Labelled,
                self.nested(|reader| reader.labelled())?,
            ),
            // Do not include the label in the message, because it may be a secret value after a missing "=".
            _ => return Err(self.unexpected("\"{\" after the label, or \"=\" before it")),
        };
        self.parents.pop();
        let object = HclObject::from(HclEntry {
            key,
            span,
            form,
            node,
        });
        Ok(HclNode {
            span: self.span(start),
            value: HclValue::Object(object),
        })
    }

    fn key(&mut self) -> ParseResult<(String, SourceSpan)> {
        let start = self.offset();
        match self.peek() {
            Some('"') => {
                let key = text::quoted(&mut self.input, self.json_strings)?;
                Ok((key, self.span(start)))
            }
            Some(c) if !self.strict_json && starts_key(c) => {
                let word = self.take(|c| c.is_alphanumeric() || matches!(c, '_' | '-' | '.'));
                Ok((word.to_owned(), self.span(start)))
            }
            _ => Err(self.unexpected(if self.strict_json {
                "a key in double quotes"
            } else {
                "a key"
            })),
        }
    }

    fn value(&mut self) -> ParseResult<HclNode> {
        self.skip_blank()?;
        let start = self.offset();
        let value = match self.peek() {
            Some('"') => HclValue::Text(text::quoted(&mut self.input, self.json_strings)?),
            Some('<') if !self.strict_json => HclValue::Text(text::heredoc(&mut self.input)?),
            Some('{') => self.nested(|reader| {
                reader.skip();
                reader.entries(Some('}')).map(HclValue::Object)
            })?,
            Some('[') => self.nested(Self::list)?,
            Some(c) if c.is_ascii_digit() || matches!(c, '-' | '+' | '.') => self.number()?,
            Some(c) if c.is_alphabetic() => self.literal()?,
            _ => return Err(self.unexpected("a value")),
        };
        Ok(HclNode {
            span: self.span(start),
            value,
        })
    }

    fn list(&mut self) -> ParseResult<HclValue> {
        self.skip();
        let mut items = Vec::new();
        loop {
            self.skip_blank()?;
            // HCL 1 ignores extra commas, which loops in templates often produce.
            if self.peek() == Some(',') && !self.strict_json {
                self.skip();
                continue;
            }
            if self.peek() == Some(']') {
                if self.strict_json && !items.is_empty() {
                    return Err(self.unexpected("another value (JSON allows no trailing comma)"));
                }
                self.skip();
                return Ok(HclValue::List(items));
            }
            items.push(self.value()?);
            self.skip_blank()?;
            match self.peek() {
                Some(',') => self.skip(),
                Some(']') => {
                    self.skip();
                    return Ok(HclValue::List(items));
                }
                _ => return Err(self.unexpected("\",\" or \"]\"")),
            }
        }
    }

    fn literal(&mut self) -> ParseResult<HclValue> {
        let start = self.offset();
        match self.take(|c| c.is_alphanumeric() || matches!(c, '_' | '-' | '.')) {
            "true" => Ok(HclValue::Bool(true)),
            "false" => Ok(HclValue::Bool(false)),
            "null" => Ok(HclValue::Null),
            other => {
                let lower = other.to_lowercase();
                let fix = match lower.as_str() {
                    "true" | "false" | "null" => format!("write {lower}"),
                    _ => "put text in double quotes".to_owned(),
                };
                let message = format!("expected a value, found the bare word {other}; {fix}");
                Err(self.failure(start, message))
            }
        }
    }

    fn number(&mut self) -> ParseResult<HclValue> {
        let start = self.offset();
        let word = self.take(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '+' | '.'));
        let bad = || ParseFailure {
            start,
            end: start + word.len(),
            message: format!("\"{word}\" is not a number"),
        };
        if self.strict_json && !json_number(word) {
            return Err(bad());
        }
        let (sign, digits) = word.strip_prefix('-').map_or((1, word), |rest| (-1, rest));
        if let Some(hexadecimal) = digits
            .strip_prefix("0x")
            .or_else(|| digits.strip_prefix("0X"))
        {
            return i64::from_str_radix(hexadecimal, 16)
                .map(|n| HclValue::Int(sign * n))
                .map_err(|_| bad());
        }
        if let Ok(whole) = word.parse::<i64>() {
            return Ok(HclValue::Int(whole));
        }
        let decimal = digits.starts_with(|c: char| c.is_ascii_digit() || c == '.');
        match word.parse::<f64>() {
            Ok(float) if decimal && float.is_finite() => Ok(HclValue::Float(float)),
            _ => Err(bad()),
        }
    }

    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> ParseResult<T>) -> ParseResult<T> {
        if self.depth >= DEPTH_MAX {
            return Err(self.failure(
                self.offset(),
                format!("nested deeper than {DEPTH_MAX} levels"),
            ));
        }
        self.depth += 1;
        let result = read(self);
        self.depth -= 1;
        result
    }

    /// Skips white space and, in HCL, comments.
    fn skip_blank(&mut self) -> ParseResult<()> {
        loop {
            // U+FEFF, the byte-order mark, also occurs inside texts that were concatenated from several files.
            self.take(|c| matches!(c, ' ' | '\t' | '\n' | '\u{feff}'));
            let rest: &str = &self.input;
            if self.strict_json {
                return Ok(());
            } else if rest.starts_with('#') || rest.starts_with("//") {
                self.take(|c| c != '\n');
            } else if rest.starts_with("/*") {
                let Some(length) = rest.find("*/") else {
                    let at = self.offset();
                    return Err(ParseFailure {
                        start: at,
                        end: at + 2,
                        message: "this comment is not closed with \"*/\"".into(),
                    });
                };
                self.input.next_slice(length + 2);
            } else {
                return Ok(());
            }
        }
    }

    fn take(&mut self, wanted: impl Fn(char) -> bool) -> &'s str {
        let taken: Result<&'s str, winnow::error::EmptyError> =
            take_while(0.., wanted).parse_next(&mut self.input);
        taken.unwrap_or_default()
    }

    fn peek(&self) -> Option<char> {
        self.input.chars().next()
    }

    fn skip(&mut self) {
        self.input.next_token();
    }

    fn offset(&self) -> usize {
        self.input.current_token_start()
    }

    fn span(&self, start: usize) -> SourceSpan {
        SourceSpan {
            source: Arc::clone(self.source),
            start,
            end: self.offset(),
        }
    }

    fn failure(&self, start: usize, message: String) -> ParseFailure {
        ParseFailure {
            start,
            end: self.offset().max(start),
            message,
        }
    }

    fn unexpected(&self, wanted: &str) -> ParseFailure {
        let at = self.offset();
        let (end, found) = match self.peek() {
            None => (at, "the end of the text".to_owned()),
            Some(c) => (at + c.len_utf8(), format!("\"{}\"", c.escape_debug())),
        };
        let cause = likely_cause(&self.input, self.strict_json)
            .map_or_else(String::new, |cause| format!(" ({cause})"));
        ParseFailure {
            start: at,
            end,
            message: format!("expected {wanted}, found {found}{cause}"),
        }
    }
}

/// Returns a hint about the likely cause of the unexpected character at the start of `rest`.
fn likely_cause(rest: &str, json: bool) -> Option<&'static str> {
    Some(match rest.chars().next()? {
        '\u{a0}' | '\u{2007}' | '\u{202f}' | '\u{3000}' => {
            "a special space, as in text copied from a web page: replace it with a plain space"
        }
        '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{ad}' => {
            "an invisible character, as in text copied from a web page: delete it"
        }
        '\u{2018}'..='\u{201f}' | '\u{ab}' | '\u{bb}' => "a typographic quote: type \"",
        '\'' => "put text in double quotes",
        '`' => "a Markdown fence is not part of the file: delete it",
        c if c.is_control() => "a control character, as copied from a terminal: delete it",
        '/' | '#' if json => "JSON does not allow comments; use a .hcl file if you need them",
        _ => return None,
    })
}

/// Returns the existing entry in `object` that conflicts with `entry`. Two blocks with the same key do not conflict,
/// because they are collected into a list.
fn conflicting_entry<'o>(object: &'o HclObject, entry: &HclEntry) -> Option<&'o HclEntry> {
    let is_value = |entry: &HclEntry| entry.form == EntrySyntax::Attribute;
    object
        .get(&entry.key)
        .filter(|old| is_value(old) || is_value(entry))
}

fn starts_key(c: char) -> bool {
    c == '"' || c == '_' || c.is_alphabetic()
}

/// Returns `true` if `word` is a valid JSON number (RFC 8259 §6): no leading zeros, no `+`, and digits on both sides of
/// the decimal point.
fn json_number(word: &str) -> bool {
    let digits = word.strip_prefix('-').unwrap_or(word);
    let whole = digits.split(['.', 'e', 'E']).next().unwrap_or_default();
    let leading_zero = whole.len() > 1 && whole.starts_with('0');
    let all_digits = !whole.is_empty() && whole.bytes().all(|b| b.is_ascii_digit());
    let bare_point = digits.ends_with('.') || digits.contains(".e") || digits.contains(".E");
    all_digits && !leading_zero && !bare_point
}
