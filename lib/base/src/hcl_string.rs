//! String literals for generated HCL.

use crate::terminal::printable_line;

/// Returns a quoted HCL string literal that evaluates to exactly `text`.
///
/// `${` would start an interpolation, inside which quotes and escapes are parsed differently. HCL 1 has no escape
/// sequence for `${`, so the dollar sign is written as a Unicode escape.
#[must_use]
pub fn hcl_string(text: &str) -> String {
    let escaped = text
        .replace('\\', r"\\")
        .replace('"', "\\\"")
        .replace("${", "\\u0024{");
    format!("\"{}\"", printable_line(&escaped))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_control_characters_and_interpolations_are_escaped() {
        assert_eq!(hcl_string("/srv/é $a"), "\"/srv/é $a\"");
        assert_eq!(
            hcl_string("\"\\${a\n\x1b"),
            concat!(r#""\"\\\"#, r"u0024{a\n\", "u001b\"")
        );
    }
}
