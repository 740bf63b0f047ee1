//! Suggests names that are similar to a misspelled name.
//!
//! Defines the similarity measure. The caller supplies the candidate names.

use weft_proto::service_name::ServiceName;

/// Maximum number of names that are suggested.
const NAMES_MAX: usize = 3;

/// Returns the candidates that are similar to `wanted`, most similar first.
pub(crate) fn names<'a>(wanted: &str, names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let wanted = folded(wanted);
    let scored = names.filter_map(|name| Some((difference(&wanted, &folded(name))?, name)));
    let mut scored: Vec<(usize, &str)> = scored.collect();
    scored.sort_unstable();
    scored.dedup();
    let names = scored.into_iter().map(|(_, name)| name);
    names.take(NAMES_MAX).collect()
}

/// Like [`names`], but for service keys. Returns identical names in other namespaces first, then similar names in the
/// same namespace.
pub(crate) fn services<'a>(wanted: &str, keys: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let wanted = ServiceName::parse(wanted);
    let (own, mut found): (Vec<_>, Vec<_>) =
        keys.partition(|key| ServiceName::parse(key).is_in(wanted.namespace()));
    let short = |key: &&'a str| ServiceName::parse(key).name();
    found.retain(|key| short(key).eq_ignore_ascii_case(wanted.name()));
    let similar = names(wanted.name(), own.iter().map(short)).into_iter();
    found.extend(similar.filter_map(|name| own.iter().find(|key| short(key) == name)));
    found.truncate(NAMES_MAX);
    found
}

/// Normalizes a name for comparison by removing separators and lowercasing it, because both are often mistyped.
fn folded(name: &str) -> String {
    let letters = name.chars().filter(|c| !matches!(c, '-' | '_' | '.'));
    letters.map(|c| c.to_ascii_lowercase()).collect()
}

/// Returns a distance score for two names, or `None` if they are too different.
fn difference(wanted: &str, name: &str) -> Option<usize> {
    let most = 1 + wanted.len().max(name.len()) / 5;
    if let Some(edits) = weft_base::edit_distance(wanted, name, most) {
        return Some(edits);
    }
    // Accept prefixes of at least three characters, so that `postgres` matches `postgres-main` but `a` does not match
    // every name starting with that letter.
    let is_part =
        wanted.len().min(name.len()) >= 3 && (name.starts_with(wanted) || wanted.starts_with(name));
    is_part.then_some(most + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggestions_are_sorted_by_similarity() {
        let known = ["api", "db", "payments", "postgres-main", "web", "web-admin"];
        for (wanted, expected) in [
            ("bd", &["db"][..]),
            ("webb", &["web"]),
            ("wbe", &["web"]),
            ("WEB_ADMIN", &["web-admin", "web"]),
            ("payment", &["payments"]),
            ("postgres", &["postgres-main"]),
            ("cache", &[]),
        ] {
            assert_eq!(names(wanted, known.into_iter()), expected, "{wanted}");
        }
    }
}
