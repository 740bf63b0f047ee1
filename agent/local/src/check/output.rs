//! Truncates check output to its limit.

use weft_config::definition::CheckDefinition;

/// Returns the maximum number of output bytes to keep for `check`. `max` is the agent-wide limit
/// (`check_output_max_size`).
pub(crate) fn output_limit(check: &CheckDefinition, max: usize) -> usize {
    check.output_max_size.map_or(max, |own| own.min(max))
}

/// Truncates `output` to `max` bytes, without splitting a character, and appends Consul's note on the original
/// size. `total` is the size before any earlier truncation.
pub(crate) fn truncate_output(output: &str, max: usize, total: usize) -> String {
    if total <= max && output.len() <= max {
        return output.to_owned();
    }
    let end = output.floor_char_boundary(max);
    format!("{} ... (captured {end} of {total} bytes)", &output[..end])
}

#[cfg(test)]
mod tests {
    use super::truncate_output;

    #[test]
    fn output_is_truncated_at_char_boundary_with_size_note() {
        let cases = [
            ("abc", 4, 3, "abc"),
            ("abcd", 4, 4, "abcd"),
            ("abcdef", 4, 6, "abcd ... (captured 4 of 6 bytes)"),
            ("abcd", 4, 90, "abcd ... (captured 4 of 90 bytes)"),
            ("añb", 2, 4, "a ... (captured 1 of 4 bytes)"),
        ];
        for (output, max, total, expected) in cases {
            assert_eq!(truncate_output(output, max, total), expected);
        }
    }
}
