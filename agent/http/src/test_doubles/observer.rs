//! Test double that supplies agent observations.

use async_trait::async_trait;
use parking_lot::Mutex;
use weft_cluster::{ChangePage, ChangeQuery, ClusterObservations, ClusterObserver};
use weft_proto::v1;

/// Observer that returns the observations set by a test and records the requests it receives.
#[derive(Default)]
pub(crate) struct TestObserver {
    pub(crate) found: Mutex<ClusterObservations>,
    pub(crate) changes: Mutex<ChangePage>,
    pub(crate) requests: Mutex<Vec<v1::ObserveRequest>>,
}

impl TestObserver {
    /// Replaces the reports of all nodes.
    pub(crate) fn report(&self, reports: Vec<v1::NodeReport>) {
        self.found.lock().reply.reports = reports;
    }
}

#[async_trait]
impl ClusterObserver for TestObserver {
    async fn observe(&self, request: v1::ObserveRequest) -> ClusterObservations {
        self.requests.lock().push(request);
        self.found.lock().clone()
    }

    fn changes(&self, query: &ChangeQuery) -> ChangePage {
        let mut page = self.changes.lock().clone();
        page.changes.retain(|change| {
            change.index > query.since
                && query.kind.is_none_or(|kind| change.kind == kind)
                && (query.name.is_empty() || change.name.eq_ignore_ascii_case(&query.name))
        });
        page.changes.truncate(query.limit);
        page
    }
}

/// Builds an empty report for `node`.
pub(crate) fn report(node: &str) -> v1::NodeReport {
    v1::NodeReport {
        node_name: node.to_owned(),
        ..v1::NodeReport::default()
    }
}
