//! Measures how similar an unknown name is to a known one, for "did you mean".
//!
//! Owns: that a very long name costs no more than counting its characters.
//! Never: decides how many edits are a likely mistake.

/// The number of characters to add, remove, replace or swap; `None` if it is more than `edits_max`.
pub(crate) fn edit_distance(written: &str, known: &str, edits_max: usize) -> Option<usize> {
    // The algorithm needs time and memory in proportion to the product of both lengths.
    if written.chars().count().abs_diff(known.chars().count()) > edits_max {
        return None;
    }
    Some(strsim::damerau_levenshtein(written, known)).filter(|edits| *edits <= edits_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edits_are_counted_up_to_the_limit() {
        assert_eq!(edit_distance("prot", "port", 1), Some(1));
        assert_eq!(edit_distance("portää", "port", 2), Some(2));
        assert_eq!(edit_distance("portää", "port", 1), None);
        assert_eq!(edit_distance("name", "port", 3), None);
    }
}
