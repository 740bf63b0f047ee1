//! Messages for users on standard error.
//!
//! Owns: ignoring write errors. `eprintln!` panics when standard error is closed.

/// Writes a line, as `eprintln!` does, but never panics.
#[macro_export]
macro_rules! note {
    ($($words:tt)*) => {{
        use std::io::Write as _;
        // A closed standard error is no reason to fail.
        let _ = writeln!(std::io::stderr(), "{}", $crate::stderr::printable(&format!($($words)*)));
    }};
}

pub use note;

/// The text with visible escapes for the characters that a terminal would obey, except line breaks and tabs. Names, tags
/// and the output of checks come from other users. The escapes are those of JSON, which stays valid.
#[must_use]
pub fn printable(text: &str) -> String {
    escaped(text, |c| matches!(c, '\n' | '\t'))
}

/// As [`printable`], for a text that must not begin a line of its own.
#[must_use]
pub fn printable_line(text: &str) -> String {
    escaped(text, |_| false)
}

fn escaped(text: &str, is_kept: impl Fn(char) -> bool) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        let changes_direction = matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        match c {
            _ if is_kept(c) || !(c.is_control() || changes_direction) => shown.push(c),
            '\n' => shown.push_str("\\n"),
            '\t' => shown.push_str("\\t"),
            c => shown.push_str(&format!("\\u{:04x}", u32::from(c))),
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_become_visible() {
        let text = "\x1b]0;é\x07\u{9b}\u{202e}\r\nnext";
        assert_eq!(
            printable(text),
            "\\u001b]0;é\\u0007\\u009b\\u202e\\u000d\nnext"
        );
        assert!(printable_line(text).ends_with("\\nnext"));
    }
}
