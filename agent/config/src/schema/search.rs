//! Looks up keys in the schema by name or dotted path, and suggests corrections for misspelled keys.

use weft_base::{likely_edits, nearest_name};

use super::KeyEffect;
use super::agent_keys::TOP;
use super::schema_key::{SchemaKey, ValueKind};

/// Finds the key `name` in `table`, ignoring case. If `folded` is true, underscores and dashes are also ignored.
#[must_use]
pub(crate) fn find(
    table: &'static [SchemaKey],
    name: &str,
    folded: bool,
) -> Option<&'static SchemaKey> {
    if folded {
        return table
            .iter()
            .find(|key| fold_key_name(key.name) == fold_key_name(name));
    }
    table
        .iter()
        .find(|key| key.name == name)
        .or_else(|| table.iter().find(|key| key.name.eq_ignore_ascii_case(name)))
}

/// Returns the most similar key name, if it is close enough to be a plausible correction.
#[must_use]
pub(crate) fn most_similar(table: &'static [SchemaKey], name: &str) -> Option<&'static str> {
    let wanted = snake(name);
    if let Some(best) = nearest_name(
        &wanted,
        table.iter().map(|key| (key.name, key.name)),
        likely_edits(name),
    ) {
        return Some(best);
    }
    // Fall back to a key that contains all the words, such as `deregister_critical_service_after` for
    // `deregister_after`.
    let words: Vec<&str> = wanted.split('_').collect();
    let has_all = |key: &&SchemaKey| {
        let own: Vec<&str> = key.name.split('_').collect();
        words.iter().all(|word| own.contains(word))
    };
    let longer = table
        .iter()
        .filter(has_all)
        .min_by_key(|key| key.name.len());
    longer.filter(|_| words.len() > 1).map(|key| key.name)
}

/// Converts `EnableTagOverride` to `enable_tag_override`.
fn snake(name: &str) -> String {
    let mut out = String::new();
    let mut after_small = false;
    for c in name.chars() {
        if c.is_uppercase() && after_small {
            out.push('_');
        }
        after_small = c.is_lowercase() || c.is_ascii_digit();
        out.extend(c.to_lowercase());
    }
    out
}

fn fold_key_name(name: &str) -> String {
    name.chars()
        .filter(|c| !matches!(c, '_' | '-'))
        .flat_map(char::to_lowercase)
        .collect()
}

/// Returns the key at a dotted path, starting from the top level.
#[must_use]
pub(crate) fn lookup(path: &str) -> Option<&'static SchemaKey> {
    let mut table = TOP;
    let mut found = None;
    for part in path.split('.') {
        let key = find(table, part, false)?;
        table = match key.kind {
            ValueKind::Section(inner)
            | ValueKind::Definition(inner)
            | ValueKind::Definitions(inner) => inner,
            _ => &[],
        };
        found = Some(key);
    }
    found
}

/// Returns `true` if the key at a dotted path is accepted but ignored.
#[must_use]
pub fn has_no_effect(path: &str) -> bool {
    lookup(path).is_some_and(|key| matches!(key.effect, KeyEffect::Inert | KeyEffect::Silent))
}

/// Returns every key with its dotted path, except keys inside definitions. Each section precedes its nested keys.
#[must_use]
pub(crate) fn walk() -> Vec<(String, &'static SchemaKey)> {
    fn inner(table: &'static [SchemaKey], path: &str, out: &mut Vec<(String, &'static SchemaKey)>) {
        for key in table {
            let path = if path.is_empty() {
                key.name.to_owned()
            } else {
                format!("{path}.{}", key.name)
            };
            out.push((path.clone(), key));
            if let ValueKind::Section(table) = key.kind {
                inner(table, &path, out);
            }
        }
    }
    let mut out = Vec::new();
    inner(TOP, "", &mut out);
    out
}
