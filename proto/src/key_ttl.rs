//! The valid range of a key's TTL, and helpers for the commands that carry a TTL.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::duration;
use crate::v1::{self, KvVerb, txn_op::Op};

/// The valid TTLs of a key: from one second to 365 days.
pub const KEY_TTL_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_hours(8_760);

/// Error returned for text that is not a valid TTL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a duration from 1s to 8760h, such as 30s or 12h")]
pub struct KeyTtlError(String);

/// Parses the TTL of a key, and returns it in milliseconds. Rounds up, because a key must not expire early.
pub fn parse_millis(text: &str) -> Result<u64, KeyTtlError> {
    duration::parse(text)
        .ok()
        .filter(|ttl| KEY_TTL_RANGE.contains(ttl))
        .and_then(|ttl| u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).ok())
        .ok_or_else(|| KeyTtlError(text.chars().take(64).collect()))
}

/// Formats a TTL as [`parse_millis`] reads it.
#[must_use]
pub fn format_millis(ttl_millis: u64) -> String {
    duration::format(Duration::from_millis(ttl_millis))
}

impl v1::KvCommand {
    /// Returns `true` if the command explicitly sets, renews or removes a TTL.
    #[must_use]
    pub fn uses_ttl(&self) -> bool {
        self.ttl_millis > 0 || matches!(self.verb(), KvVerb::Renew | KvVerb::Persist)
    }
}

impl v1::Txn {
    /// Returns the transaction's operations on keys.
    pub fn key_commands(&self) -> impl Iterator<Item = &v1::KvCommand> {
        self.ops.iter().filter_map(|op| match &op.op {
            Some(Op::Kv(command)) => Some(command),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_needs_a_unit_and_is_rounded_up() {
        for (text, millis) in [("1s", 1_000), ("1.0001s", 1_001), ("8760h", 31_536_000_000)] {
            assert_eq!(parse_millis(text), Ok(millis));
        }
        for text in ["", "0", "30", "999ms", "-5s", "8761h", "1d"] {
            assert!(parse_millis(text).is_err(), "{text}");
        }
    }
}
