//! Parses and evaluates the expressions of the `filter=` query parameter.
//!
//! Defines the grammar and the semantics of each operator for each field type. Records are not converted to JSON; a
//! [`Selectable`] returns only the requested field.
//!
//! See the Consul HTTP API, "Filtering".

mod lexer;
mod parser;
mod patterns;
mod selectors;

use std::collections::BTreeMap;

use regex::Regex;
use weft_proto::compact_map::CompactMap;

use patterns::PatternBudget;

/// Maximum length of an expression: 4 KiB.
pub const FILTER_BYTES_MAX: usize = 4 << 10;
/// Maximum depth of nested parentheses and negations.
pub const FILTER_DEPTH_MAX: usize = 32;

/// Error returned for an invalid filter expression.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordFilterError {
    /// The expression is longer than [`FILTER_BYTES_MAX`].
    #[error("filter of {found} bytes is longer than {FILTER_BYTES_MAX} bytes")]
    TooLong {
        /// Length of the expression in bytes.
        found: usize,
    },
    /// The expression nests deeper than [`FILTER_DEPTH_MAX`].
    #[error("1:{column} ({offset}): filter nests deeper than {FILTER_DEPTH_MAX} levels")]
    TooDeep {
        /// Byte position, starting at 1.
        column: usize,
        /// Byte position, starting at 0.
        offset: usize,
    },
    /// A syntax error.
    #[error("1:{column} ({offset}): expected {expected}, found {found}")]
    Syntax {
        /// Byte position, starting at 1.
        column: usize,
        /// Byte position, starting at 0.
        offset: usize,
        expected: &'static str,
        found: String,
    },
    /// The selector does not name a field of the record type.
    #[error("Selector \"{selector}\" is not valid")]
    Selector {
        /// The selector in dotted notation.
        selector: String,
    },
    /// The operator cannot be used with this field.
    #[error("Invalid match operator \"{operator}\" for selector \"{selector}\"")]
    Operator {
        /// The selector in dotted notation.
        selector: String,
        operator: &'static str,
    },
    /// The value has the wrong type for this field.
    #[error("Failed to convert value \"{value}\" for selector \"{selector}\" to {wanted}")]
    Value {
        /// The selector in dotted notation.
        selector: String,
        value: String,
        /// The expected type: `a number` or `a boolean`.
        wanted: &'static str,
    },
    /// The pattern of `matches` is not a valid RE2 expression.
    #[error("Failed to compile regular expression \"{pattern}\"")]
    Pattern { pattern: String },
    /// The pattern of `matches` exceeds a size limit, either alone or together with the filter's other patterns.
    #[error(
        "Failed to compile regular expression \"{pattern}\": the filter's patterns are too large; use fewer repetitions, or fewer character classes with (?i)"
    )]
    TooCostly { pattern: String },
}

/// The type of a selected field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SelectorType {
    Text,
    /// An integer.
    Number,
    Bool,
    /// A list of strings.
    List,
    /// A list of records, which can only be tested for being empty.
    Records,
    /// A map with string keys.
    Map,
}

/// The value of a selected field in one record.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SelectedValue<'a> {
    Text(&'a str),
    /// An integer.
    Number(i64),
    Bool(bool),
    /// A list of strings.
    Texts(&'a [String]),
    /// A map with string values.
    Map(&'a BTreeMap<String, String>),
    /// A `CompactMap` field of a node or service, such as `Meta`.
    CompactMap(&'a CompactMap),
    /// The keys of a map or the element names of a list, used for collections that cannot be represented by the other
    /// variants.
    Names(&'a [&'a str]),
    /// The map does not have the selected key.
    Missing,
}

/// A record type that can be filtered.
pub trait Selectable {
    /// Returns the type of the selected field, or `None` if the selector is unknown.
    fn kind(selector: &[&str]) -> Option<SelectorType>
    where
        Self: Sized;

    /// Returns `true` if `test` returns `true` for any selected value. A selector yields several values if it passes
    /// through a list of records.
    fn any(&self, selector: &[&str], test: &mut dyn FnMut(SelectedValue<'_>) -> bool) -> bool;
}

/// A parsed filter expression.
#[derive(Clone, Debug)]
pub struct RecordFilter(FilterExpression);

#[derive(Clone, Debug)]
enum FilterExpression {
    Or(Vec<FilterExpression>),
    And(Vec<FilterExpression>),
    Not(Box<FilterExpression>),
    Match(FilterMatch),
}

#[derive(Clone, Debug)]
struct FilterMatch {
    selector: Vec<String>,
    operator: FilterOperator,
    negated: bool,
}

#[derive(Clone, Debug)]
enum FilterOperator {
    Equal(FilterLiteral),
    In(String),
    Matches(Regex),
    Empty,
}

/// A literal's source text, plus its numeric and boolean values if it can be parsed as such.
#[derive(Clone, Debug)]
struct FilterLiteral {
    text: String,
    number: Option<i64>,
    boolean: Option<bool>,
}

/// Parses an expression from a config entry or other stored record.
///
/// # Errors
///
/// Returns [`RecordFilterError`] if the expression is invalid. Syntax errors include their position.
pub fn parse(expression: &str) -> Result<RecordFilter, RecordFilterError> {
    parser::parse(tokens_of(expression)?, PatternBudget::STORED).map(RecordFilter)
}

/// Like [`parse`], but for a filter in an API request. Also limits the combined cost of the filter's patterns.
///
/// # Errors
///
/// Returns [`RecordFilterError`] if the expression is invalid or its patterns are too costly.
pub fn parse_request(expression: &str) -> Result<RecordFilter, RecordFilterError> {
    let tokens = tokens_of(expression)?;
    let budget = PatternBudget::of_request(&tokens);
    parser::parse(tokens, budget).map(RecordFilter)
}

/// Returns the patterns of all `matches` operators in an expression, without compiling them. For an unquoted pattern,
/// only the first word is returned.
pub(crate) fn patterns_of(expression: &str) -> Vec<String> {
    use lexer::FilterToken::{Text, Word};
    let tokens = tokens_of(expression).unwrap_or_default();
    let pairs = tokens.iter().zip(tokens.iter().skip(1));
    let patterns = pairs.filter_map(|(first, second)| match (&first.token, &second.token) {
        (Word(word), Word(pattern) | Text(pattern)) if word == "matches" => Some(pattern.clone()),
        _ => None,
    });
    patterns.collect()
}

fn tokens_of(expression: &str) -> Result<Vec<lexer::SpannedToken>, RecordFilterError> {
    if expression.len() > FILTER_BYTES_MAX {
        return Err(RecordFilterError::TooLong {
            found: expression.len(),
        });
    }
    lexer::tokens(expression)
}

impl RecordFilter {
    /// Checks that every selector in the expression exists in `T` and has a suitable type. Call this once before
    /// filtering, so that an invalid filter is rejected even for an empty list.
    ///
    /// # Errors
    ///
    /// Returns [`RecordFilterError::Selector`], [`RecordFilterError::Operator`] or [`RecordFilterError::Value`].
    pub fn check<T: Selectable>(&self) -> Result<(), RecordFilterError> {
        self.0.check(&T::kind)
    }

    /// Returns `true` if the record matches the expression. Reads only the selected fields.
    #[must_use]
    pub fn matches(&self, record: &impl Selectable) -> bool {
        self.0.matches(record)
    }
}

impl FilterExpression {
    fn check(
        &self,
        kind: &dyn Fn(&[&str]) -> Option<SelectorType>,
    ) -> Result<(), RecordFilterError> {
        match self {
            Self::Or(parts) | Self::And(parts) => {
                parts.iter().try_for_each(|part| part.check(kind))
            }
            Self::Not(part) => part.check(kind),
            Self::Match(part) => part.check(kind),
        }
    }

    fn matches(&self, record: &impl Selectable) -> bool {
        match self {
            Self::Or(parts) => parts.iter().any(|part| part.matches(record)),
            Self::And(parts) => parts.iter().all(|part| part.matches(record)),
            Self::Not(part) => !part.matches(record),
            Self::Match(part) => part.matches(record),
        }
    }
}

impl FilterMatch {
    fn check(
        &self,
        kind: &dyn Fn(&[&str]) -> Option<SelectorType>,
    ) -> Result<(), RecordFilterError> {
        let parts: Vec<&str> = self.selector.iter().map(String::as_str).collect();
        let selector = || self.selector.join(".");
        let kind = kind(&parts).ok_or_else(|| RecordFilterError::Selector {
            selector: selector(),
        })?;
        let allowed = match &self.operator {
            FilterOperator::Equal(_) => matches!(
                kind,
                SelectorType::Text | SelectorType::Number | SelectorType::Bool
            ),
            FilterOperator::In(_) => matches!(
                kind,
                SelectorType::Text | SelectorType::List | SelectorType::Map
            ),
            FilterOperator::Empty => !matches!(kind, SelectorType::Number | SelectorType::Bool),
            FilterOperator::Matches(_) => kind == SelectorType::Text,
        };
        if !allowed {
            return Err(RecordFilterError::Operator {
                selector: selector(),
                operator: self.operator_text(),
            });
        }
        let FilterOperator::Equal(literal) = &self.operator else {
            return Ok(());
        };
        let wanted = match kind {
            SelectorType::Number if literal.number.is_none() => "a number",
            SelectorType::Bool if literal.boolean.is_none() => "a boolean",
            _ => return Ok(()),
        };
        Err(RecordFilterError::Value {
            selector: selector(),
            value: literal.text.clone(),
            wanted,
        })
    }

    const fn operator_text(&self) -> &'static str {
        match (&self.operator, self.negated) {
            (FilterOperator::Equal(_), false) => "==",
            (FilterOperator::Equal(_), true) => "!=",
            (FilterOperator::In(_), false) => "in",
            (FilterOperator::In(_), true) => "not in",
            (FilterOperator::Matches(_), false) => "matches",
            (FilterOperator::Matches(_), true) => "not matches",
            (FilterOperator::Empty, false) => "is empty",
            (FilterOperator::Empty, true) => "is not empty",
        }
    }

    fn matches(&self, record: &impl Selectable) -> bool {
        // Selectors have few parts, so use a stack array to avoid an allocation.
        let mut parts = [""; 8];
        let count = self.selector.len().min(parts.len());
        for (part, text) in parts.iter_mut().zip(&self.selector) {
            *part = text;
        }
        record.any(&parts[..count], &mut |value| {
            self.operator.evaluate(value) != self.negated
        })
    }
}

impl FilterOperator {
    /// Returns `true` if `value` satisfies the operator. A missing value is empty and not equal to anything.
    fn evaluate(&self, value: SelectedValue<'_>) -> bool {
        match (self, value) {
            (Self::Empty, SelectedValue::Missing) => true,
            (Self::Empty, SelectedValue::Text(text)) => text.is_empty(),
            (Self::Empty, SelectedValue::Texts(texts)) => texts.is_empty(),
            (Self::Empty, SelectedValue::Map(map)) => map.is_empty(),
            (Self::Empty, SelectedValue::CompactMap(map)) => map.is_empty(),
            (Self::Empty, SelectedValue::Names(names)) => names.is_empty(),
            (Self::Equal(literal), SelectedValue::Text(text)) => literal.text == text,
            (Self::Equal(literal), SelectedValue::Number(number)) => literal.number == Some(number),
            (Self::Equal(literal), SelectedValue::Bool(boolean)) => {
                literal.boolean == Some(boolean)
            }
            (Self::In(wanted), SelectedValue::Text(text)) => text.contains(wanted.as_str()),
            (Self::In(wanted), SelectedValue::Texts(texts)) => texts.contains(wanted),
            (Self::In(wanted), SelectedValue::Map(map)) => map.contains_key(wanted),
            (Self::In(wanted), SelectedValue::CompactMap(map)) => map.contains_key(wanted),
            (Self::In(wanted), SelectedValue::Names(names)) => names.contains(&wanted.as_str()),
            (Self::Matches(pattern), SelectedValue::Text(text)) => pattern.is_match(text),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests;
