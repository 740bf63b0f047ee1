//! Collects the node, service and check updates that [`crate::rows`] reports during a command, and merges them into one
//! change per record.
//!
//! This code runs for every registration, so it avoids looking up or copying rows.

use std::sync::Arc;

use weft_proto::v1;

use crate::changed_records::change::RecordChange;
use crate::keys::FoldedName;
use crate::state::CatalogState;

/// The old and new value of a row. Rows are replaced rather than mutated, so an unchanged row has the same pointer.
#[derive(Clone, Debug)]
struct RowChange<K, V> {
    key: K,
    before: Option<Arc<V>>,
    after: Option<Arc<V>>,
}

/// Lowercase node name and lowercase service or check id.
type NodeRowKey = (FoldedName, FoldedName);

/// All row updates made by one command, in the order in which they occurred.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChangedRows {
    nodes: Vec<RowChange<FoldedName, v1::Node>>,
    services: Vec<RowChange<NodeRowKey, v1::Service>>,
    checks: Vec<RowChange<NodeRowKey, v1::Check>>,
}

impl ChangedRows {
    pub(crate) fn clear(&mut self) {
        self.nodes.clear();
        self.services.clear();
        self.checks.clear();
    }

    pub(crate) fn append(&mut self, mut other: Self) {
        self.nodes.append(&mut other.nodes);
        self.services.append(&mut other.services);
        self.checks.append(&mut other.checks);
    }

    pub(crate) fn add_node(
        &mut self,
        key: &FoldedName,
        before: Option<Arc<v1::Node>>,
        after: Option<Arc<v1::Node>>,
    ) {
        let key = key.clone();
        self.nodes.push(RowChange { key, before, after });
    }

    pub(crate) fn add_service(
        &mut self,
        node: &FoldedName,
        id: &FoldedName,
        before: Option<Arc<v1::Service>>,
        after: Option<Arc<v1::Service>>,
    ) {
        let key = (node.clone(), id.clone());
        self.services.push(RowChange { key, before, after });
    }

    pub(crate) fn add_check(
        &mut self,
        node: &FoldedName,
        id: &FoldedName,
        before: Option<Arc<v1::Check>>,
        after: Option<Arc<v1::Check>>,
    ) {
        let key = (node.clone(), id.clone());
        self.checks.push(RowChange { key, before, after });
    }

    /// Drains the recorded updates, and appends one change to `to` for each record that differs from before the
    /// command. `state` is the state after the command.
    pub(crate) fn take_changes(&mut self, state: &CatalogState, to: &mut Vec<RecordChange>) {
        merge_rows(&mut self.nodes);
        merge_rows(&mut self.services);
        merge_rows(&mut self.checks);
        for row in &self.nodes {
            let before = row.before.clone();
            let after = row.after.clone();
            to.push(RecordChange::Node { before, after });
        }
        for row in self.services.drain(..) {
            let node = &row.key.0;
            // Look up the node to report its name with the original capitalization.
            let known = state.nodes.get(node).or_else(|| {
                let mut removed = self.nodes.iter();
                removed
                    .find(|removed| removed.key == *node)?
                    .before
                    .as_ref()
            });
            to.push(RecordChange::Service {
                node: known.map_or_else(|| node.to_string(), |node| node.name.clone()),
                before: row.before,
                after: row.after,
            });
        }
        let checks = self.checks.drain(..).filter(|row| {
            is_status_changed(row.before.as_deref(), row.after.as_deref())
                && (row.after.is_some() || !was_removed_with_parent(state, row))
        });
        to.extend(checks.map(|row| RecordChange::Check {
            before: row.before,
            after: row.after,
        }));
        self.nodes.clear();
    }
}

/// Merges multiple updates of the same row, and drops updates that had no net effect.
fn merge_rows<K: Ord, V>(rows: &mut Vec<RowChange<K, V>>) {
    if rows.len() > 1 {
        rows.sort_by(|a, b| a.key.cmp(&b.key));
        rows.dedup_by(|later, first| {
            let is_same = later.key == first.key;
            if is_same {
                first.after = later.after.take();
            }
            is_same
        });
    }
    rows.retain(|row| match (&row.before, &row.after) {
        (Some(before), Some(after)) => !Arc::ptr_eq(before, after),
        (None, None) => false,
        _ => true,
    });
}

/// Returns `true` if the check was removed together with its service or node.
fn was_removed_with_parent(state: &CatalogState, row: &RowChange<NodeRowKey, v1::Check>) -> bool {
    let Some(check) = &row.before else {
        return false;
    };
    let service = crate::keys::fold(&check.service_id);
    let is_of_service = !service.is_empty();
    let key = crate::keys::NamePairRef(&row.key.0, &service);
    !state.nodes.contains_key(&row.key.0) || (is_of_service && !state.services.contains_key(&key))
}

fn is_status_changed(before: Option<&v1::Check>, after: Option<&v1::Check>) -> bool {
    problem_status(before) != problem_status(after)
}

/// Returns the check's status, or `None` if the check is passing or does not exist. Neither case affects the health of
/// an instance.
fn problem_status(check: Option<&v1::Check>) -> Option<&str> {
    let status = check.map(|check| check.status.as_str());
    status.filter(|status| *status != "passing")
}
