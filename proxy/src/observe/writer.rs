//! Writes diagnostic records for requests and connections that failed, were rejected, or were selected by a tap.
//!
//! Each record is a line of JSON. Records are limited in both size and rate. Requests are counted in
//! [`telemetry`](crate::observe::telemetry), and the caller decides whether a request failed.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use weft_proto::v1;

use crate::observe::access_log::line_queue::{LineDestination, LineQueue};
use crate::observe::telemetry::ServicePair;

/// Maximum number of failures that a shard records per second, across all services.
const FAILURES_PER_SECOND: u32 = 20;
/// Maximum number of service pairs that may record their first failures of each second regardless of
/// `FAILURES_PER_SECOND`. This exemption prevents a constantly failing service from hiding failures of other services.
const FAILED_PAIRS_MAX: usize = 64;
/// Number of failures per pair and second that are exempt from `FAILURES_PER_SECOND`. `weft explain` needs three
/// failures to identify an instance, and the instance may be ejected within that second.
const FAILURES_PER_PAIR: u32 = 3;
/// Maximum length of the `path` and `detail` fields, which may contain client-controlled data.
const LONG_TEXT_BYTES_MAX: usize = 1_024;
/// Maximum length of all other string fields.
const SHORT_TEXT_BYTES_MAX: usize = 256;

/// Writes the records of a shard.
#[derive(Debug)]
pub(crate) struct ObservationWriter {
    /// Queue for the records, or `None` if no agent consumes them.
    outbox: Option<Arc<LineQueue>>,
    failures: RecordLimit,
    failed_pairs: Mutex<FailedPairs>,
}

impl ObservationWriter {
    pub(crate) fn new(outbox: Option<Arc<LineQueue>>) -> Self {
        Self {
            outbox,
            failures: RecordLimit::default(),
            failed_pairs: Mutex::default(),
        }
    }

    /// Writes a failure record, subject to the per-second rate limit. `now` is in seconds on a monotonic clock.
    pub(crate) fn write_failure(
        &self,
        now: u64,
        pair: &ServicePair,
        record: impl FnOnce() -> v1::ObservedRequest,
    ) {
        if self.outbox.is_none() {
            return;
        }
        let limit = if self.failed_pairs.lock().admit(now, pair, FAILURES_PER_PAIR) {
            u32::MAX
        } else {
            FAILURES_PER_SECOND
        };
        if let Some(skipped) = self.failures.admit(now, limit) {
            self.write(&v1::ObservedRequest {
                skipped,
                ..record()
            });
        }
    }

    /// Records at most one failure per service pair per second. These samples do not count towards the shared
    /// `FAILURES_PER_SECOND` limit.
    pub(crate) fn write_sample(
        &self,
        now: u64,
        pair: &ServicePair,
        record: impl FnOnce() -> v1::ObservedRequest,
    ) {
        if self.outbox.is_some() && self.failed_pairs.lock().admit(now, pair, 1) {
            self.write(&record());
        }
    }

    /// Requests a key refresh for a `jwt-provider`. Returns `false` if there is no agent to handle the request.
    pub(crate) fn request_token_keys(&self, provider: &str) -> bool {
        let Some(outbox) = &self.outbox else {
            return false;
        };
        outbox.push(&LineDestination::TokenKeys, |line| {
            line.extend_from_slice(provider.as_bytes());
            line.push(b'\n');
        });
        true
    }

    /// Writes a record without rate limiting. For tap records, the tap has already applied its own limit.
    pub(crate) fn write(&self, record: &v1::ObservedRequest) {
        if let Some(outbox) = &self.outbox {
            outbox.push(&LineDestination::Observed, |line| write_line(record, line));
        }
    }
}

/// The service pairs that have had a failure in the current second.
#[derive(Debug, Default)]
struct FailedPairs {
    second: u64,
    /// Service pairs and the number of failures admitted for each pair.
    pairs: Vec<(ServicePair, u32)>,
}

impl FailedPairs {
    /// Returns `true` if this failure is among the first `limit` failures of `pair` in the second `now`. Returns
    /// `false` for a new pair if `FAILED_PAIRS_MAX` pairs are already tracked.
    fn admit(&mut self, now: u64, pair: &ServicePair, limit: u32) -> bool {
        if self.second != now {
            self.second = now;
            self.pairs.clear();
        }
        let has_room = self.pairs.len() < FAILED_PAIRS_MAX;
        match self.pairs.iter_mut().find(|(known, _)| known == pair) {
            Some((_, count)) if *count < limit => *count += 1,
            None if has_room => self.pairs.push((pair.clone(), 1)),
            _ => return false,
        }
        true
    }
}

/// A per-second rate limiter for records.
#[derive(Debug, Default)]
pub(crate) struct RecordLimit(Mutex<RecordedSecond>);

#[derive(Debug, Default)]
struct RecordedSecond {
    /// The second in which `written` was counted.
    number: u64,
    written: u32,
    /// Number of records skipped since the last written record.
    skipped: u64,
}

impl RecordLimit {
    /// Tries to admit a record in the second `now`. Returns the number of records skipped since the last admitted
    /// record, or `None` if the limit has been reached.
    pub(crate) fn admit(&self, now: u64, per_second: u32) -> Option<u64> {
        let mut second = self.0.lock();
        if second.number != now {
            second.number = now;
            second.written = 0;
        }
        if second.written >= per_second {
            second.skipped += 1;
            return None;
        }
        second.written += 1;
        Some(std::mem::take(&mut second.skipped))
    }
}

/// Appends `record` as a line of JSON, truncating strings to their maximum length.
fn write_line(record: &v1::ObservedRequest, line: &mut Vec<u8>) {
    let short = |text: &str| Value::from(truncated(text, SHORT_TEXT_BYTES_MAX));
    let long = |text: &str| Value::from(truncated(text, LONG_TEXT_BYTES_MAX));
    let json = json!({
        "began_millis": record.began_millis,
        "outbound": record.outbound,
        "source": short(&record.source),
        "destination": short(&record.destination),
        "instance": short(&record.instance),
        "method": short(&record.method),
        "path": long(&record.path),
        "status": record.status,
        "reason": short(&record.reason),
        "detail": long(&record.detail),
        "took_micros": record.took_micros,
        "request_id": short(&record.request_id),
        "trace_id": short(&record.trace_id),
        "rule": short(&record.rule),
        "rule_index": record.rule_index,
        "audited": record.audited,
        "upstream": short(&record.upstream),
        "trail": record.trail.iter().map(|step| short(step)).collect::<Vec<_>>(),
        "tap": short(&record.tap),
        "skipped": record.skipped,
        "progress": short(&record.progress),
    });
    // Writing to a `Vec` cannot fail.
    let _ = serde_json::to_writer(&mut *line, &json);
    line.push(b'\n');
}

fn truncated(text: &str, most: usize) -> &str {
    &text[..text.floor_char_boundary(most)]
}

/// Parses a [`LineDestination::Observed`] line. Returns `None` if the line is not a valid record.
///
/// A record with an empty `tap` is a failure record. A request produces one record for each tap that selects it, plus a
/// failure record if it failed.
///
/// `began_millis` uses this host's clock, and `number` is always 0. Fields that older proxies do not write are left
/// empty.
#[must_use]
pub fn parse_line(line: &[u8]) -> Option<v1::ObservedRequest> {
    let Ok(Value::Object(record)) = serde_json::from_slice(line) else {
        return None;
    };
    let text = |name: &str| {
        let text = record.get(name).and_then(Value::as_str);
        text.unwrap_or_default().to_owned()
    };
    let number = |name: &str| record.get(name).and_then(Value::as_u64).unwrap_or_default();
    let is_set = |name: &str| record.get(name) == Some(&Value::Bool(true));
    let trail = record.get("trail").and_then(Value::as_array);
    let trail = trail.into_iter().flatten().filter_map(Value::as_str);
    Some(v1::ObservedRequest {
        began_millis: number("began_millis"),
        outbound: is_set("outbound"),
        source: text("source"),
        destination: text("destination"),
        instance: text("instance"),
        method: text("method"),
        path: text("path"),
        status: u32::try_from(number("status")).unwrap_or_default(),
        reason: text("reason"),
        detail: text("detail"),
        took_micros: number("took_micros"),
        request_id: text("request_id"),
        trace_id: text("trace_id"),
        rule: text("rule"),
        rule_index: number("rule_index"),
        audited: is_set("audited"),
        upstream: text("upstream"),
        trail: trail.map(str::to_owned).collect(),
        tap: text("tap"),
        skipped: number("skipped"),
        progress: text("progress"),
        ..v1::ObservedRequest::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::telemetry::TrafficDirection;

    fn record() -> v1::ObservedRequest {
        v1::ObservedRequest {
            began_millis: 1_700_000_000_123,
            outbound: true,
            source: "web".to_owned(),
            destination: "db".to_owned(),
            instance: "web-proxy".to_owned(),
            method: "GET".to_owned(),
            path: "/a\"b".to_owned(),
            status: 503,
            reason: "proxy.connect".to_owned(),
            detail: "one line\nand another".to_owned(),
            took_micros: 7,
            request_id: "r".to_owned(),
            trace_id: "t".to_owned(),
            rule: "web => db".to_owned(),
            rule_index: 8,
            audited: true,
            upstream: "10.0.0.7:21000".to_owned(),
            trail: vec!["a".to_owned(), "b".to_owned()],
            tap: "tap-1".to_owned(),
            skipped: 9,
            ..v1::ObservedRequest::default()
        }
    }

    fn line(record: &v1::ObservedRequest) -> Vec<u8> {
        let mut line = Vec::new();
        write_line(record, &mut line);
        assert_eq!(line.iter().filter(|byte| **byte == b'\n').count(), 1);
        line
    }

    #[test]
    fn record_round_trips_through_json() {
        for record in [record(), v1::ObservedRequest::default()] {
            assert_eq!(parse_line(&line(&record)), Some(record));
        }
        for odd in [&b""[..], b"\n", b"{", b"7", b"[]", b"10.0.0.1\n"] {
            assert_eq!(parse_line(odd), None);
        }
        let partial = parse_line(br#"{"source":"web","status":-1,"trail":[1,"x"],"later":{}}"#);
        let partial = partial.unwrap();
        assert_eq!((&*partial.source, partial.status), ("web", 0));
        assert_eq!(partial.trail, ["x"]);
    }

    #[test]
    fn oversized_record_fields_are_truncated() {
        let record = v1::ObservedRequest {
            path: format!("/{}", "ü".repeat(100_000)),
            request_id: "x".repeat(100_000),
            ..record()
        };
        let line = line(&record);
        assert!(line.len() < 4_096, "{}", line.len());
        let read = parse_line(&line).unwrap();
        // Truncation drops the whole multi-byte character that straddles the limit.
        assert_eq!(read.path.len(), LONG_TEXT_BYTES_MAX - 1);
        assert_eq!(read.request_id.len(), SHORT_TEXT_BYTES_MAX);
    }

    /// Reports each `(second, destination)` failure to a writer and returns the records that were written.
    fn written(failures: impl IntoIterator<Item = (u64, usize)>) -> Vec<v1::ObservedRequest> {
        let outbox = Arc::new(LineQueue::default());
        let writer = ObservationWriter::new(Some(outbox.clone()));
        for (second, destination) in failures {
            let pair = ServicePair {
                direction: TrafficDirection::Outbound,
                source: "web".into(),
                destination: destination.to_string().into(),
                instance: "web-proxy".into(),
            };
            writer.write_failure(second, &pair, || v1::ObservedRequest {
                destination: destination.to_string(),
                ..record()
            });
        }
        let batch = outbox.take();
        let [(LineDestination::Observed, lines)] = &batch.parts[..] else {
            panic!("{batch:?}");
        };
        let lines = lines.split(|byte| *byte == b'\n');
        lines.filter_map(parse_line).collect()
    }

    #[test]
    fn skipped_failures_are_counted_in_next_record() {
        let flood = [(7, 0); FAILURES_PER_SECOND as usize + 5];
        let records = written(flood.into_iter().chain([(8, 0); 2]));
        let skipped: Vec<u64> = records.iter().map(|record| record.skipped).collect();
        assert_eq!(skipped.len(), FAILURES_PER_SECOND as usize + 2);
        assert_eq!(skipped[FAILURES_PER_SECOND as usize..], [5, 0]);
        assert_eq!(skipped.iter().sum::<u64>(), 5);
    }

    #[test]
    fn failure_flood_does_not_hide_failures_of_other_services() {
        let second = |now| [(now, 0); 100].into_iter().chain([(now, 1); 5]);
        let records = written(second(7).chain(second(8)));
        let others = records.iter().filter(|record| record.destination == "1");
        assert_eq!(others.count(), 6, "three in each second");
    }

    #[test]
    fn number_of_failed_pairs_per_second_is_limited() {
        let records = written((0..1_000).map(|destination| (7, destination)));
        assert_eq!(records.len(), FAILED_PAIRS_MAX);
    }
}
