//! Conditions on the response of an HTTP check: `ExpectStatus`, `WarnStatus`, `ExpectBody` and `RejectBody`.
//!
//! Without any condition, a response is judged as in Consul: 2xx is passing, 429 is warning, and any other status is
//! critical.

use std::fmt;
use std::ops::RangeInclusive;

use regex::bytes::{Regex, RegexBuilder};
use serde_json::Value;
use weft_base::excerpt;

use super::fields::ObjectReader;
use super::service::DefinitionError;
use super::status::CheckStatus;

/// Number of bytes at the start of a response body that patterns are matched against.
pub const MATCHED_BODY_BYTES: usize = 64 * 1024;
/// Maximum number of entries in a list of statuses.
const STATUS_RANGES_MAX: usize = 32;
const PATTERN_BYTES_MAX: usize = 1_024;
/// Limit on the memory of a compiled pattern, which also bounds the time of a match.
const COMPILED_PATTERN_BYTES_MAX: usize = 1024 * 1024;
const VALID_STATUSES: RangeInclusive<u16> = 100..=599;
const TOO_MANY_REQUESTS: u16 = 429;

/// The conditions of one check. The default value has no conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpExpectation {
    expect_status: StatusRanges,
    warn_status: StatusRanges,
    expect_body: Option<BodyPattern>,
    reject_body: Option<BodyPattern>,
}

/// The result of judging a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResponseVerdict {
    pub status: CheckStatus,
    /// The condition that kept the check from passing. `None` if no configured condition did.
    pub cause: Option<String>,
}

impl HttpExpectation {
    pub(super) fn read(fields: &mut ObjectReader<'_>) -> Result<Self, DefinitionError> {
        Ok(Self {
            expect_status: StatusRanges::read(fields, "ExpectStatus")?,
            warn_status: StatusRanges::read(fields, "WarnStatus")?,
            expect_body: BodyPattern::read(fields, "ExpectBody")?,
            reject_body: BodyPattern::read(fields, "RejectBody")?,
        })
    }

    /// Returns the fields that are set, as in a registration.
    pub(super) fn fields(&self) -> impl Iterator<Item = (&'static str, Value)> {
        let pattern = |pattern: &BodyPattern| Value::from(pattern.0.as_str());
        let all = [
            ("ExpectStatus", self.expect_status.to_value()),
            ("WarnStatus", self.warn_status.to_value()),
            ("ExpectBody", self.expect_body.as_ref().map(pattern)),
            ("RejectBody", self.reject_body.as_ref().map(pattern)),
        ];
        all.into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
    }

    /// Returns `true` if the result depends on the response body.
    #[must_use]
    pub fn needs_body(&self) -> bool {
        self.expect_body.is_some() || self.reject_body.is_some()
    }

    /// Returns `true` if a 3xx status is listed. Such a status could never be seen if redirects were followed.
    #[must_use]
    pub fn lists_redirect(&self) -> bool {
        let mut ranges = self.expect_status.0.iter().chain(&self.warn_status.0);
        ranges.any(|range| *range.start() <= 399 && *range.end() >= 300)
    }

    /// Judges a response. `body` holds the received bytes, or the reason why the body is incomplete.
    #[must_use]
    pub fn judge(&self, code: u16, body: Result<&[u8], &str>) -> ResponseVerdict {
        let by_status = self.judge_status(code);
        if by_status.status == CheckStatus::Critical || !self.needs_body() {
            return by_status;
        }
        match self.body_failure(by_status.status, body) {
            None => by_status,
            cause => ResponseVerdict {
                status: CheckStatus::Critical,
                cause,
            },
        }
    }

    fn judge_status(&self, code: u16) -> ResponseVerdict {
        let expected = &self.expect_status;
        let warned = &self.warn_status;
        let (status, cause) = if warned.contains(code) {
            let cause = format!("status is in WarnStatus {warned}");
            (CheckStatus::Warning, Some(cause))
        } else if expected.contains(code) || (expected.0.is_empty() && (200..300).contains(&code)) {
            (CheckStatus::Passing, None)
        } else if warned.0.is_empty() && code == TOO_MANY_REQUESTS {
            (CheckStatus::Warning, None)
        } else {
            let cause = (!expected.0.is_empty())
                .then(|| format!("status is not in ExpectStatus {expected}"));
            (CheckStatus::Critical, cause)
        };
        ResponseVerdict { status, cause }
    }

    fn body_failure(&self, by_status: CheckStatus, body: Result<&[u8], &str>) -> Option<String> {
        let body = match body {
            Ok(body) => &body[..body.len().min(MATCHED_BODY_BYTES)],
            Err(why) => return Some(why.to_owned()),
        };
        if let Some(BodyPattern(rejected)) = &self.reject_body
            && rejected.is_match(body)
        {
            return Some(format!("body matches RejectBody {:?}", rejected.as_str()));
        }
        // A response with a warning status is not expected to have the body of a healthy response.
        let BodyPattern(expected) = self.expect_body.as_ref()?;
        (by_status == CheckStatus::Passing && !expected.is_match(body))
            .then(|| format!("body does not match ExpectBody {:?}", expected.as_str()))
    }
}

/// Status codes, written as a list such as `["200-299", 401]`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct StatusRanges(Vec<RangeInclusive<u16>>);

impl StatusRanges {
    fn read(fields: &mut ObjectReader<'_>, name: &'static str) -> Result<Self, DefinitionError> {
        let items = match fields.take(&[name]) {
            None => &[],
            Some(Value::Array(items)) => items.as_slice(),
            Some(single) => std::slice::from_ref(single),
        };
        if items.len() > STATUS_RANGES_MAX {
            return Err(DefinitionError::TooMany {
                path: fields.path_of(name),
                count: items.len(),
                max: STATUS_RANGES_MAX,
            });
        }
        let ranges = items.iter().map(|item| {
            parse_range(item).ok_or_else(|| {
                let message = format!(
                    "invalid {name} {}: write a status from 100 to 599, such as \"401\", \
                     or an ascending range, such as \"200-299\"",
                    excerpt(&item.to_string())
                );
                DefinitionError::invalid("check.http.status", message)
            })
        });
        ranges.collect::<Result<_, _>>().map(Self)
    }

    fn contains(&self, code: u16) -> bool {
        self.0.iter().any(|range| range.contains(&code))
    }

    fn texts(&self) -> Vec<String> {
        let text = |range: &RangeInclusive<u16>| match (range.start(), range.end()) {
            (first, last) if first == last => first.to_string(),
            (first, last) => format!("{first}-{last}"),
        };
        self.0.iter().map(text).collect()
    }

    fn to_value(&self) -> Option<Value> {
        (!self.0.is_empty()).then(|| self.texts().into())
    }
}

impl fmt::Display for StatusRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.texts().join(", "))
    }
}

fn parse_range(item: &Value) -> Option<RangeInclusive<u16>> {
    let text = match item {
        Value::String(text) => text.clone(),
        Value::Number(number) => number.to_string(),
        _ => return None,
    };
    let (first, last) = text.split_once('-').unwrap_or((&text, &text));
    let code = |text: &str| {
        let code = text.trim().parse::<u16>().ok();
        code.filter(|code| VALID_STATUSES.contains(code))
    };
    Some(code(first)?..=code(last)?).filter(|range| !range.is_empty())
}

/// A regular expression for a response body, which need not be UTF-8.
#[derive(Clone, Debug)]
struct BodyPattern(Regex);

impl BodyPattern {
    fn read(
        fields: &mut ObjectReader<'_>,
        name: &'static str,
    ) -> Result<Option<Self>, DefinitionError> {
        let pattern = fields.text(&[name])?;
        let invalid = |why: &str| {
            let message = format!("invalid {name} {:?}: {why}", excerpt(&pattern));
            DefinitionError::invalid("check.http.body", message)
        };
        if pattern.is_empty() {
            return Ok(None);
        }
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(invalid(&format!(
                "it is longer than {PATTERN_BYTES_MAX} bytes"
            )));
        }
        let compiled = RegexBuilder::new(&pattern)
            .size_limit(COMPILED_PATTERN_BYTES_MAX)
            .build();
        compiled.map(|regex| Some(Self(regex))).map_err(|error| {
            // A syntax error spans several lines, of which the last states the cause.
            let error = error.to_string();
            let cause = error.lines().last().unwrap_or_default();
            let cause = cause.trim_start_matches("error: ");
            invalid(&format!("it must be a regular expression: {cause}"))
        })
    }
}

impl PartialEq for BodyPattern {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

impl Eq for BodyPattern {}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::CheckStatus::{Critical, Passing, Warning};
    use super::super::check_parse::parse_check;
    use super::super::{CheckDefinition, CheckKind, UnknownKeys, check_json};
    use super::*;

    fn parse(fields: &Value) -> Result<CheckDefinition, DefinitionError> {
        let mut check = json!({"HTTP": "http://localhost/", "Interval": "1s"});
        let more = fields.as_object().unwrap().clone();
        check.as_object_mut().unwrap().extend(more);
        parse_check("", &check, UnknownKeys::Refuse)
    }

    fn expectation(fields: &Value) -> HttpExpectation {
        match parse(fields).unwrap().kind {
            CheckKind::Http(check) => check.expectation,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn status_lists_replace_their_defaults() {
        let expected = json!({"expect_status": ["200-204", 401]});
        let both = json!({"ExpectStatus": "200-499", "WarnStatus": ["404", "503"]});
        let cases = [
            (&json!({}), 299, Passing, ""),
            (&json!({}), 429, Warning, ""),
            (&json!({}), 401, Critical, ""),
            (&expected, 401, Passing, ""),
            (&expected, 429, Warning, ""),
            (
                &expected,
                205,
                Critical,
                "status is not in ExpectStatus 200-204, 401",
            ),
            (&both, 429, Passing, ""),
            (&both, 404, Warning, "status is in WarnStatus 404, 503"),
            (&json!({"WarnStatus": [503]}), 429, Critical, ""),
            (&json!({"ExpectStatus": [429]}), 429, Passing, ""),
        ];
        for (fields, code, status, cause) in cases {
            let verdict = expectation(fields).judge(code, Err("ignored without a pattern"));
            let seen = (verdict.status, verdict.cause.unwrap_or_default());
            assert_eq!(seen, (status, cause.to_owned()), "{fields} {code}");
        }
    }

    #[test]
    fn body_patterns_are_matched_against_the_first_64_kib() {
        let patterns = expectation(&json!({"ExpectBody": "UP", "RejectBody": "(?i)down"}));
        let missing = "body does not match ExpectBody \"UP\"";
        let rejected = "body matches RejectBody \"(?i)down\"";
        let ending_at = |end: usize| [vec![0xff; end - 2], b"UP".to_vec()].concat();
        let inside = ending_at(65_536);
        let beyond = ending_at(65_537);
        let cases: [(u16, Result<&[u8], &str>, _, _); 9] = [
            (200, Ok(b"db: UP"), Passing, ""),
            (200, Ok(b""), Critical, missing),
            (200, Ok(b"db: UP\ncache: Down"), Critical, rejected),
            (200, Ok(&inside), Passing, ""),
            (200, Ok(&beyond), Critical, missing),
            (200, Err("ended early"), Critical, "ended early"),
            (429, Ok(b"busy"), Warning, ""),
            (429, Ok(b"down"), Critical, rejected),
            (500, Ok(b"UP"), Critical, ""),
        ];
        for (n, (code, body, status, cause)) in cases.into_iter().enumerate() {
            let verdict = patterns.judge(code, body);
            let seen = (verdict.status, verdict.cause.unwrap_or_default());
            assert_eq!(seen, (status, cause.to_owned()), "case {n}");
        }
    }

    #[test]
    fn invalid_conditions_are_rejected_with_their_field() {
        let cases = [
            (json!({"ExpectStatus": ["2xx"]}), "check.http.status"),
            (json!({"ExpectStatus": ["299-200"]}), "check.http.status"),
            (json!({"ExpectStatus": [null]}), "check.http.status"),
            (json!({"WarnStatus": [600]}), "check.http.status"),
            (json!({"WarnStatus": vec![200; 33]}), "definition.too_many"),
            (json!({"ExpectBody": "("}), "check.http.body"),
            (json!({"ExpectBody": r"\w{1000}{9}"}), "check.http.body"),
            (json!({"RejectBody": "a".repeat(1_025)}), "check.http.body"),
            (
                json!({"ExpectBody": "a", "Method": "HEAD"}),
                "check.http.body",
            ),
            (
                json!({"ExpectBody": "a", "HTTP": "", "TCP": "localhost:1"}),
                "check.http.only",
            ),
        ];
        for (fields, reason) in cases {
            let error = parse(&fields).unwrap_err();
            let mut keys = fields.as_object().unwrap().keys();
            let field = keys.find(|key| key.ends_with("Status") || key.ends_with("Body"));
            assert_eq!(error.reason(), reason, "{fields}");
            assert!(error.to_string().contains(field.unwrap()), "{error}");
        }
    }

    #[test]
    fn conditions_are_saved_only_if_set() {
        let check = parse(&json!({
            "ExpectStatus": ["200-299", 401], "WarnStatus": 503, "ExpectBody": "a", "RejectBody": "b"
        }));
        let check = check.unwrap();
        let saved = check_json::to_value(&check);
        assert_eq!(parse_check("", &saved, UnknownKeys::Ignore).unwrap(), check);
        // Additional keys would change the fingerprint, and an upgrade would discard the saved status of every check.
        let plain = check_json::to_value(&parse(&json!({})).unwrap());
        let keys = |value: &Value| value.as_object().unwrap().len();
        assert_eq!(keys(&saved), keys(&plain) + 4);
    }
}
