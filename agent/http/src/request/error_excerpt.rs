//! Shortens error texts that quote large input.
//!
//! The texts come from many crates, and any name or value in a request can be as large as its body.

use std::borrow::Cow;

use weft_base::excerpt;

/// Texts and lines up to this length stay as they are.
const LINE_BYTES_MAX: usize = 1_024;
/// Maximum number of lines. Some errors list one problem in each line.
const LINES_MAX: usize = 100;
/// Number of bytes that are kept at each end of a line that is still too long without its quotations.
const LINE_END_BYTES: usize = 200;

/// Cuts the quotations in overlong lines to an excerpt, and drops excess lines.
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
    // The end is kept, because the cause usually follows the input.
    let start = &line[..line.floor_char_boundary(LINE_END_BYTES)];
    let end = &line[line.ceil_char_boundary(line.len() - LINE_END_BYTES)..];
    format!("{start}…{end}").into()
}

/// Cuts each text in double quotes, within which a backslash escapes the next character.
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
    fn long_quotations_are_cut_and_the_sentence_stays() {
        let value = "a\"".repeat(2_000);
        let text = format!("invalid URL {value:?}: it must begin with \"http\"");
        let start = &"a\\\"".repeat(27)[..80];
        let expected = format!("invalid URL \"{start}…\": it must begin with \"http\"");
        assert_eq!(shortened(text.into()), expected);
    }

    #[test]
    fn unquoted_input_keeps_both_ends_of_the_line() {
        let text = format!("Invalid status: '{}' is unknown", "ä".repeat(200_000));
        let short = shortened(text.into());
        assert!(short.len() <= 2 * LINE_END_BYTES + "…".len(), "{short}");
        assert!(short.starts_with("Invalid status: 'ää") && short.ends_with("ää' is unknown"));
    }

    #[test]
    fn lists_of_problems_stay_whole_up_to_the_limit() {
        let list = |lines| "\t* the key \"a\" is not valid here\n".repeat(lines);
        assert_eq!(shortened(list(50).into()), list(50));
        assert_eq!(shortened(list(5_000).into()), list(LINES_MAX) + "…");
    }
}
