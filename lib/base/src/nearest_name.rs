//! Finds the closest known name to a misspelled name, for "did you mean" suggestions.

/// Returns the maximum edit distance at which `written` is plausibly a typo, based on its length.
#[must_use]
pub fn likely_edits(written: &str) -> usize {
    (written.chars().count() / 3).max(1)
}

/// Returns the value for the known name closest to `written`, preferring the first on a tie. Returns `None` if no name
/// is within `edits_max` edits.
pub fn nearest_name<T>(
    written: &str,
    known: impl IntoIterator<Item = (impl AsRef<str>, T)>,
    edits_max: usize,
) -> Option<T> {
    let near = known.into_iter().filter_map(|(name, value)| {
        Some((edit_distance(written, name.as_ref(), edits_max)?, value))
    });
    near.min_by_key(|(edits, _)| *edits).map(|(_, value)| value)
}

/// Returns the Damerau-Levenshtein distance between two names, or `None` if it exceeds `edits_max`.
#[must_use]
pub fn edit_distance(written: &str, known: &str, edits_max: usize) -> Option<usize> {
    // Return early if the lengths differ too much, because the algorithm needs O(n * m) time and memory.
    if written.chars().count().abs_diff(known.chars().count()) > edits_max {
        return None;
    }
    Some(strsim::damerau_levenshtein(written, known)).filter(|edits| *edits <= edits_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_name_is_found_within_edit_limit() {
        let known = [("sport", 1), ("port", 2), ("sort", 3)];
        assert_eq!(nearest_name("prot", known, 2), Some(2));
        assert_eq!(nearest_name("name", known, likely_edits("name")), None);
    }

    #[test]
    fn edit_distance_is_none_above_limit() {
        assert_eq!(edit_distance("prot", "port", 1), Some(1));
        assert_eq!(edit_distance("portää", "port", 2), Some(2));
        assert_eq!(edit_distance("portää", "port", 1), None);
        assert_eq!(edit_distance("name", "port", 3), None);
    }
}
