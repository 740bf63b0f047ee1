//! Checks the blocking queries of one client for one key.
//!
//! Enforces the rules for indexes and wake-ups. The returned values are checked separately by [`crate::checker`], which
//! treats each blocking query as a read.
//!
//! See the Consul HTTP API documentation, "Blocking queries".

use std::fmt;
use std::time::Duration;

use crate::history::{KvOperation, KvRecord};

/// A response to a blocking query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchAnswer {
    pub start: Duration,
    pub end: Duration,
    /// The requested `wait` time. Servers add up to 1/16 as jitter.
    pub wait: Duration,
    /// The `index` parameter of the request. 0 means that the request does not block.
    pub sent_index: u64,
    pub index: u64,
    pub record: Option<KvRecord>,
    /// True if the store was restored during the query, so that the index may decrease.
    pub is_reset: bool,
    /// True if no fault was active. Timing rules apply only to such responses.
    pub is_calm: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchFault {
    /// The returned index is lower than the requested index, although there was no reset.
    IndexDecreased,
    /// The index does not match the returned value, so the next query would miss a change or see it twice.
    IndexOfAnotherValue,
    /// The response arrived long after the key had changed.
    WokenTooLate,
    /// The response arrived long after the `wait` time had expired.
    BeyondItsLimit,
    /// The final response does not reflect the final write.
    LastChangeLost,
}

/// A response that breaks a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchViolation {
    pub fault: WatchFault,
    pub answer: WatchAnswer,
}

/// Checks the responses that one client received for one key, in order.
///
/// `operations` contains all requests of other clients for the key. `last_index` is the key's index after the last of
/// those requests, if the client kept watching until then. `grace` is the extra latency allowed for a response, and
/// should be much longer than the typical latency.
#[must_use]
pub fn check_watch(
    answers: &[WatchAnswer],
    operations: &[KvOperation],
    last_index: Option<u64>,
    grace: Duration,
) -> Vec<WatchViolation> {
    let mut violations = Vec::new();
    let mut before: Option<&WatchAnswer> = None;
    for answer in answers {
        let known_since = before.map_or(answer.start, |before| before.end);
        if let Some(fault) = fault_of(answer, known_since, operations, grace) {
            violations.push(WatchViolation {
                fault,
                answer: *answer,
            });
        }
        before = Some(answer);
    }
    if let (Some(last), Some(index)) = (before, last_index)
        && last.index < index
    {
        violations.push(WatchViolation {
            fault: WatchFault::LastChangeLost,
            answer: *last,
        });
    }
    violations
}

fn fault_of(
    answer: &WatchAnswer,
    known_since: Duration,
    operations: &[KvOperation],
    grace: Duration,
) -> Option<WatchFault> {
    if answer.index < answer.sent_index && !answer.is_reset {
        return Some(WatchFault::IndexDecreased);
    }
    if answer
        .record
        .is_some_and(|record| record.index != answer.index)
    {
        return Some(WatchFault::IndexOfAnotherValue);
    }
    if !answer.is_calm {
        return None;
    }
    let limit = match answer.sent_index {
        0 => Duration::ZERO,
        _ => answer.wait + answer.wait / 16,
    };
    if answer.end > answer.start + limit + grace {
        return Some(WatchFault::BeyondItsLimit);
    }
    // A write that started after the previous response cannot have been included in that response, so it must wake this
    // query.
    let mut changes = operations
        .iter()
        .filter(|o| o.is_acknowledged_change() && o.start > known_since);
    let is_late = changes.any(|change| change.end.max(answer.start) + grace < answer.end);
    is_late.then_some(WatchFault::WokenTooLate)
}

impl fmt::Display for WatchViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let answer = &self.answer;
        let fault = match self.fault {
            WatchFault::IndexDecreased => "the index decreased without a reset",
            WatchFault::IndexOfAnotherValue => "the index is not that of the returned value",
            WatchFault::WokenTooLate => "the key had changed long before the response",
            WatchFault::BeyondItsLimit => "the response came long after the end of the wait",
            WatchFault::LastChangeLost => "the last response does not have the last change",
        };
        write!(
            f,
            "blocking query: {fault}\n  {:>9.4} s to {:>9.4} s  index {} sent, wait {:?} -> index {}, ",
            answer.start.as_secs_f64(),
            answer.end.as_secs_f64(),
            answer.sent_index,
            answer.wait,
            answer.index,
        )?;
        match &answer.record {
            None => f.write_str("no such key"),
            Some(record) => write!(f, "value {} of index {}", record.value, record.index),
        }
    }
}
