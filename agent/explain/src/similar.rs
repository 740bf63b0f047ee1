//! Names that could be meant by a misspelt one.
//!
//! Owns: when two names are similar. Never: reads the catalog.

use weft_proto::service_name::ServiceName;

/// Maximum number of names that are suggested.
const NAMES_MAX: usize = 3;

/// The most similar names first; those that are too different are left out.
pub(crate) fn names<'a>(wanted: &str, names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let wanted = folded(wanted);
    let scored = names.filter_map(|name| Some((difference(&wanted, &folded(name))?, name)));
    let mut scored: Vec<(usize, &str)> = scored.collect();
    scored.sort_unstable();
    scored.dedup();
    let names = scored.into_iter().map(|(_, name)| name);
    names.take(NAMES_MAX).collect()
}

/// As [`names`], for the keys of services: the same name in other namespaces, then similar ones in its own.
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

/// Names as they are compared: separators and letter case are often mistaken.
fn folded(name: &str) -> String {
    let letters = name.chars().filter(|c| !matches!(c, '-' | '_' | '.'));
    letters.map(|c| c.to_ascii_lowercase()).collect()
}

/// `None`: too different.
fn difference(wanted: &str, name: &str) -> Option<usize> {
    let most = 1 + wanted.len().max(name.len()) / 5;
    if let Some(edits) = weft_base::edit_distance(wanted, name, most) {
        return Some(edits);
    }
    // `postgres` for `postgres-main`, but not `a` for every name with this letter.
    let is_part =
        wanted.len().min(name.len()) >= 3 && (name.starts_with(wanted) || wanted.starts_with(name));
    is_part.then_some(most + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_similar_name_comes_first() {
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
