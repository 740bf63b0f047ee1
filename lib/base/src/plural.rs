//! Counts with a correctly inflected noun, for messages.

use std::fmt::Display;

/// Formats a count with a regular English noun: `1 proxy`, `2 proxies`, `3 gateways`.
#[must_use]
pub fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    if count == "1" {
        return format!("1 {noun}");
    }
    match noun.strip_suffix('y') {
        Some(stem) if !stem.ends_with(['a', 'e', 'o', 'u']) => format!("{count} {stem}ies"),
        _ => format!("{count} {noun}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn noun_is_plural_unless_count_is_one() {
        assert_eq!(counted(1, "proxy"), "1 proxy");
        assert_eq!(counted(0, "proxy"), "0 proxies");
        assert_eq!(counted(2, "instance"), "2 instances");
        assert_eq!(counted(2, "mesh gateway"), "2 mesh gateways");
    }
}
