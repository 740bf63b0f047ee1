//! Matches HTTP requests against the path, method, header and query parameter conditions of config entries.
//!
//! Used by intentions ([`crate::intention::requests`]) and routes ([`RouteMatcher`]). The caller must normalize the
//! path first, and decides how to act on a match.
//!
//! See the Consul docs, "Service router" and "Service intentions".

use regex::Regex;

use crate::config_entry::authorization::HeaderNameMatch;
use crate::config_entry::routing::{HeaderMatch, HttpMatch, QueryMatch};

/// The parts of a request that conditions can test.
pub struct RequestAttributes<'a> {
    /// HTTP method, usually uppercase. Compared case-insensitively.
    pub method: &'a str,
    /// Normalized path, without the query.
    pub path: &'a str,
    /// The raw query string after `?`; may be empty.
    pub query: &'a str,
    /// Returns all values of a header, one per header line. The name is matched case-insensitively.
    pub field: &'a dyn Fn(&str) -> Vec<&'a [u8]>,
}

/// The compiled conditions of a route.
#[derive(Clone, Debug, Default)]
pub struct RouteMatcher {
    path: PathMatcher,
    methods: Vec<String>,
    fields: Vec<HeaderMatcher>,
    parameters: Vec<ParameterMatcher>,
}

impl RouteMatcher {
    /// Compiles the conditions of a config entry. If there are no conditions, every request matches.
    #[must_use]
    pub fn new(http: &HttpMatch) -> Self {
        Self {
            path: PathMatcher::new(
                &http.path_exact,
                &http.path_prefix,
                &http.path_regex,
                http.case_insensitive,
            ),
            methods: http.methods.clone(),
            fields: http.header.iter().map(HeaderMatcher::new).collect(),
            parameters: http.query_param.iter().map(ParameterMatcher::new).collect(),
        }
    }

    /// Returns `true` if the request matches. A condition that cannot be evaluated counts as a mismatch.
    #[must_use]
    pub fn matches(&self, request: &RequestAttributes<'_>) -> bool {
        self.path.matches(request.path).unwrap_or_default()
            && allows_method(&self.methods, request.method)
            && self.fields.iter().all(|field| field.matches(request, true))
            && self.parameters.iter().all(|one| one.matches(request.query))
    }
}

/// Returns `true` if `methods` contains `method` or is empty.
pub(crate) fn allows_method(methods: &[String], method: &str) -> bool {
    methods.is_empty() || methods.iter().any(|m| m.eq_ignore_ascii_case(method))
}

/// A compiled condition on the path.
#[derive(Clone, Debug, Default)]
pub(crate) struct PathMatcher {
    wanted: PathCondition,
    ignore_case: bool,
}

#[derive(Clone, Debug, Default)]
enum PathCondition {
    #[default]
    Any,
    Exact(String),
    Prefix(String),
    /// Holds `None` if the pattern failed to compile, in which case the condition cannot be evaluated.
    Regex(Option<Regex>),
}

impl PathMatcher {
    /// Compiles a condition from an exact path, a prefix or a regex. At most one of the three may be non-empty.
    pub(crate) fn new(exact: &str, prefix: &str, pattern: &str, ignore_case: bool) -> Self {
        let wanted = if !exact.is_empty() {
            PathCondition::Exact(exact.to_owned())
        } else if !prefix.is_empty() {
            PathCondition::Prefix(prefix.to_owned())
        } else if !pattern.is_empty() {
            PathCondition::Regex(full_match_regex(pattern))
        } else {
            PathCondition::Any
        };
        Self {
            wanted,
            ignore_case,
        }
    }

    /// Returns whether the path matches, or `None` if the condition cannot be evaluated.
    pub(crate) fn matches(&self, path: &str) -> Option<bool> {
        let same = |a: &[u8], b: &[u8]| {
            if self.ignore_case {
                a.eq_ignore_ascii_case(b)
            } else {
                a == b
            }
        };
        Some(match &self.wanted {
            PathCondition::Any => true,
            PathCondition::Exact(exact) => same(path.as_bytes(), exact.as_bytes()),
            PathCondition::Prefix(prefix) => path
                .as_bytes()
                .get(..prefix.len())
                .is_some_and(|start| same(start, prefix.as_bytes())),
            PathCondition::Regex(regex) => regex.as_ref()?.is_match(path),
        })
    }
}

/// A compiled condition on a header.
#[derive(Clone, Debug)]
pub(crate) struct HeaderMatcher {
    name: String,
    invert: bool,
    ignore_case: bool,
    wanted: HeaderCondition,
}

#[derive(Clone, Debug)]
enum HeaderCondition {
    Present,
    Exact(Vec<u8>),
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Contains(Vec<u8>),
    Regex(Option<Regex>),
}

impl HeaderMatcher {
    pub(crate) fn new(header: &HeaderMatch) -> Self {
        let bytes = |text: &str| text.as_bytes().to_vec();
        let wanted = if header.present {
            HeaderCondition::Present
        } else if !header.exact.is_empty() {
            HeaderCondition::Exact(bytes(&header.exact))
        } else if !header.prefix.is_empty() {
            HeaderCondition::Prefix(bytes(&header.prefix))
        } else if !header.suffix.is_empty() {
            HeaderCondition::Suffix(bytes(&header.suffix))
        } else if !header.contains.is_empty() {
            HeaderCondition::Contains(bytes(&header.contains))
        } else {
            HeaderCondition::Regex(full_match_regex(&header.regex))
        };
        Self {
            name: header.name.clone(),
            invert: header.invert,
            ignore_case: header.ignore_case,
            wanted,
        }
    }

    /// Returns `true` if the request's header satisfies the condition.
    ///
    /// Applications handle repeated headers differently: they may use the first value, the last value, or all values
    /// joined with commas. An allow permission (`allows`) therefore matches only if every interpretation matches, and a
    /// deny permission matches if any interpretation matches.
    pub(crate) fn matches(&self, request: &RequestAttributes<'_>, allows: bool) -> bool {
        let values = (request.field)(&self.name);
        if let HeaderCondition::Present = self.wanted {
            return values.is_empty() == self.invert;
        }
        if values.is_empty() {
            // The header is missing. Fail closed: an inverted condition matches for a deny permission, but not for an
            // allow permission.
            return self.invert && !allows;
        }
        let joined = values.join(&b", "[..]);
        let mut interpretations = values.iter().copied().chain([joined.as_slice()]);
        let satisfies_condition = |value: &[u8]| {
            self.value_matches(value)
                .map(|wanted| wanted != self.invert)
        };
        if allows {
            interpretations.all(|value| satisfies_condition(value) == Some(true))
        } else {
            interpretations.any(|value| satisfies_condition(value) != Some(false))
        }
    }

    /// Returns whether a header value matches, or `None` if the condition cannot be evaluated.
    fn value_matches(&self, value: &[u8]) -> Option<bool> {
        let same = |a: &[u8], b: &[u8]| {
            if self.ignore_case {
                a.eq_ignore_ascii_case(b)
            } else {
                a == b
            }
        };
        Some(match &self.wanted {
            HeaderCondition::Present => true,
            HeaderCondition::Exact(text) => same(value, text),
            HeaderCondition::Prefix(text) => value
                .get(..text.len())
                .is_some_and(|start| same(start, text)),
            HeaderCondition::Suffix(text) => {
                let from = value.len().checked_sub(text.len());
                from.is_some_and(|from| same(&value[from..], text))
            }
            HeaderCondition::Contains(text) => {
                value.windows(text.len()).any(|part| same(part, text))
            }
            HeaderCondition::Regex(regex) => {
                let text = std::str::from_utf8(value).ok()?;
                regex.as_ref()?.is_match(text)
            }
        })
    }
}

/// A compiled condition on a query parameter. Values are compared as sent, without percent-decoding.
#[derive(Clone, Debug)]
struct ParameterMatcher {
    name: String,
    wanted: ParameterCondition,
}

#[derive(Clone, Debug)]
enum ParameterCondition {
    Present,
    Exact(String),
    Regex(Option<Regex>),
}

impl ParameterMatcher {
    fn new(query: &QueryMatch) -> Self {
        let wanted = if query.present {
            ParameterCondition::Present
        } else if !query.exact.is_empty() {
            ParameterCondition::Exact(query.exact.clone())
        } else {
            ParameterCondition::Regex(full_match_regex(&query.regex))
        };
        Self {
            name: query.name.clone(),
            wanted,
        }
    }

    fn matches(&self, query: &str) -> bool {
        let Some(value) = parameter(query, &self.name) else {
            return false;
        };
        match &self.wanted {
            ParameterCondition::Present => true,
            ParameterCondition::Exact(text) => value == text,
            ParameterCondition::Regex(regex) => {
                regex.as_ref().is_some_and(|regex| regex.is_match(value))
            }
        }
    }
}

/// Returns the first value of a query parameter, without percent-decoding. A parameter without a value yields an empty
/// string.
#[must_use]
pub fn parameter<'a>(query: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = query.split('&').map(|pair| match pair.split_once('=') {
        Some((key, value)) => (key, value),
        None => (pair, ""),
    });
    pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
}

/// Compiles a pattern that must match the whole value.
fn full_match_regex(pattern: &str) -> Option<Regex> {
    crate::re2::full_match_builder(pattern).build().ok()
}

/// Compiled conditions on header names. A name matches if it satisfies any of the conditions.
#[derive(Clone, Debug, Default)]
pub struct HeaderNameMatcher(Vec<(HeaderNameMatch, Option<Regex>)>);

impl HeaderNameMatcher {
    /// Compiles the conditions of a config entry.
    #[must_use]
    pub fn new(conditions: &[HeaderNameMatch]) -> Self {
        let compiled = conditions.iter().map(|one| {
            let lower = HeaderNameMatch {
                exact: one.exact.to_ascii_lowercase(),
                prefix: one.prefix.to_ascii_lowercase(),
                suffix: one.suffix.to_ascii_lowercase(),
                contains: one.contains.to_ascii_lowercase(),
                ..HeaderNameMatch::default()
            };
            (
                lower,
                (!one.regex.is_empty())
                    .then(|| full_match_regex(&format!("(?i){}", one.regex)))
                    .flatten(),
            )
        });
        Self(compiled.collect())
    }

    /// Returns `true` if `name`, which must be lowercase, matches any condition.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        self.0.iter().any(|(one, regex)| {
            name == one.exact
                || !one.prefix.is_empty() && name.starts_with(&one.prefix)
                || !one.suffix.is_empty() && name.ends_with(&one.suffix)
                || !one.contains.is_empty() && name.contains(&one.contains)
                || regex.as_ref().is_some_and(|regex| regex.is_match(name))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route_matches(http: &str, line: &str, fields: &[(&str, &str)]) -> bool {
        let http = HttpMatch::from_json(http).unwrap();
        let (method, target) = line.split_once(' ').unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let field = |name: &str| {
            let same = fields
                .iter()
                .filter(|(other, _)| other.eq_ignore_ascii_case(name));
            same.map(|(_, value)| value.as_bytes()).collect()
        };
        RouteMatcher::new(&http).matches(&RequestAttributes {
            method,
            path,
            query,
            field: &field,
        })
    }

    #[test]
    fn route_matches_only_when_all_conditions_match() {
        let cases = [
            ("{}", "GET /", true),
            (r#"{"PathExact":"/a"}"#, "GET /a?b", true),
            (r#"{"PathExact":"/a"}"#, "GET /a/", false),
            (r#"{"PathExact":"/a"}"#, "GET /A", false),
            (
                r#"{"PathExact":"/a","CaseInsensitive":true}"#,
                "GET /A",
                true,
            ),
            (r#"{"PathPrefix":"/a"}"#, "GET /ab", true),
            (r#"{"PathPrefix":"/a/"}"#, "GET /a", false),
            (
                r#"{"PathPrefix":"/a","CaseInsensitive":true}"#,
                "GET /AB",
                true,
            ),
            (r#"{"PathRegex":"/v[0-9]"}"#, "GET /v1", true),
            (r#"{"PathRegex":"/v[0-9]"}"#, "GET /v11", false),
            (r#"{"Methods":["GET","PUT"]}"#, "PUT /", true),
            (r#"{"Methods":["GET","PUT"]}"#, "POST /", false),
            (
                r#"{"QueryParam":[{"Name":"a","Present":true}]}"#,
                "GET /?b&a",
                true,
            ),
            (
                r#"{"QueryParam":[{"Name":"a","Present":true}]}"#,
                "GET /?ab=a",
                false,
            ),
            (
                r#"{"QueryParam":[{"Name":"a","Exact":"1"}]}"#,
                "GET /?a=1&a=2",
                true,
            ),
            (
                r#"{"QueryParam":[{"Name":"a","Exact":"2"}]}"#,
                "GET /?a=1&a=2",
                false,
            ),
            (
                r#"{"QueryParam":[{"Name":"a","Regex":"[12]+"}]}"#,
                "GET /?a=12",
                true,
            ),
            (
                r#"{"QueryParam":[{"Name":"a","Regex":"[12]+"}]}"#,
                "GET /?a=123",
                false,
            ),
            (
                r#"{"Header":[{"Name":"X-Debug","Exact":"1"}]}"#,
                "GET /",
                true,
            ),
            (
                r#"{"Header":[{"Name":"x-debug","Exact":"1","Invert":true}]}"#,
                "GET /",
                false,
            ),
            (
                r#"{"Header":[{"Name":"x-none","Exact":"1","Invert":true}]}"#,
                "GET /",
                false,
            ),
            (
                r#"{"Header":[{"Name":"x-none","Present":true,"Invert":true}]}"#,
                "GET /",
                true,
            ),
            (r#"{"PathPrefix":"/a","Methods":["GET"]}"#, "POST /a", false),
        ];
        for (http, line, expected) in cases {
            assert_eq!(
                route_matches(http, line, &[("x-debug", "1")]),
                expected,
                "{http} {line}"
            );
        }
    }
}
