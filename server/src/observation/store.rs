//! Stores the newest report of each agent connected to this server, subject to global size limits.
//!
//! A report expires unless it is renewed within 20 seconds. All reports are dropped when there are no more queries.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use weft_proto::clock::Clock;
use weft_proto::v1;

use super::demand::DemandTracker;
use super::histories::{StoredHistories, StoredHistory};
use super::metrics::ObservationMetrics;
use super::node_report::{EncodedReport, ReportArrival, StoredReport};
use super::{OBSERVATION_LIFETIME, ObservationRefusal};

/// Maximum number of nodes, equal to the maximum size of a gossip pool.
const NODES_MAX: usize = 32_768;
/// Maximum total encoded size of all reports.
const REPORTS_BYTES_MAX: usize = 128 << 20;
/// Maximum encoded size of one node's reports.
const NODE_BYTES_MAX: usize = 4 << 20;
/// Maximum number of stored tap positions.
const TAP_POSITIONS_MAX: usize = 256;

/// Stores the agents' reports while they are being queried.
pub(crate) struct ObservationStore {
    clock: Arc<dyn Clock>,
    pub(crate) demand: DemandTracker,
    pub(crate) metrics: ObservationMetrics,
    stored: Mutex<StoredReports>,
}

#[derive(Default)]
struct StoredReports {
    /// Reports keyed by lowercase node name.
    nodes: BTreeMap<String, StoredReport>,
    size_bytes: usize,
    /// Sequence number of the next tapped request.
    sequence: u64,
    positions: VecDeque<TapPosition>,
    histories: StoredHistories,
}

/// The position up to which a reply included a tap's requests. The next query identifies that reply by its timestamp.
struct TapPosition {
    tap: String,
    reply_millis: u64,
    sequence: u64,
}

/// The reports that match a query.
pub(crate) struct SelectedReports {
    /// Current time on this server.
    pub(super) now_millis: u64,
    pub(super) nodes: Vec<SelectedNode>,
}

pub(super) struct SelectedNode {
    pub(super) report: Arc<v1::NodeReport>,
    /// Encoded [`v1::TrafficStep`]s.
    pub(super) steps: Vec<Bytes>,
    pub(super) tapped: Vec<Arc<v1::ObservedRequest>>,
    /// The node's answer to the history query, if it has arrived.
    pub(super) history: Option<Arc<StoredHistory>>,
}

impl ObservationStore {
    /// Creates an empty store with no active demand.
    pub(crate) fn new(clock: Arc<dyn Clock>, metrics: ObservationMetrics) -> Self {
        Self {
            demand: DemandTracker::new(clock.clone()),
            clock,
            metrics,
            stored: Mutex::default(),
        }
    }

    /// Stores a node's report. If this server lacks the node's earlier steps, the reply requests a complete report.
    pub(crate) fn report(
        &self,
        report: v1::NodeReport,
    ) -> Result<v1::ReportReply, ObservationRefusal> {
        // Reports may still arrive shortly after the demand has expired.
        if !self.demand.is_active() {
            self.metrics.reported("not_needed");
            return Ok(v1::ReportReply::default());
        }
        let stored = self.store(report);
        self.metrics.reported(match &stored {
            Ok(_) => "stored",
            Err(_) => "refused",
        });
        stored
    }

    fn active_histories(&self) -> Vec<v1::HistoryQuery> {
        self.demand.current().unwrap_or_default().histories
    }

    fn store(&self, mut report: v1::NodeReport) -> Result<v1::ReportReply, ObservationRefusal> {
        let key = report.node_name.to_ascii_lowercase();
        let history = report.history.take().map(StoredHistory::new);
        let active = self.active_histories();
        let next = EncodedReport::new(report);
        let mut stored = self.stored.lock();
        let at = ReportArrival {
            monotonic: self.clock.monotonic(),
            wall_millis: self.clock.wall().get(),
            sequence: stored.sequence,
        };
        stored.sequence += next.report.tapped.len() as u64;
        let known = stored.remove(&key);
        if known.is_none() && stored.nodes.len() >= NODES_MAX {
            return Err(ObservationRefusal::NodeLimit(NODES_MAX));
        }
        let wants_complete = known.is_none() && !next.report.is_complete;
        let mut node = known.unwrap_or_default();
        node.merge(next, at);
        let left = REPORTS_BYTES_MAX.saturating_sub(stored.size_bytes);
        if !node.shorten(left.min(NODE_BYTES_MAX)) {
            return Err(ObservationRefusal::OutOfMemory(node.size_bytes));
        }
        stored.size_bytes += node.size_bytes;
        if history.is_some_and(|history| !stored.histories.insert(&key, history, &active)) {
            self.metrics.reported("omitted");
        }
        stored.nodes.insert(key, node);
        self.metrics.stored(
            stored.nodes.len(),
            stored.size_bytes + stored.histories.size_bytes,
        );
        Ok(v1::ReportReply { wants_complete })
    }

    /// Renews the demand for `query` and returns the matching stored reports.
    pub(crate) fn select(
        &self,
        query: &v1::ObserveRequest,
    ) -> Result<SelectedReports, ObservationRefusal> {
        self.demand.renew(query)?;
        let mut stored = self.stored.lock();
        stored.remove_expired(self.clock.monotonic());
        for outdated in &query.outdated {
            stored.remove_outdated(outdated);
        }
        let after = query.tap.as_ref().map(|tap| {
            let after = stored.position(&tap.id, query.tapped_after_millis);
            stored.remember_position(&tap.id, query.now_millis);
            (tap.id.as_str(), after)
        });
        let nodes = stored.nodes.iter().map(|(key, node)| SelectedNode {
            history: query
                .history
                .as_ref()
                .and_then(|query| stored.histories.get(key, query)),
            report: node.report.clone(),
            steps: selected_steps(node, query.traffic.as_ref()),
            tapped: after.map_or_else(Vec::new, |(tap, first)| selected_requests(node, tap, first)),
        });
        Ok(SelectedReports {
            now_millis: self.clock.wall().get(),
            nodes: nodes.collect(),
        })
    }

    /// Expires the demand and any reports that were not renewed. Must be called every second.
    pub(crate) fn refresh(&self) {
        let is_active = self.demand.refresh();
        let histories = self.active_histories();
        let mut stored = self.stored.lock();
        if is_active {
            stored.histories.retain(&histories);
            stored.remove_expired(self.clock.monotonic());
        } else {
            *stored = StoredReports {
                sequence: stored.sequence,
                ..StoredReports::default()
            };
        }
        self.metrics.stored(
            stored.nodes.len(),
            stored.size_bytes + stored.histories.size_bytes,
        );
    }
}

/// Returns the node's traffic steps in the queried range, or an empty list if the query does not request traffic.
fn selected_steps(node: &StoredReport, query: Option<&v1::TrafficQuery>) -> Vec<Bytes> {
    let Some(query) = query.filter(|query| query.from_step <= query.until_step) else {
        return Vec::new();
    };
    let steps = node.steps.range(query.from_step..=query.until_step);
    steps.map(|(_, step)| step.clone()).collect()
}

/// Returns the node's requests captured by `tap`, starting at sequence number `first`.
fn selected_requests(node: &StoredReport, tap: &str, first: u64) -> Vec<Arc<v1::ObservedRequest>> {
    let requests = node.tapped.iter();
    requests
        .filter(|tapped| tapped.sequence >= first && tapped.request.tap == tap)
        .map(|tapped| tapped.request.clone())
        .collect()
}

impl StoredReports {
    fn remove(&mut self, key: &str) -> Option<StoredReport> {
        let node = self.nodes.remove(key)?;
        self.size_bytes -= node.size_bytes;
        Some(node)
    }

    fn remove_expired(&mut self, now: Duration) {
        let mut freed = 0;
        self.nodes.retain(|_, node| {
            let is_valid = node.received + OBSERVATION_LIFETIME > now;
            if !is_valid {
                freed += node.size_bytes;
            }
            is_valid
        });
        self.size_bytes -= freed;
    }

    /// Removes the report of a node that has switched to another server, unless the node has since reported here again.
    fn remove_outdated(&mut self, outdated: &v1::OutdatedReport) {
        let key = outdated.node_name.to_ascii_lowercase();
        let is_same =
            |node: &StoredReport| node.report.server_time_millis == outdated.server_time_millis;
        if self.nodes.get(&key).is_some_and(is_same) {
            self.remove(&key);
        }
    }

    /// Returns the sequence number of the first tapped request that was not included in the reply sent at
    /// `reply_millis`.
    fn position(&self, tap: &str, reply_millis: u64) -> u64 {
        let mut positions = self.positions.iter().rev();
        let position =
            positions.find(|known| known.reply_millis == reply_millis && known.tap == tap);
        position.map_or(0, |known| known.sequence)
    }

    fn remember_position(&mut self, tap: &str, reply_millis: u64) {
        if self.positions.len() >= TAP_POSITIONS_MAX {
            self.positions.pop_front();
        }
        self.positions.push_back(TapPosition {
            tap: tap.to_owned(),
            reply_millis,
            sequence: self.sequence,
        });
    }
}
