//! Header modifications from config entries.
//!
//! Defines the precedence between two sets of changes. [`crate::http::forward`] applies the changes. See
//! `RequestHeaders` in the Consul docs, "Service router".

use std::collections::{BTreeMap, BTreeSet};

pub use weft_catalog::config_entry::header_rules::may_change;
use weft_catalog::config_entry::routing::HeaderModifiers;

use crate::control;

/// A set of header modifications. Header names are lowercase.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeaderChanges {
    /// Headers to set, replacing any existing headers with the same name.
    pub set: Vec<(String, String)>,
    /// Headers to append to any existing headers with the same name.
    pub add: Vec<(String, String)>,
    /// Names of headers that are removed.
    pub remove: Vec<String>,
}

impl HeaderChanges {
    /// Converts the header modifiers of a config entry. Also returns the names of rejected headers, which are either
    /// protected or have an invalid name or value.
    #[must_use]
    pub fn new(headers: &HeaderModifiers) -> (Self, Vec<String>) {
        let mut refused = Vec::new();
        let mut good = |name: &str, value: &str| {
            let is_good = may_change(name) && is_valid_header_value(value);
            if !is_good {
                refused.push(name.to_owned());
            }
            is_good
        };
        let mut pairs = |from: &BTreeMap<String, String>| {
            let pairs = from.iter();
            let pairs = pairs.map(|(name, value)| (name.to_ascii_lowercase(), value.clone()));
            pairs
                .filter(|(name, value)| good(name, value))
                .collect::<Vec<_>>()
        };
        let set = pairs(&headers.set);
        let add = pairs(&headers.add);
        let names = headers.remove.iter().map(|name| name.to_ascii_lowercase());
        let remove = names.filter(|name| good(name, "")).collect();
        let changes = Self { set, add, remove };
        (changes, refused)
    }

    /// Merges these changes with `general`. Headers that `general` sets or removes take precedence.
    #[must_use]
    pub fn then(&self, general: &Self) -> Self {
        // Build a set first. Both sides may have thousands of headers, so calling `replaces` for each header would be
        // too slow.
        let set = general.set.iter().map(|(name, _)| name);
        let replaced: BTreeSet<&String> = set.chain(&general.remove).collect();
        let kept = |pairs: &[(String, String)]| {
            let pairs = pairs.iter().filter(|(name, _)| !replaced.contains(name));
            pairs.cloned().collect::<Vec<_>>()
        };
        Self {
            set: [kept(&self.set), general.set.clone()].concat(),
            add: [kept(&self.add), general.add.clone()].concat(),
            remove: [&self.remove[..], &general.remove].concat(),
        }
    }

    /// Returns `true` if these changes set or remove the lowercase header `name`.
    #[must_use]
    pub fn replaces(&self, name: &str) -> bool {
        let set = self.set.iter().any(|(other, _)| other == name);
        set || self.remove.iter().any(|other| other == name)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.set.is_empty() && self.add.is_empty() && self.remove.is_empty()
    }
}

/// Returns `true` if `value` is a valid header value according to RFC 9110 §5.5 and contains only ASCII.
fn is_valid_header_value(value: &str) -> bool {
    value.trim() == value
        && value
            .bytes()
            .all(|byte| matches!(byte, b'\t' | 0x20..=0x7e))
}

impl From<&HeaderChanges> for control::HeaderChangesMessage {
    fn from(changes: &HeaderChanges) -> Self {
        let fields = |pairs: &[(String, String)]| {
            let fields = pairs.iter().cloned();
            fields
                .map(|(name, value)| control::NameValue { name, value })
                .collect()
        };
        Self {
            set: fields(&changes.set),
            add: fields(&changes.add),
            remove: changes.remove.clone(),
        }
    }
}

impl From<control::HeaderChangesMessage> for HeaderChanges {
    fn from(message: control::HeaderChangesMessage) -> Self {
        let pairs = |fields: Vec<control::NameValue>| {
            let fields = fields.into_iter();
            fields.map(|field| (field.name, field.value)).collect()
        };
        Self {
            set: pairs(message.set),
            add: pairs(message.add),
            remove: message.remove,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(set: &[(&str, &str)], add: &[(&str, &str)], remove: &[&str]) -> HeaderModifiers {
        let map = |pairs: &[(&str, &str)]| {
            let pairs = pairs
                .iter()
                .map(|(n, v)| ((*n).to_owned(), (*v).to_owned()));
            pairs.collect()
        };
        HeaderModifiers {
            set: map(set),
            add: map(add),
            remove: remove.iter().map(|name| (*name).to_owned()).collect(),
        }
    }

    #[test]
    fn changes_to_protected_or_invalid_headers_are_rejected() {
        let wanted = headers(
            &[
                ("X-Good", "1"),
                ("Content-Length", "3"),
                ("X-Split", "a\r\nX-Evil: 1"),
            ],
            &[("Transfer-Encoding", "chunked"), ("a b", "1")],
            &["Host", "X-Old"],
        );
        let (changes, refused) = HeaderChanges::new(&wanted);
        assert_eq!(changes.set, [("x-good".to_owned(), "1".to_owned())]);
        assert_eq!(
            (changes.add, changes.remove),
            (vec![], vec!["x-old".to_owned()])
        );
        assert_eq!(
            refused,
            [
                "content-length",
                "x-split",
                "transfer-encoding",
                "a b",
                "host"
            ]
        );
    }

    #[test]
    fn general_header_changes_take_precedence() {
        let of = |wanted: &HeaderModifiers| HeaderChanges::new(wanted).0;
        let special = of(&headers(
            &[("a", "1"), ("b", "1")],
            &[("c", "1"), ("d", "1")],
            &["e"],
        ));
        let general = of(&headers(&[("a", "2")], &[("d", "2")], &["c"]));
        let both = special.then(&general);
        let shown = |pairs: &[(String, String)]| {
            let pairs = pairs.iter().map(|(name, value)| format!("{name}={value}"));
            pairs.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            (shown(&both.set), shown(&both.add)),
            ("b=1 a=2".into(), "d=1 d=2".into())
        );
        assert_eq!(both.remove, ["e", "c"]);
    }
}
