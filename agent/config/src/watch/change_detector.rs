//! Detects changes in the responses to a watch's blocking queries, and tracks the index for the next query.
//!
//! Performs no I/O and does not read a clock.
//!
//! See "Blocking queries" and "Watches" in the Consul docs, and "List Events" in the Consul HTTP API docs, which notes
//! that event indexes are not ordered.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use serde_json::{Value, json};

use super::plan::{WatchPlan, WatchRequest};

/// `wait` parameter of blocking queries.
const WAIT: &str = "5m";
/// Timeout for a blocking query. This is `WAIT`, plus the server's jitter of up to 1/16 of `WAIT`, plus a safety
/// margin.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(5 * 60 + 20 + 30);
/// Maximum size of a response in bytes.
pub const ANSWER_MAX_BYTES: usize = 256 << 20;

/// New data of a watch, to be passed to its handler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchUpdate {
    /// Index of the response; handlers receive it as `CONSUL_INDEX`.
    pub index: u64,
    /// The data as one line of JSON; `null` for a key that does not exist.
    pub json: Arc<str>,
}

/// Error returned when a watch response cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WatchResponseError {
    /// The agent returned an error status.
    #[error("the agent returned {status}: {text}")]
    Status {
        status: StatusCode,
        /// The response body.
        text: String,
    },
    /// The response has no index, which the next blocking query needs.
    #[error("the agent's response has no X-Consul-Index")]
    NoIndex,
    #[error("the agent's response is not JSON")]
    NotJson(#[source] serde_json::Error),
}

impl WatchResponseError {
    /// Returns `true` if retrying the same request may succeed.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            // Consul and weft return status 500 for an invalid filter, but a retry cannot succeed.
            Self::Status { text, .. } if text.contains("create boolean expression evaluator") => {
                false
            }
            Self::Status { status, .. } => {
                status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS
            }
            Self::NoIndex | Self::NotJson(_) => false,
        }
    }
}

/// State of one watch between queries.
#[derive(Debug)]
pub struct ChangeDetector {
    plan: WatchPlan,
    /// Index for the next query; with zero, the server responds immediately.
    index: u64,
    last: Option<Arc<str>>,
}

impl ChangeDetector {
    /// Creates the state of a watch that has not received a response yet.
    #[must_use]
    pub const fn new(plan: WatchPlan) -> Self {
        Self {
            plan,
            index: 0,
            last: None,
        }
    }

    /// Returns the plan that describes the watched data.
    #[must_use]
    pub const fn plan(&self) -> &WatchPlan {
        &self.plan
    }

    /// Returns the next request to send.
    #[must_use]
    pub fn next_query(&self) -> WatchRequest {
        let mut next_request = self.plan.request();
        if self.index > 0 {
            next_request.query.push(("index", self.index.to_string()));
            next_request.query.push(("wait", WAIT.to_owned()));
        }
        next_request
    }

    /// Resets the index after a failed query. The next query does not block, and produces an update only if the data
    /// has changed.
    pub const fn failed(&mut self) {
        self.index = 0;
    }

    /// Processes a response. Returns an update if the data has changed or this is the first response.
    ///
    /// On error, the index is reset as by [`Self::failed`].
    pub fn process_response(
        &mut self,
        status: StatusCode,
        index: Option<u64>,
        body: &[u8],
    ) -> Result<Option<WatchUpdate>, WatchResponseError> {
        let last_index = std::mem::take(&mut self.index);
        let absent = status == StatusCode::NOT_FOUND && self.may_be_absent() && index.is_some();
        if !status.is_success() && !absent {
            let text = String::from_utf8_lossy(body).trim().to_owned();
            return Err(WatchResponseError::Status { status, text });
        }
        let index = index
            .filter(|index| *index > 0)
            .ok_or(WatchResponseError::NoIndex)?;
        if index == last_index {
            self.index = index;
            return Ok(None);
        }
        let value = if absent {
            Value::Null
        } else {
            serde_json::from_slice(body).map_err(WatchResponseError::NotJson)?
        };
        let json: Arc<str> = self.to_handler_format(value, last_index).to_string().into();
        // A decreasing index means that the servers' state was restored, so restart from zero. Event watches are
        // exempt, because event indexes are not ordered.
        let back = index < last_index && !matches!(self.plan, WatchPlan::Event(_));
        self.index = if back { 0 } else { index };
        if self.last.as_ref() == Some(&json) {
            return Ok(None);
        }
        self.last = Some(Arc::clone(&json));
        Ok(Some(WatchUpdate { index, json }))
    }

    const fn may_be_absent(&self) -> bool {
        matches!(self.plan, WatchPlan::Key(_) | WatchPlan::KeyPrefix(_))
    }

    /// Converts a response to the format in which Consul passes it to handlers.
    fn to_handler_format(&self, value: Value, last_index: u64) -> Value {
        match &self.plan {
            WatchPlan::Key(_) => match value {
                Value::Array(mut pairs) if !pairs.is_empty() => with_session(pairs.swap_remove(0)),
                _ => Value::Null,
            },
            WatchPlan::KeyPrefix(_) => match value {
                Value::Array(pairs) => pairs.into_iter().map(with_session).collect(),
                other => other,
            },
            WatchPlan::Event(_) => new_events(value, last_index),
            _ => value,
        }
    }
}

/// Adds an empty `Session` field to an unlocked key, as Consul does for handlers. The HTTP API omits the field.
fn with_session(mut pair: Value) -> Value {
    if let Value::Object(members) = &mut pair {
        members.entry("Session").or_insert_with(|| json!(""));
    }
    pair
}

/// Returns the events that follow the event with the index `last_index`, or all events if that event is no longer in
/// the list.
fn new_events(events: Value, last_index: u64) -> Value {
    let Value::Array(mut events) = events else {
        return events;
    };
    let index = |event: &Value| event["ID"].as_str().and_then(index_of_event);
    if let Some(at) = events
        .iter()
        .position(|event| last_index > 0 && index(event) == Some(last_index))
    {
        events.drain(..=at);
    }
    Value::Array(events)
}

/// Returns the index that `/v1/event/list` reports when this event is the newest. The index is the XOR of the two
/// halves of the event ID.
fn index_of_event(id: &str) -> Option<u64> {
    let hex: String = id.chars().filter(|c| *c != '-').collect();
    let (low, high) = hex.split_at_checked(16)?;
    Some(u64::from_str_radix(low, 16).ok()? ^ u64::from_str_radix(high, 16).ok()?)
}

#[cfg(test)]
mod tests {
    use super::super::plan::WatchParameters;
    use super::*;

    fn detector(kind: &str) -> ChangeDetector {
        let key = (kind == "key").then(|| "a".to_owned());
        let last_index = WatchParameters {
            kind: kind.into(),
            key,
            ..WatchParameters::default()
        };
        ChangeDetector::new(WatchPlan::new(last_index).unwrap())
    }

    fn next_body(detector: &mut ChangeDetector, index: u64, body: &str) -> Option<String> {
        let next_body = detector.process_response(StatusCode::OK, Some(index), body.as_bytes());
        next_body
            .unwrap()
            .map(|next_body| next_body.json.to_string())
    }

    fn last_index(detector: &ChangeDetector) -> Option<String> {
        let query = detector.next_query().query;
        query
            .into_iter()
            .find(|(name, _)| *name == "index")
            .map(|(_, value)| value)
    }

    #[test]
    fn update_is_emitted_only_when_response_changes() {
        let mut f = detector("nodes");
        assert_eq!(last_index(&f), None);
        assert_eq!(next_body(&mut f, 5, "[1]").as_deref(), Some("[1]"));
        assert_eq!(last_index(&f).as_deref(), Some("5"));
        assert_eq!(next_body(&mut f, 5, "[2]"), None, "the wait ran out");
        assert_eq!(
            next_body(&mut f, 6, "[1]"),
            None,
            "something else has changed"
        );
        assert_eq!(last_index(&f).as_deref(), Some("6"));
        assert_eq!(next_body(&mut f, 7, "[2]").as_deref(), Some("[2]"));
    }

    #[test]
    fn watch_index_is_reset_on_lower_index_or_error() {
        let mut f = detector("nodes");
        next_body(&mut f, 9, "[1]");
        assert_eq!(next_body(&mut f, 3, "[1]"), None);
        assert_eq!(last_index(&f), None);
        assert_eq!(
            next_body(&mut f, 3, "[1]"),
            None,
            "the same data is no news"
        );
        assert_eq!(last_index(&f).as_deref(), Some("3"));
        let error = f.process_response(
            StatusCode::INTERNAL_SERVER_ERROR,
            None,
            b"No cluster leader\n",
        );
        assert!(error.unwrap_err().is_retryable());
        assert_eq!(last_index(&f), None);
        assert_eq!(next_body(&mut f, 4, "[1]"), None);
        assert!(
            !f.process_response(StatusCode::BAD_REQUEST, None, b"x")
                .unwrap_err()
                .is_retryable()
        );
        let filter = b"Failed to create boolean expression evaluator: x";
        let error = f.process_response(StatusCode::INTERNAL_SERVER_ERROR, None, filter);
        assert!(!error.unwrap_err().is_retryable());
        assert!(
            f.process_response(StatusCode::OK, None, b"[]").is_err(),
            "no index"
        );
    }

    #[test]
    fn key_watch_yields_single_object_or_null() {
        let mut f = detector("key");
        let absent = f
            .process_response(StatusCode::NOT_FOUND, Some(4), b"")
            .unwrap()
            .unwrap();
        assert_eq!((absent.index, &*absent.json), (4, "null"));
        let shown = next_body(&mut f, 5, r#"[{"Key":"a","Flags":0}]"#).unwrap();
        assert_eq!(shown, r#"{"Flags":0,"Key":"a","Session":""}"#);
        // A 404 without an index indicates an unknown API path rather than a missing key.
        assert!(
            f.process_response(StatusCode::NOT_FOUND, None, b"")
                .is_err()
        );
    }

    #[test]
    fn each_event_is_delivered_once() {
        let one = "b54fe110-7af5-cafc-d1fb-afc8ba432b1c";
        let two = "5b7e1bd8-3ea1-1f75-0c12-4f42b36c3d2a";
        let list = |ids: &[&str]| json!(ids.iter().map(|id| json!({"ID": id})).collect::<Vec<_>>());
        let index = |id| index_of_event(id).unwrap();
        let mut f = detector("event");
        assert_eq!(next_body(&mut f, 1, "[]").as_deref(), Some("[]"));
        let first = next_body(&mut f, index(one), &list(&[one]).to_string()).unwrap();
        assert_eq!(first, list(&[one]).to_string());
        let second = next_body(&mut f, index(two), &list(&[one, two]).to_string()).unwrap();
        assert_eq!(second, list(&[two]).to_string());
        assert_eq!(
            last_index(&f),
            Some(index(two).to_string()),
            "whichever is larger"
        );
    }
}
