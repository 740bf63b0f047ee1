//! Parses booleans in flags and environment variables.

/// The values that [`parse_bool`] accepts, for error messages.
pub const BOOLEAN_VALUES: &str = "true (1, t, T, TRUE, True) or false (0, f, F, FALSE, False)";

/// Parses a boolean, accepting the same strings as Go's `strconv.ParseBool`.
#[must_use]
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_bool_rejects_unrecognized_strings() {
        assert_eq!(["T", "0"].map(parse_bool), [Some(true), Some(false)]);
        for text in ["", "yes", "off", "tRUE", "true ", "\"true\"", "2"] {
            assert_eq!(parse_bool(text), None, "{text}");
        }
    }
}
