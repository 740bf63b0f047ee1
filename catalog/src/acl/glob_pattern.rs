//! The patterns of glob rules, such as `apps/*/env/**`.
//!
//! A pattern matches a whole name. `*` matches any bytes within one segment, and a final `**` matches the rest of the
//! name. Matching does not allocate or backtrack, because listings match every row.

use super::AclResource;

/// Maximum length of a pattern.
pub const GLOB_BYTES_MAX: usize = 1_024;

/// The reason that a pattern is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidGlob {
    #[error("it is empty; write \"**\" to match every name")]
    Empty,
    #[error("it is longer than {GLOB_BYTES_MAX} bytes")]
    TooLong,
    #[error("** is allowed only at the end; write one * for each segment")]
    MisplacedRest,
    #[error("a backslash must be followed by * or by another backslash")]
    Escape,
}

/// A parsed pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GlobPattern {
    /// Never empty. A final `**` is stored as a `*` in the last segment, together with `takes_rest`.
    segments: Vec<GlobSegment>,
    separator: u8,
    /// True if a name may have more segments than the pattern.
    takes_rest: bool,
}

/// The part of a pattern between two separators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct GlobSegment {
    /// The text before the first `*`.
    start: String,
    /// The text after each `*`.
    after_stars: Vec<String>,
}

impl GlobPattern {
    /// Parses a pattern for names of `resource`. The segments of keys are separated by `/`, and those of other names by
    /// `.`.
    pub fn parse(resource: AclResource, text: &str) -> Result<Self, InvalidGlob> {
        if text.is_empty() {
            return Err(InvalidGlob::Empty);
        }
        if text.len() > GLOB_BYTES_MAX {
            return Err(InvalidGlob::TooLong);
        }
        let is_key = resource == AclResource::Key;
        let separator = if is_key { b'/' } else { b'.' };
        let mut segments = Vec::new();
        let mut segment = GlobSegment::default();
        let mut takes_rest = false;
        let mut letters = text.chars().peekable();
        while let Some(letter) = letters.next() {
            match letter {
                _ if takes_rest => return Err(InvalidGlob::MisplacedRest),
                '*' => {
                    segment.after_stars.push(String::new());
                    takes_rest = letters.next_if_eq(&'*').is_some();
                }
                '\\' => {
                    let escaped = letters.next_if(|next| matches!(next, '*' | '\\'));
                    segment.push(escaped.ok_or(InvalidGlob::Escape)?);
                }
                _ if letter == char::from(separator) => segments.push(std::mem::take(&mut segment)),
                _ if resource.ignores_case() => segment.push(letter.to_ascii_lowercase()),
                _ => segment.push(letter),
            }
        }
        segments.push(segment);
        Ok(Self {
            segments,
            separator,
            takes_rest,
        })
    }

    /// Returns the pattern `**`.
    pub(super) fn everything() -> Self {
        Self {
            segments: vec![GlobSegment {
                start: String::new(),
                after_stars: vec![String::new()],
            }],
            separator: b'/',
            takes_rest: true,
        }
    }

    /// Returns `true` if the pattern matches `name`, which must be in lowercase if the resource ignores case.
    pub(super) fn matches(&self, name: &[u8]) -> bool {
        let mut parts = name.split(|byte| *byte == self.separator);
        let mut segments = self.segments.iter();
        segments.all(|segment| parts.next().is_some_and(|part| segment.matches(part)))
            && (self.takes_rest || parts.next().is_none())
    }

    /// Returns `true` if the pattern matches every name that starts with `prefix`.
    pub(super) fn matches_all_below(&self, prefix: &[u8]) -> bool {
        self.takes_rest && self.matches(prefix)
    }

    /// Returns `true` if the pattern matches at least one name that starts with `prefix`.
    pub(super) fn matches_any_below(&self, prefix: &[u8]) -> bool {
        let mut parts = prefix.split(|byte| *byte == self.separator);
        let unfinished = parts.next_back().unwrap_or_default();
        let mut segments = self.segments.iter();
        parts.all(|part| segments.next().is_none_or(|segment| segment.matches(part)))
            && segments.next().map_or(self.takes_rest, |segment| {
                segment.can_start_with(unfinished)
            })
    }

    /// Returns `true` if the pattern contains a wildcard.
    pub(super) fn has_wildcard(&self) -> bool {
        self.segments.iter().any(GlobSegment::has_wildcard)
    }

    /// Returns the text before the first wildcard, with which every matching name starts.
    pub(super) fn literal_start(&self) -> String {
        let mut start = String::new();
        for segment in &self.segments {
            start.push_str(&segment.start);
            if segment.has_wildcard() {
                return start;
            }
            start.push(char::from(self.separator));
        }
        start.pop();
        start
    }

    /// Returns the matching name in which each wildcard is replaced with `filler`.
    pub(super) fn example(&self, filler: u8) -> Vec<u8> {
        let parts = self.segments.iter().map(|segment| {
            let texts = std::iter::once(&segment.start).chain(&segment.after_stars);
            Vec::from_iter(texts.map(String::as_bytes)).join(&filler)
        });
        Vec::from_iter(parts).join(&self.separator)
    }
}

impl GlobSegment {
    fn push(&mut self, letter: char) {
        let text = self.after_stars.last_mut().unwrap_or(&mut self.start);
        text.push(letter);
    }

    fn has_wildcard(&self) -> bool {
        !self.after_stars.is_empty()
    }

    fn matches(&self, part: &[u8]) -> bool {
        let Some(rest) = part.strip_prefix(self.start.as_bytes()) else {
            return false;
        };
        let Some((end, middle)) = self.after_stars.split_last() else {
            return rest.is_empty();
        };
        // The earliest occurrence of each text leaves the most room for the following texts.
        rest.strip_suffix(end.as_bytes())
            .and_then(|rest| middle.iter().try_fold(rest, |rest, text| after(rest, text)))
            .is_some()
    }

    fn can_start_with(&self, part: &[u8]) -> bool {
        let start = self.start.as_bytes();
        start.starts_with(part) || (self.has_wildcard() && part.starts_with(start))
    }
}

/// Returns the bytes after the first occurrence of `text`.
fn after<'a>(bytes: &'a [u8], text: &str) -> Option<&'a [u8]> {
    (0..=bytes.len()).find_map(|at| bytes[at..].strip_prefix(text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key_pattern(text: &str) -> GlobPattern {
        GlobPattern::parse(AclResource::Key, text).unwrap()
    }

    #[test]
    fn star_stays_within_segment_and_final_double_star_takes_rest() {
        use AclResource::{Key, Node};
        for (resource, pattern, name, expected) in [
            (Key, "apps/*/env", "apps/shop/env", true),
            (Key, "apps/*/env", "apps//env", true),
            (Key, "apps/*/env", "apps/a/b/env", false),
            (Key, "apps/*/env", "apps/shop/env/x", false),
            (Key, "apps/*/env/**", "apps/shop/env/", true),
            (Key, "apps/*/env/**", "apps/shop/env/x/y", true),
            (Key, "apps/*/env/**", "apps/shop/env", false),
            (Key, "*.pem", "a.b.pem", true),
            (Key, "a*a", "a", false),
            (Key, "Apps/*", "apps/x", false),
            (Key, r"a\*", "a*", true),
            (Key, r"a\*", "ab", false),
            (Key, r"a\\*", r"a\b", true),
            (Node, "*.DB.example.com", "n1.db.example.com", true),
            (Node, "*.db.example.com", "a.n1.db.example.com", false),
        ] {
            let parsed = GlobPattern::parse(resource, pattern).unwrap();
            let found = parsed.matches(name.as_bytes());
            assert_eq!(found, expected, "{pattern} {name}");
        }
    }

    #[test]
    fn invalid_patterns_are_rejected() {
        for (text, expected) in [
            ("", InvalidGlob::Empty),
            ("**/secret", InvalidGlob::MisplacedRest),
            ("a/***", InvalidGlob::MisplacedRest),
            (r"a\b", InvalidGlob::Escape),
            (r"a\", InvalidGlob::Escape),
            (&"a".repeat(GLOB_BYTES_MAX + 1), InvalidGlob::TooLong),
        ] {
            assert_eq!(GlobPattern::parse(AclResource::Key, text), Err(expected));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1_000))]

        #[test]
        fn pattern_agrees_with_regular_expression(
            body in r"(\*?[ab/]){0,4}",
            end in prop::sample::select(vec!["a", "*", "**"]),
            name in "[ab/]{0,6}",
        ) {
            let pattern = key_pattern(&format!("{body}{end}"));
            let expression = format!("{body}{end}").replace("**", ".{0,}").replace('*', "[^/]*");
            let expression = regex::Regex::new(&format!("^{expression}$")).unwrap();
            prop_assert_eq!(pattern.matches(name.as_bytes()), expression.is_match(&name));

            // If any continuation of the name matches, then so does one that is a suffix of the example.
            let example = String::from_utf8(pattern.example(b'x')).unwrap();
            prop_assert!(expression.is_match(&example) && example.starts_with(&pattern.literal_start()));
            let any = (0..=example.len()).any(|at| expression.is_match(&format!("{name}{}", &example[at..])));
            prop_assert_eq!(pattern.matches_any_below(name.as_bytes()), any);
            let all = ["", "x/x/x/x/x/x"].iter().all(|rest| expression.is_match(&format!("{name}{rest}")));
            prop_assert_eq!(pattern.matches_all_below(name.as_bytes()), all);
        }
    }
}
