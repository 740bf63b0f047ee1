//! Headers that an authorization service adds to the response of an allowed request.
//!
//! See `config.core.v3.HeaderValueOption` in the Envoy docs.

use super::messages::HeaderOption;
use super::{HeaderList, header_of};
use crate::filter::headers::HeaderChanges;

/// Specifies how a header is combined with existing headers of the same name. Envoy applies the actions in the order
/// declared here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AppendAction {
    Append,
    Overwrite,
    AddIfAbsent,
    OverwriteIfExists,
}

/// A header to add to the response. The name is lowercase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResponseHeader {
    pub name: String,
    pub value: String,
    pub action: AppendAction,
}

impl ResponseHeader {
    pub(super) fn appended(headers: HeaderList) -> Vec<Self> {
        let appended = |(name, value)| Self {
            name,
            value,
            action: AppendAction::Append,
        };
        headers.into_iter().map(appended).collect()
    }

    /// Converts an Envoy header option. The deprecated `append` field takes precedence over `append_action`. As in
    /// Envoy, a header with an unknown action is ignored.
    pub(super) fn from_option(option: &HeaderOption) -> Option<Self> {
        let append = option.append.as_ref().map(|append| append.value);
        let action = match (append, option.append_action) {
            (Some(true), _) | (None, 0) => AppendAction::Append,
            (None, 1) => AppendAction::AddIfAbsent,
            (Some(false), _) | (None, 2) => AppendAction::Overwrite,
            (None, 3) => AppendAction::OverwriteIfExists,
            (None, _) => return None,
        };
        let (name, value) = header_of(option);
        Some(Self {
            name,
            value,
            action,
        })
    }

    /// Applies `headers` on top of a route's header `changes`. `is_present` reports whether the original response
    /// contains a given header.
    pub fn apply_all(
        headers: &[Self],
        mut changes: HeaderChanges,
        is_present: impl Fn(&str) -> bool,
    ) -> HeaderChanges {
        let mut headers: Vec<&Self> = headers.iter().collect();
        headers.sort_by_key(|header| header.action);
        for header in headers {
            let name = &header.name;
            let mut written = changes.set.iter().chain(&changes.add);
            let exists = written.any(|(other, _)| other == name)
                || is_present(name) && !changes.remove.contains(name);
            let pair = (name.clone(), header.value.clone());
            match (header.action, exists) {
                (AppendAction::Append, _) | (AppendAction::AddIfAbsent, false) => {
                    changes.add.push(pair);
                }
                (AppendAction::Overwrite, _) | (AppendAction::OverwriteIfExists, true) => {
                    changes.set.retain(|(other, _)| other != name);
                    changes.add.retain(|(other, _)| other != name);
                    changes.set.push(pair);
                }
                (AppendAction::AddIfAbsent, true) | (AppendAction::OverwriteIfExists, false) => {}
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::super::messages::{BoolValue, HeaderValue};
    use super::*;

    #[test]
    fn append_and_append_action_match_envoy_behavior() {
        // `expected` holds two results: the first if the application's response contains the header, the second if the
        // header is absent.
        for (append, append_action, expected) in [
            (None, 0, ["app new", "new"]),
            (None, 1, ["app", "new"]),
            (None, 2, ["new", "new"]),
            (None, 3, ["new", ""]),
            (None, 4, ["app", ""]),
            (Some(true), 2, ["app new", "new"]),
            (Some(false), 0, ["new", "new"]),
        ] {
            let header = ResponseHeader::from_option(&HeaderOption {
                header: Some(HeaderValue {
                    key: "X-A".to_owned(),
                    value: "new".to_owned(),
                    raw_value: Vec::new(),
                }),
                append: append.map(|value| BoolValue { value }),
                append_action,
            });
            let values = [true, false].map(|is_sent| {
                let changes =
                    ResponseHeader::apply_all(header.as_slice(), HeaderChanges::default(), |_| {
                        is_sent
                    });
                let kept = (is_sent && !changes.replaces("x-a")).then_some("app");
                let written = changes.set.iter().chain(&changes.add);
                let written = written.map(|(_, value)| value.as_str());
                Vec::from_iter(kept.into_iter().chain(written)).join(" ")
            });
            assert_eq!(values, expected, "{append:?} {append_action}");
        }
    }
}
