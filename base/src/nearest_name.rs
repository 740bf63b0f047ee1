//! Finds the name that a misspelt one probably means.

/// The number of edits that are a likely mistake in a name of this length.
#[must_use]
pub fn likely_edits(written: &str) -> usize {
    (written.chars().count() / 3).max(1)
}

/// The value of the first known name with the fewest edits; `None` if all need more than `edits_max`.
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

/// The number of characters to add, remove, replace or swap; `None` if it is more than `edits_max`.
#[must_use]
pub fn edit_distance(written: &str, known: &str, edits_max: usize) -> Option<usize> {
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
    fn the_nearest_name_is_found_within_the_limit() {
        let known = [("sport", 1), ("port", 2), ("sort", 3)];
        assert_eq!(nearest_name("prot", known, 2), Some(2));
        assert_eq!(nearest_name("name", known, likely_edits("name")), None);
    }

    #[test]
    fn edits_are_counted_up_to_the_limit() {
        assert_eq!(edit_distance("prot", "port", 1), Some(1));
        assert_eq!(edit_distance("portää", "port", 2), Some(2));
        assert_eq!(edit_distance("portää", "port", 1), None);
        assert_eq!(edit_distance("name", "port", 3), None);
    }
}
