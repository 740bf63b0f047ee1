//! The accumulated observations of one node.
//!
//! When a new report is merged, traffic and tapped requests accumulate, and all other fields are replaced.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use weft_proto::traffic::STEP_SECONDS;
use weft_proto::v1;

use super::OBSERVATION_LIFETIME;
use super::traffic::STEPS_KEPT;

/// Minimum number of traffic steps retained under memory pressure: one minute plus the current step.
const STEPS_KEPT_MIN: usize = 5;
/// Maximum number of buffered tapped requests per node.
const TAPPED_MAX: usize = 1_000;

/// The newest report of a node, plus the traffic and tapped requests accumulated from earlier reports.
#[derive(Default)]
pub(super) struct StoredReport {
    /// The newest report, with its steps and tapped requests removed.
    pub(super) report: Arc<v1::NodeReport>,
    /// Encoded [`v1::TrafficStep`]s, keyed by step number. Decoded steps would use several times more memory.
    pub(super) steps: BTreeMap<u64, Bytes>,
    /// Steps before this time were dropped due to memory pressure.
    steps_since_millis: u64,
    pub(super) tapped: VecDeque<TappedRequest>,
    /// Arrival time of the last report, on the monotonic clock.
    pub(super) received: Duration,
    /// Total encoded size of the report, steps and tapped requests.
    pub(super) size_bytes: usize,
}

/// A request captured by a tap.
pub(super) struct TappedRequest {
    /// Arrival sequence number on this server, across all nodes.
    pub(super) sequence: u64,
    received: Duration,
    pub(super) request: Arc<v1::ObservedRequest>,
}

/// Arrival time and sequence number of a report.
#[derive(Clone, Copy)]
pub(super) struct ReportArrival {
    pub(super) monotonic: Duration,
    pub(super) wall_millis: u64,
    /// Sequence number of the report's first tapped request.
    pub(super) sequence: u64,
}

/// An incoming report with its steps already encoded, so that encoding happens outside the store's lock.
pub(super) struct EncodedReport {
    pub(super) report: v1::NodeReport,
    steps: Vec<(u64, Bytes)>,
}

impl EncodedReport {
    pub(super) fn new(mut report: v1::NodeReport) -> Self {
        let steps = std::mem::take(&mut report.steps).into_iter();
        let steps = steps.map(|step| (step.number, step.encode_to_vec().into()));
        Self {
            steps: steps.collect(),
            report,
        }
    }
}

impl StoredReport {
    /// Merges a new report into the stored report.
    pub(super) fn merge(&mut self, next: EncodedReport, at: ReportArrival) {
        let EncodedReport { mut report, steps } = next;
        let current = at.wall_millis / 1_000 / STEP_SECONDS;
        // Accept one step in the future, because the agent may number its steps by another server's clock that is
        // slightly ahead.
        let steps = steps
            .into_iter()
            .filter(|(number, _)| *number <= current + 1);
        self.steps.extend(steps);
        self.steps = self.steps.split_off(&current.saturating_sub(STEPS_KEPT));
        self.tapped
            .retain(|tapped| tapped.received + OBSERVATION_LIFETIME > at.monotonic);
        let tapped = std::mem::take(&mut report.tapped);
        for (sequence, request) in (at.sequence..).zip(tapped) {
            self.tapped.push_back(TappedRequest {
                sequence,
                received: at.monotonic,
                request: Arc::new(request),
            });
        }
        let excess = self.tapped.len().saturating_sub(TAPPED_MAX);
        self.tapped.drain(..excess);
        report.server_time_millis = at.wall_millis;
        report.traffic_since_millis = report.traffic_since_millis.max(self.steps_since_millis);
        self.report = Arc::new(report);
        self.received = at.monotonic;
        self.size_bytes = self.encoded_bytes();
    }

    fn encoded_bytes(&self) -> usize {
        let steps = self.steps.values().map(Bytes::len);
        let tapped = self.tapped.iter().map(|one| one.request.encoded_len());
        self.report.encoded_len() + steps.sum::<usize>() + tapped.sum::<usize>()
    }

    /// Drops the oldest steps to shrink the report to `max_bytes`. Returns `true` if the report now fits.
    pub(super) fn shorten(&mut self, max_bytes: usize) -> bool {
        while self.size_bytes > max_bytes && self.steps.len() > STEPS_KEPT_MIN {
            let Some((oldest, step)) = self.steps.pop_first() else {
                break;
            };
            self.size_bytes -= step.len();
            self.steps_since_millis = (oldest + 1) * STEP_SECONDS * 1_000;
            let report = Arc::make_mut(&mut self.report);
            let since = report.traffic_since_millis;
            report.traffic_since_millis = since.max(self.steps_since_millis);
        }
        self.size_bytes <= max_bytes
    }
}
