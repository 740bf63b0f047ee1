//! Compiles the patterns of the `matches` operator, with limits on their cost.
//!
//! Unauthenticated callers can send filters, and compiling 4 KiB of patterns could otherwise take seconds.

use regex::Regex;

use super::RecordFilterError;
use super::lexer::{FilterToken, SpannedToken};

/// Maximum size of a compiled pattern in bytes.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// Maximum size of all compiled patterns of a request in bytes.
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// Maximum number of character classes in a request's case-insensitive patterns. Case-folding a class that spans all of
/// Unicode takes milliseconds.
const FOLDED_CLASSES_MAX: usize = 32;

/// Limits on the cost of compiling the patterns in one expression.
pub(super) struct PatternBudget {
    bytes_each: usize,
    folded_classes_left: usize,
}

impl PatternBudget {
    /// Budget for stored expressions. It is less strict, because their authors have write permission.
    pub(super) const STORED: Self = Self {
        bytes_each: PATTERN_BYTES_MAX,
        folded_classes_left: usize::MAX,
    };

    /// Returns the budget for a request's filter expression, given its `tokens`.
    pub(super) fn of_request(tokens: &[SpannedToken]) -> Self {
        let is_matches =
            |it: &&SpannedToken| matches!(&it.token, FilterToken::Word(word) if word == "matches");
        let count = tokens.iter().filter(is_matches).count();
        Self {
            bytes_each: PATTERN_BYTES_MAX.min(REQUEST_BYTES_MAX / count.max(1)),
            folded_classes_left: FOLDED_CLASSES_MAX,
        }
    }

    pub(super) fn compile(&mut self, text: &str) -> Result<Regex, RecordFilterError> {
        let pattern = || text.to_owned();
        let too_costly = || RecordFilterError::TooCostly { pattern: pattern() };
        let left = self.folded_classes_left.checked_sub(folded_classes(text));
        self.folded_classes_left = left.ok_or_else(too_costly)?;
        let built = crate::re2::builder(text)
            .size_limit(self.bytes_each)
            .build();
        built.map_err(|error| match error {
            regex::Error::CompiledTooBig(_) => too_costly(),
            _ => RecordFilterError::Pattern { pattern: pattern() },
        })
    }
}

/// Returns an upper bound on the number of case-insensitive character classes in `pattern`.
fn folded_classes(pattern: &str) -> usize {
    let sets_flag_i = |group: &str| {
        let mut flags = group
            .chars()
            .take_while(|it| !matches!(it, ':' | ')' | '<'));
        flags.any(|flag| flag == 'i')
    };
    if !pattern.split("(?").skip(1).any(sets_flag_i) {
        return 0;
    }
    let openings = ["[", r"\p", r"\P"].into_iter();
    openings.map(|it| pattern.matches(it).count()).sum()
}
