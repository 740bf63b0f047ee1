//! Escapes text for safe display in a terminal.
//!
//! Names, tags and health check output may be controlled by other users. Without escaping, they could erase lines,
//! spoof weft's own messages, or write to the clipboard. The escape sequences are valid in JSON and HCL, so escaping
//! does not change the value of strings in those formats.

use std::fmt::Write as _;

/// Escapes control characters other than newlines and tabs. Use this for whole documents, or for text assembled from
/// [`printable_line`] output.
#[must_use]
pub fn printable(text: &str) -> String {
    escaped(text, |c| matches!(c, '\n' | '\t'))
}

/// Escapes all control characters, so that the text stays on one line.
#[must_use]
pub fn printable_line(text: &str) -> String {
    escaped(text, |_| false)
}

/// Escapes each line with [`printable_line`] and terminates it with a newline.
#[must_use]
pub fn printable_lines(lines: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    lines
        .into_iter()
        .map(|line| printable_line(line.as_ref()) + "\n")
        .collect()
}

/// Returns `true` if a terminal interprets `c` instead of displaying it. This covers C0 and C1 controls, line and
/// paragraph separators, and bidirectional text controls.
pub(crate) fn is_terminal_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escaped(text: &str, is_kept: impl Fn(char) -> bool) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            _ if is_kept(c) || !is_terminal_control(c) => shown.push(c),
            '\n' => shown.push_str("\\n"),
            '\t' => shown.push_str("\\t"),
            // Writing to a String cannot fail.
            c => {
                let _ = write!(shown, "\\u{:04x}", u32::from(c));
            }
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(
            printable("\x1b]0;é\x07\u{9b}\u{202e}\u{200f}\u{2028}\r\n\tnext"),
            "\\u001b]0;é\\u0007\\u009b\\u202e\\u200f\\u2028\\u000d\n\tnext"
        );
    }

    #[test]
    fn embedded_newline_is_escaped_in_printable_lines() {
        assert_eq!(printable_lines(["a\nb", "c\t"]), "a\\nb\nc\\t\n");
    }
}
