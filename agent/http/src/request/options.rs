//! Parses the parameters shared by most endpoints: [`ReadOptions`] for consistency and blocking, and the partition.
//!
//! See the Consul HTTP API, "Consistency modes" and "Blocking queries".

use std::time::Duration;

use http::header::{CACHE_CONTROL, HeaderMap};
use weft_cluster::ReadConsistency;
use weft_proto::duration;

use super::error::ApiError;
use super::query::QueryString;

/// Consistency and blocking parameters of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadOptions {
    pub(crate) consistency: ReadConsistency,
    /// The `max_stale` parameter. If this server is staler than this bound, the read falls back to the leader.
    pub(crate) max_stale: Option<Duration>,
    /// Freshness requirements from `Cache-Control`. Set only if the request has the `cached` parameter.
    pub(crate) cached: Option<CacheControl>,
    /// The `index` parameter. If 0, the request does not block.
    pub(crate) index: u64,
    /// The `wait` parameter, or zero if absent.
    pub(crate) wait: Duration,
}

/// Freshness that `Cache-Control` requires of a cached response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CacheControl {
    pub(crate) max_age: Option<Duration>,
    /// True if `must-revalidate` or `no-cache` is set, which requires an up-to-date response.
    pub(crate) must_revalidate: bool,
    /// Maximum age of a response while no server can be reached.
    pub(crate) stale_if_error: Option<Duration>,
}

impl ReadOptions {
    /// Parses the parameters. Error messages match Consul's.
    pub(crate) fn parse(query: &QueryString, headers: &HeaderMap) -> Result<Self, ApiError> {
        let consistent = query.has("consistent");
        let cached = query.has("cached");
        let max_stale = match query.get("max_stale") {
            None | Some("") => None,
            Some(text) if is_negative(text) => None,
            Some(text) => Some(duration::parse(text).map_err(|_| {
                ApiError::bad_request(
                    "http.max_stale",
                    format!("Invalid max_stale value {text:?}"),
                )
            })?),
        };
        let stale = query.has("stale") || max_stale.is_some();
        if stale && consistent {
            let text = "Cannot specify ?stale with ?consistent, conflicting semantics.";
            return Err(ApiError::bad_request("http.consistency", text));
        }
        if cached && consistent {
            let text = "Cannot specify ?cached with ?consistent, conflicting semantics.";
            return Err(ApiError::bad_request("http.consistency", text));
        }
        let consistency = match (stale, consistent) {
            (true, _) => ReadConsistency::Stale,
            (_, true) => ReadConsistency::Consistent,
            _ => ReadConsistency::Default,
        };
        Ok(Self {
            consistency,
            max_stale,
            cached: cached.then(|| cache_control(headers)),
            index: index(query)?,
            wait: wait(query)?,
        })
    }
}

fn index(query: &QueryString) -> Result<u64, ApiError> {
    match query.get("index") {
        None | Some("") => Ok(0),
        Some(text) => text
            .parse()
            .map_err(|_| ApiError::bad_request("http.index", "Invalid index")),
    }
}

/// Parses the `wait` parameter. Returns zero if the parameter is absent.
pub(crate) fn wait(query: &QueryString) -> Result<Duration, ApiError> {
    match query.get("wait") {
        None | Some("") => Ok(Duration::ZERO),
        Some(text) if is_negative(text) => Ok(Duration::ZERO),
        Some(text) => duration::parse(text)
            .map_err(|_| ApiError::bad_request("http.wait", "Invalid wait time")),
    }
}

/// Returns `true` for a negative duration, which Consul treats as absent. Clients send negative durations when they
/// compute the time remaining until a deadline that has already passed.
fn is_negative(text: &str) -> bool {
    duration::parse_nanos(text).is_ok_and(|nanos| nanos < 0)
}

fn cache_control(headers: &HeaderMap) -> CacheControl {
    let mut control = CacheControl::default();
    let text = headers
        .get(CACHE_CONTROL)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    for part in text.split(',').map(str::trim) {
        match part.split_once('=') {
            None if part == "must-revalidate" || part == "no-cache" => {
                control.must_revalidate = true
            }
            Some(("max-age", seconds)) => {
                control.max_age = seconds.parse().ok().map(Duration::from_secs)
            }
            Some(("stale-if-error", seconds)) => {
                control.stale_if_error = seconds.parse().ok().map(Duration::from_secs)
            }
            _ => {}
        }
    }
    control
}

/// Rejects requests with a `partition` parameter other than `default`.
pub(crate) fn check_scope(query: &QueryString) -> Result<(), ApiError> {
    let name = "partition";
    refuse_enterprise_scope(query.get(name), "query parameter", name, "Partitions are")
}

/// Rejects requests with an `X-Consul-Partition` header other than `default`.
pub(crate) fn check_scope_headers(headers: &HeaderMap) -> Result<(), ApiError> {
    let name = "X-Consul-Partition";
    headers.get_all(name).iter().try_for_each(|value| {
        let sent = String::from_utf8_lossy(value.as_bytes());
        refuse_enterprise_scope(Some(&sent), "header", name, "Partitions are")
    })
}

pub(crate) fn refuse_enterprise_scope(
    value: Option<&str>,
    place: &str,
    name: &str,
    what: &str,
) -> Result<(), ApiError> {
    let value = value.unwrap_or_default();
    if value.is_empty() || value.eq_ignore_ascii_case("default") {
        return Ok(());
    }
    let text = format!("Invalid {place}: {name:?} - {what} a Consul Enterprise feature");
    Err(ApiError::bad_request("scope.enterprise", text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<ReadOptions, ApiError> {
        ReadOptions::parse(&QueryString::parse(text).unwrap(), &HeaderMap::new())
    }

    #[test]
    fn invalid_read_options_return_consul_error_messages() {
        for (text, refusal) in [
            (
                "stale&consistent",
                "Cannot specify ?stale with ?consistent, conflicting semantics.",
            ),
            (
                "max_stale=1s&consistent",
                "Cannot specify ?stale with ?consistent, conflicting semantics.",
            ),
            (
                "cached&consistent",
                "Cannot specify ?cached with ?consistent, conflicting semantics.",
            ),
            ("index=x", "Invalid index"),
            ("index=-1", "Invalid index"),
            ("wait=10", "Invalid wait time"),
            ("wait=-x", "Invalid wait time"),
            ("max_stale=x", "Invalid max_stale value \"x\""),
        ] {
            assert_eq!(parse(text).unwrap_err().text, refusal, "{text}");
        }
        assert_eq!(
            parse("leader&index=7&wait=1m").unwrap().consistency,
            ReadConsistency::Default
        );
        assert_eq!(
            parse("max_stale=2s").unwrap().max_stale,
            Some(Duration::from_secs(2))
        );
        assert_eq!(
            parse("index=7&wait=1m").unwrap().wait,
            Duration::from_secs(60)
        );
    }

    #[test]
    fn non_default_partition_is_rejected() {
        let check = |text: &str| check_scope(&QueryString::parse(text).unwrap());
        assert_eq!(check("dc=dc9&ns=default&partition="), Ok(()));
        assert_eq!(
            check("partition=team").unwrap_err().text,
            "Invalid query parameter: \"partition\" - Partitions are a Consul Enterprise feature"
        );
        let mut headers = HeaderMap::new();
        headers.insert("x-consul-partition", "team".parse().unwrap());
        assert_eq!(
            check_scope_headers(&headers).unwrap_err().text,
            "Invalid header: \"X-Consul-Partition\" - Partitions are a Consul Enterprise feature"
        );
    }
}
