//! Checks of single values that several config entry kinds share.

use super::ConfigEntryError;
use super::quantity::GoDuration;

/// Maximum size of a compiled regular expression in bytes.
pub(super) const PATTERN_BYTES_MAX: usize = 1 << 20;

/// Checks that `found` is one of the allowed values in `known`.
pub(super) fn one_of(place: &str, found: &str, known: &[&str]) -> Result<(), ConfigEntryError> {
    if known.contains(&found) {
        return Ok(());
    }
    let words: Vec<String> = known
        .iter()
        .filter(|word| !word.is_empty())
        .map(|word| format!("{word:?}"))
        .collect();
    Err(ConfigEntryError::invalid(format!(
        "{place}: {found:?} is not one of {}",
        words.join(", ")
    )))
}

pub(super) fn not_negative(place: &str, span: GoDuration) -> Result<(), ConfigEntryError> {
    if span.nanos >= 0 {
        return Ok(());
    }
    Err(ConfigEntryError::invalid(format!(
        "Bad {place} '{}', must be >= 0",
        weft_proto::duration::format_nanos(span.nanos)
    )))
}

/// Checks that a pattern compiles within the size limit.
pub(super) fn regex(place: &str, pattern: &str) -> Result<(), ConfigEntryError> {
    let built = crate::re2::builder(pattern)
        .size_limit(PATTERN_BYTES_MAX)
        .build();
    match built {
        Ok(_) => Ok(()),
        Err(regex::Error::CompiledTooBig(max)) => Err(ConfigEntryError::invalid(format!(
            "{place}: {pattern:?} has more than {max} bytes when it is compiled: use fewer repetitions"
        ))),
        Err(_) => Err(ConfigEntryError::invalid(format!(
            "{place}: {pattern:?} is not a valid RE2 expression"
        ))),
    }
}
