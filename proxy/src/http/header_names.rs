//! Comparison of header names, and a small Bloom-style filter to check quickly that a header is absent.
//!
//! In the filter, each name hashes to one of 64 bits. Different names can share a bit, so the filter cannot prove
//! that a header is present.

use std::ops::BitOrAssign;

/// An approximate, case-insensitive set of header names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeaderNames(u64);

impl HeaderNames {
    /// Returns a set that contains `name`.
    #[must_use]
    pub fn of(name: &[u8]) -> Self {
        let (Some(first), Some(last)) = (name.first(), name.last()) else {
            return Self::default();
        };
        // Setting bit 0x20 converts ASCII letters to lowercase.
        let letter = |byte: &u8| usize::from(*byte | 0x20);
        let group = name.len() + 5 * letter(first) + 11 * letter(last);
        Self(1 << (group % 64))
    }

    /// Returns `false` if `name` is definitely not in the set. A `true` result may be a false positive.
    #[must_use]
    pub fn may_have(self, name: &str) -> bool {
        self.0 & Self::of(name.as_bytes()).0 != 0
    }
}

impl BitOrAssign for HeaderNames {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

/// Compares header names case-insensitively. `_` and `-` are considered equal, because many applications do not
/// distinguish them.
#[must_use]
pub fn is_same_name(name: impl AsRef<[u8]>, other: &str) -> bool {
    let letter = |byte: u8| {
        if byte == b'_' {
            b'-'
        } else {
            byte.to_ascii_lowercase()
        }
    };
    let name = name.as_ref();
    name.len() == other.len()
        && name
            .iter()
            .copied()
            .map(letter)
            .eq(other.bytes().map(letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_name_lookup_is_case_insensitive() {
        let mut names = HeaderNames::default();
        assert!(!names.may_have("host"));
        for name in ["Host", "X-REQUEST-ID", "user-agent", "_", "x_1"] {
            names |= HeaderNames::of(name.as_bytes());
        }
        for name in ["host", "HOST", "X-Request-Id", "User-Agent", "_", "X_1"] {
            assert!(names.may_have(name), "{name}");
        }
    }

    #[test]
    fn names_with_different_hash_are_reported_absent() {
        let mut names = HeaderNames::default();
        for name in ["Host", "User-Agent", "Accept", "Content-Length"] {
            names |= HeaderNames::of(name.as_bytes());
        }
        for name in ["x-envoy-original-path", "x-forwarded-for", "x-request-id"] {
            assert!(!names.may_have(name), "{name}");
        }
    }
}
