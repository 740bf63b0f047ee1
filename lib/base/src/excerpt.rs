//! Truncates input for quoting in error messages.

use std::borrow::Cow;

/// Maximum number of characters that [`excerpt`] keeps.
const EXCERPT_CHARS_MAX: usize = 80;

/// Returns `text`, truncated with a trailing ellipsis if it is too long.
#[must_use]
pub fn excerpt(text: &str) -> Cow<'_, str> {
    match text.char_indices().nth(EXCERPT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]).into(),
        None => text.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_is_truncated_at_character_boundary() {
        assert_eq!(excerpt(&"ä".repeat(80)), "ä".repeat(80));
        assert_eq!(excerpt(&"ä".repeat(81)), "ä".repeat(80) + "…");
    }
}
