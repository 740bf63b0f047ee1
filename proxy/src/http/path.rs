//! Path normalization. Authorization, routing, logs and the upstream all use the same canonical path.
//!
//! Normalizes percent-encoding, dot segments, backslashes and repeated slashes. The query string and letter case are
//! left unchanged. See RFC 3986 §5.2.4 and §6.2.2, and `RequestNormalization` in the Consul docs, "Mesh config entry".

use std::borrow::Cow;

/// Policy for escaped slashes (`%2F` and `%5C`). Corresponds to Consul's `PathWithEscapedSlashesAction`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EscapedSlashes {
    /// Escaped slashes remain encoded and are not treated as segment separators.
    #[default]
    Keep,
    Reject,
    /// Escaped slashes are decoded and treated as segment separators.
    Unescape,
}

/// Path normalization settings. Consul's `RequestNormalization`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PathNormalization {
    pub escaped_slashes: EscapedSlashes,
    /// Whether `//` becomes `/`.
    pub merge_slashes: bool,
    /// Disables normalization (`InsecureDisablePathNormalization`): paths are authorized as sent, and an application
    /// may interpret them differently.
    pub as_sent: bool,
}

/// Error returned for an invalid path. The client receives status 400, and the request is not forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    /// The path does not begin with a slash.
    #[error("the path does not begin with /")]
    Relative,
    /// A `%` is not followed by two hexadecimal digits.
    #[error("the path has a % without two hexadecimal digits")]
    Escape,
    /// The path contains `%00`.
    #[error("the path has an escaped NUL")]
    Nul,
    /// A `..` segment points above the root.
    #[error("the path points above its root")]
    AboveRoot,
    /// The path contains an escaped slash under [`EscapedSlashes::Reject`], or a `..` delimited by escaped slashes. An
    /// application that decodes the slashes would see a different path.
    #[error("the path has an escaped slash that could lead to another path")]
    EscapedSlash,
}

/// Returns the canonical form of `path`, which must not include a query. Borrows `path` in the common case where it
/// needs no changes.
///
/// Unreserved characters are decoded, other escapes are written with uppercase hex digits, `\` becomes `/`, and dot
/// segments are resolved.
///
/// # Errors
/// Returns [`PathError`] if the path is invalid or ambiguous.
pub fn canonical(path: &str, rules: PathNormalization) -> Result<Cow<'_, str>, PathError> {
    if !path.starts_with(['/', '\\']) {
        return Err(PathError::Relative);
    }
    if rules.as_sent || is_plain(path.as_bytes(), rules) {
        return Ok(Cow::Borrowed(path));
    }
    let mut out = String::with_capacity(path.len());
    let unescaped = unescape(path, rules)?;
    let mut segments = unescaped[1..].split('/').peekable();
    while let Some(segment) = segments.next() {
        let is_last = segments.peek().is_none();
        match segment {
            "." if is_last => out.push('/'),
            "." => {}
            ".." => {
                let parent = out.rfind('/').ok_or(PathError::AboveRoot)?;
                out.truncate(parent);
                if is_last {
                    out.push('/');
                }
            }
            "" if rules.merge_slashes && !is_last => {}
            _ if hides_parent_segment(segment) => return Err(PathError::EscapedSlash),
            _ => {
                out.push('/');
                out.push_str(segment);
            }
        }
    }
    Ok(Cow::Owned(out))
}

/// Returns `true` if the path is definitely canonical. This is a fast path for the common case.
fn is_plain(path: &[u8], rules: PathNormalization) -> bool {
    let mut before = 0;
    for byte in path {
        let dot_segment = before == b'/' && *byte == b'.';
        let doubled = before == b'/' && *byte == b'/' && rules.merge_slashes;
        if matches!(byte, b'%' | b'\\') || dot_segment || doubled {
            return false;
        }
        before = *byte;
    }
    true
}

/// Returns `true` if decoding `%2F` and `%5C` would reveal a `..` segment.
fn hides_parent_segment(segment: &str) -> bool {
    let has_slash = segment.contains("%2F") || segment.contains("%5C");
    has_slash
        && segment
            .split("%2F")
            .flat_map(|part| part.split("%5C"))
            .any(|part| part == "..")
}

/// Decodes slashes and unreserved characters.
fn unescape(path: &str, rules: PathNormalization) -> Result<String, PathError> {
    let mut out = String::with_capacity(path.len());
    let mut rest = path;
    while let Some(at) = rest.find(['%', '\\']) {
        out.push_str(&rest[..at]);
        if rest.as_bytes()[at] == b'\\' {
            out.push('/');
            rest = &rest[at + 1..];
            continue;
        }
        let digits = rest.as_bytes().get(at + 1..at + 3);
        let byte = digits.and_then(hex).ok_or(PathError::Escape)?;
        rest = &rest[at + 3..];
        match (byte, rules.escaped_slashes) {
            (0, _) => return Err(PathError::Nul),
            (b'/' | b'\\', EscapedSlashes::Reject) => return Err(PathError::EscapedSlash),
            (b'/' | b'\\', EscapedSlashes::Unescape) => out.push('/'),
            (byte, _) if is_unreserved(byte) => out.push(char::from(byte)),
            (byte, _) => {
                const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
                out.push('%');
                out.push(char::from(DIGITS[usize::from(byte >> 4)]));
                out.push(char::from(DIGITS[usize::from(byte & 15)]));
            }
        }
    }
    out.push_str(rest);
    Ok(out)
}

fn hex(digits: &[u8]) -> Option<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let value = digit(*digits.first()?)? * 16 + digit(*digits.get(1)?)?;
    u8::try_from(value).ok()
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const AS_SENT: PathNormalization = PathNormalization {
        as_sent: true,
        ..PLAIN
    };
    const PLAIN: PathNormalization = PathNormalization {
        escaped_slashes: EscapedSlashes::Keep,
        merge_slashes: false,
        as_sent: false,
    };
    const MERGE: PathNormalization = PathNormalization {
        merge_slashes: true,
        ..PLAIN
    };
    const UNESCAPE: PathNormalization = PathNormalization {
        escaped_slashes: EscapedSlashes::Unescape,
        ..PLAIN
    };
    const REJECT: PathNormalization = PathNormalization {
        escaped_slashes: EscapedSlashes::Reject,
        ..PLAIN
    };

    #[test]
    fn paths_are_normalized_to_canonical_form() {
        let cases: &[(&str, &str)] = &[
            ("/", "/"),
            ("/a", "/a"),
            ("/a/", "/a/"),
            ("/A", "/A"),
            ("/a/b;v=1", "/a/b;v=1"),
            ("/a//b", "/a//b"),
            ("//", "//"),
            // Dot segments.
            ("/.", "/"),
            ("/./", "/"),
            ("/a/.", "/a/"),
            ("/a/./b", "/a/b"),
            ("/a/..", "/"),
            ("/a/../", "/"),
            ("/a/../b", "/b"),
            ("/a/b/../../c", "/c"),
            ("/a//../b", "/a/b"),
            ("/a/...", "/a/..."),
            ("/a/.b", "/a/.b"),
            ("/a/b..", "/a/b.."),
            ("/.well-known/x", "/.well-known/x"),
            ("/public/../admin", "/admin"),
            // Percent-encoding.
            ("/%61dmin", "/admin"),
            ("/%41", "/A"),
            ("/%2e", "/"),
            ("/a/%2e%2E/b", "/b"),
            ("/a/.%2e/b", "/b"),
            ("/%7Euser", "/~user"),
            ("/a%20b", "/a%20b"),
            ("/a%c3%a4", "/a%C3%A4"),
            ("/%252e%252e/", "/%252e%252e/"),
            ("/a%2fb", "/a%2Fb"),
            ("/a%5cb", "/a%5Cb"),
            ("/a%3Fb", "/a%3Fb"),
            ("/a%23b", "/a%23b"),
            ("/a%3bb", "/a%3Bb"),
            ("/a%0d%0ab", "/a%0D%0Ab"),
            // Backslashes.
            ("/a\\b", "/a/b"),
            ("\\a", "/a"),
            ("/a\\..\\b", "/b"),
            ("/a/..\\admin", "/admin"),
        ];
        for (path, expected) in cases {
            assert_eq!(canonical(path, PLAIN).as_deref(), Ok(*expected), "{path}");
        }
    }

    #[test]
    fn normalization_settings_change_canonical_path() {
        let cases: &[(PathNormalization, &str, &str)] = &[
            (MERGE, "//", "/"),
            (MERGE, "//a", "/a"),
            (MERGE, "/a//", "/a/"),
            (MERGE, "/a///b//c", "/a/b/c"),
            (MERGE, "/a//../b", "/b"),
            (MERGE, "/a/..//b", "/b"),
            (MERGE, "/.//", "/"),
            (UNESCAPE, "/a%2fb", "/a/b"),
            (UNESCAPE, "/a%5C..%2fb", "/b"),
            (UNESCAPE, "/a%2f%2fb", "/a//b"),
            (REJECT, "/a%20b", "/a%20b"),
            (AS_SENT, "/a/../b%2e", "/a/../b%2e"),
        ];
        for (rules, path, expected) in cases {
            let found = canonical(path, *rules);
            assert_eq!(found.as_deref(), Ok(*expected), "{path} {rules:?}");
        }
    }

    #[test]
    fn invalid_or_ambiguous_path_is_rejected() {
        let cases: &[(PathNormalization, &str, PathError)] = &[
            (PLAIN, "", PathError::Relative),
            (PLAIN, "a", PathError::Relative),
            (PLAIN, "*", PathError::Relative),
            (PLAIN, "%2Fa", PathError::Relative),
            (PLAIN, "/..", PathError::AboveRoot),
            (PLAIN, "/../a", PathError::AboveRoot),
            (PLAIN, "/a/../../b", PathError::AboveRoot),
            (PLAIN, "/%2e%2e/a", PathError::AboveRoot),
            (UNESCAPE, "/..%2f", PathError::AboveRoot),
            (PLAIN, "/public/..%2fadmin", PathError::EscapedSlash),
            (PLAIN, "/a%5c%2e%2e%5cadmin", PathError::EscapedSlash),
            (PLAIN, "/%", PathError::Escape),
            (PLAIN, "/%4", PathError::Escape),
            (PLAIN, "/%zz", PathError::Escape),
            (PLAIN, "/%%61", PathError::Escape),
            (PLAIN, "/%u0041", PathError::Escape),
            (PLAIN, "/%+1", PathError::Escape),
            (PLAIN, "/a%00", PathError::Nul),
            (REJECT, "/a%2Fb", PathError::EscapedSlash),
            (REJECT, "/a%5cb", PathError::EscapedSlash),
        ];
        for (rules, path, expected) in cases {
            assert_eq!(canonical(path, *rules), Err(*expected), "{path}");
        }
    }

    proptest! {
        #[test]
        fn path_normalization_is_idempotent(
            path in "/([a-b./\\\\%]|%2e|%2F|%5c|%25|%61|//|/\\./|/\\.\\./){0,12}",
            merge_slashes: bool,
            slashes in 0..3_u8,
        ) {
            let escaped_slashes = match slashes {
                0 => EscapedSlashes::Keep,
                1 => EscapedSlashes::Reject,
                _ => EscapedSlashes::Unescape,
            };
            let rules = PathNormalization { escaped_slashes, merge_slashes, as_sent: false };
            if let Ok(once) = canonical(&path, rules) {
                let twice = canonical(&once, rules);
                prop_assert_eq!(twice.as_deref(), Ok(&*once));
                let mut segments = once.split('/');
                prop_assert!(once.starts_with('/') && !segments.any(|s| matches!(s, "." | "..")));
            }
        }
    }
}
