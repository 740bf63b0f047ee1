//! Validates the combinations of query parameters on `/v1/kv/`.
//!
//! Consul's parameters keep their lenient rules. A parameter that only weft has is either honoured or rejected.

use crate::request::call::parse_bool;
use crate::request::error::ApiError;
use crate::request::query::QueryString;

/// The parameters that only weft supports. Consul and weft 0.2 ignore them.
const OWN_PARAMETERS: [&str; 10] = [
    "per_page",
    "next_token",
    "count",
    "deletions",
    "history",
    "version",
    "ttl",
    "renew",
    "persist",
    "purge",
];

/// The kind of a `GET` request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadMode {
    Entry,
    Entries,
    Keys,
    Page,
    Count,
    Changes,
    History,
    Version,
}

impl ReadMode {
    pub(super) fn of(query: &QueryString) -> Result<Self, ApiError> {
        let is_listing = query.has("keys") || query.has("recurse");
        if !needs_weft(query) {
            return Ok(match (query.has("keys"), is_listing) {
                (true, _) => Self::Keys,
                (false, true) => Self::Entries,
                (false, false) => Self::Entry,
            });
        }
        let (mode, name, conflicting): (_, _, &[&str]) = if flag(query, "history")? {
            (
                Self::History,
                "history",
                &["keys", "recurse", "raw", "since"],
            )
        } else if query.has("version") {
            (Self::Version, "version", &["keys", "recurse", "since"])
        } else if flag(query, "deletions")? {
            require(query.has("recurse"), "deletions", "?recurse")?;
            (Self::Changes, "deletions", &["keys", "raw"])
        } else if flag(query, "count")? {
            (Self::Count, "count", &["raw", "since"])
        } else if query.has("per_page") {
            require(is_listing, "per_page", "?keys or ?recurse")?;
            (Self::Page, "per_page", &["raw", "since"])
        } else {
            require(!query.has("next_token"), "next_token", "?per_page")?;
            let name = other_own_parameter(query, &[]).unwrap_or_default();
            return Err(bad_combination(format!("?{name} cannot be used with GET")));
        };
        let allowed = [
            name,
            if mode == Self::Page {
                "next_token"
            } else {
                name
            },
        ];
        let is_blocking = query
            .get("index")
            .is_some_and(|index| !matches!(index, "" | "0"));
        let other = other_own_parameter(query, &allowed)
            .or_else(|| conflicting.iter().copied().find(|other| query.has(other)))
            .or((is_blocking && mode != Self::Changes).then_some("index"))
            .or((!query.has("keys") && !separator(query).is_empty()).then_some("separator"));
        match other {
            Some(other) => Err(bad_combination(format!(
                "?{other} cannot be combined with ?{name}"
            ))),
            None => Ok(mode),
        }
    }
}

/// Returns `true` if the request has a parameter that Consul would ignore.
pub(crate) fn needs_weft(query: &QueryString) -> bool {
    other_own_parameter(query, &[]).is_some()
}

/// Returns a parameter of the request that only weft supports, and that is not in `allowed`.
pub(super) fn other_own_parameter(query: &QueryString, allowed: &[&str]) -> Option<&'static str> {
    OWN_PARAMETERS
        .into_iter()
        .find(|name| query.has(name) && !allowed.contains(name))
}

pub(super) fn bad_combination(text: String) -> ApiError {
    ApiError::bad_request("kv.flags.conflict", text)
}

fn require(is_met: bool, name: &str, needed: &str) -> Result<(), ApiError> {
    if is_met {
        Ok(())
    } else {
        Err(bad_combination(format!("?{name} requires {needed}")))
    }
}

/// Returns `true` if a switch is present. Rejects a value such as `false`, which Consul's switches treat as set.
pub(super) fn flag(query: &QueryString, name: &str) -> Result<bool, ApiError> {
    match query.get(name) {
        None => Ok(false),
        Some(text) if text.is_empty() || parse_bool(text) == Some(true) => Ok(true),
        Some(_) => Err(bad_combination(format!(
            "?{name} takes no value: omit the parameter to turn it off"
        ))),
    }
}

/// Returns the value of a numeric parameter, or 0 if the parameter is absent.
pub(super) fn number(query: &QueryString, name: &str) -> Result<u64, ApiError> {
    match query.get(name) {
        None => Ok(0),
        Some(text) => text.parse().map_err(|_| {
            // Requests that Consul also supports get Consul's status 500.
            let reason = if needs_weft(query) {
                "kv.parameter"
            } else {
                "kv.number"
            };
            ApiError::bad_request(
                reason,
                format!("Invalid value for ?{name}: {text:?} is not an unsigned number"),
            )
        }),
    }
}

pub(super) fn separator(query: &QueryString) -> &str {
    // An early version of Consul misspelled the parameter, and clients still use that name.
    query
        .get("separator")
        .or_else(|| query.get("seperator"))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(query: &str) -> Result<ReadMode, String> {
        ReadMode::of(&QueryString::parse(query).unwrap()).map_err(|error| error.text.into_owned())
    }

    #[test]
    fn parameters_select_the_kind_of_read() {
        for (query, expected) in [
            ("raw&limit=1", ReadMode::Entry),
            ("recurse&since=3&index=3", ReadMode::Entries),
            ("recurse&keys", ReadMode::Keys),
            (
                "keys&separator=/&per_page=5&next_token=t&index=0",
                ReadMode::Page,
            ),
            ("count", ReadMode::Count),
            ("recurse&deletions=true&since=3&index=3", ReadMode::Changes),
            ("history&stale", ReadMode::History),
            ("version=3&raw", ReadMode::Version),
        ] {
            assert_eq!(mode(query), Ok(expected), "{query}");
        }
    }

    #[test]
    fn invalid_combination_names_the_parameter() {
        for (query, expected) in [
            ("per_page=5", "?per_page requires ?keys or ?recurse"),
            ("keys&next_token=t", "?next_token requires ?per_page"),
            ("deletions", "?deletions requires ?recurse"),
            (
                "recurse&deletions&per_page=5",
                "?per_page cannot be combined with ?deletions",
            ),
            (
                "recurse&per_page=5&since=1",
                "?since cannot be combined with ?per_page",
            ),
            (
                "recurse&per_page=5&separator=/",
                "?separator cannot be combined with ?per_page",
            ),
            ("count&index=7", "?index cannot be combined with ?count"),
            (
                "history&version=3",
                "?version cannot be combined with ?history",
            ),
            (
                "history&recurse",
                "?recurse cannot be combined with ?history",
            ),
            (
                "count=false",
                "?count takes no value: omit the parameter to turn it off",
            ),
            ("renew", "?renew cannot be used with GET"),
        ] {
            assert_eq!(mode(query), Err(expected.to_owned()), "{query}");
        }
    }
}
