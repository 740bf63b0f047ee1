//! String literals for generated HCL.

use crate::terminal::printable_line;

/// Returns a quoted HCL string whose value is exactly `text`.
///
/// `${` would begin an interpolation, in which quotes and escapes have another meaning. Version 1 of HCL has no escape
/// for it, so the dollar sign is written as a code point.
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
    fn quotes_controls_and_interpolations_are_escaped() {
        assert_eq!(hcl_string("/srv/é $a"), "\"/srv/é $a\"");
        assert_eq!(
            hcl_string("\"\\${a\n\x1b"),
            concat!(r#""\"\\\"#, r"u0024{a\n\", "u001b\"")
        );
    }
}
