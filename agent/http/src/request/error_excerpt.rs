//! Truncates error messages that quote large input.
//!
//! The messages originate in many crates, and any name or value in a request can be as large as the request body.

use std::borrow::Cow;

use weft_base::excerpt;

/// Messages and lines up to this length are not truncated.
const LINE_BYTES_MAX: usize = 1_024;
/// Maximum number of lines in a message. Some errors list one problem per line.
const LINES_MAX: usize = 100;
/// Number of bytes retained at each end of a line that is still too long after its quoted strings were truncated.
const LINE_END_BYTES: usize = 200;

/// Truncates the quoted strings in overlong lines, and drops excess lines.
pub(crate) fn shortened(text: Cow<'static, str>) -> Cow<'static, str> {
    if text.len() <= LINE_BYTES_MAX {
        return text;
    }
    let mut lines = text.split('\n');
    let mut kept: Vec<_> = lines.by_ref().take(LINES_MAX).map(shortened_line).collect();
    kept.extend(lines.next().map(|_| "…".into()));
    kept.join("\n").into()
}

fn shortened_line(line: &str) -> Cow<'_, str> {
    if line.len() <= LINE_BYTES_MAX {
        return line.into();
    }
    let line = with_short_quotations(line);
    if line.len() <= LINE_BYTES_MAX {
        return line.into();
    }
    // Preserve the end of the line, because the cause of the error usually follows the quoted input.
    let start = &line[..line.floor_char_boundary(LINE_END_BYTES)];
    let end = &line[line.ceil_char_boundary(line.len() - LINE_END_BYTES)..];
    format!("{start}…{end}").into()
}

/// Truncates each double-quoted string in `line`. Within quotes, a backslash escapes the next character.
fn with_short_quotations(line: &str) -> String {
    let mut short = String::new();
    let mut rest = line;
    while let Some((before, after)) = rest.split_once('"') {
        let mut is_escaped = false;
        let closing = after.find(|letter| {
            let is_closing = letter == '"' && !is_escaped;
            is_escaped = letter == '\\' && !is_escaped;
            is_closing
        });
        let Some(closing) = closing else {
            break;
        };
        short.extend([before, "\"", &excerpt(&after[..closing]), "\""]);
        rest = &after[closing + 1..];
    }
    short + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_quoted_input_is_truncated_and_surrounding_text_is_kept() {
        let value = "a\"".repeat(2_000);
        let text = format!("invalid URL {value:?}: it must begin with \"http\"");
        let start = &"a\\\"".repeat(27)[..80];
        let expected = format!("invalid URL \"{start}…\": it must begin with \"http\"");
        assert_eq!(shortened(text.into()), expected);
    }

    #[test]
    fn long_unquoted_line_is_truncated_in_middle() {
        let text = format!("Invalid status: '{}' is unknown", "ä".repeat(200_000));
        let short = shortened(text.into());
        assert!(short.len() <= 2 * LINE_END_BYTES + "…".len(), "{short}");
        assert!(short.starts_with("Invalid status: 'ää") && short.ends_with("ää' is unknown"));
    }

    #[test]
    fn multiline_message_is_truncated_only_beyond_line_limit() {
        let list = |lines| "\t* the key \"a\" is not valid here\n".repeat(lines);
        assert_eq!(shortened(list(50).into()), list(50));
        assert_eq!(shortened(list(5_000).into()), list(LINES_MAX) + "…");
    }
}
