//! Caches the catalog rows of the local node and of the nodes that its alias checks refer to.
//!
//! The rows are stored in a partial [`CatalogState`], so the code that reads a server's complete state can read them
//! too. A node that is missing from this state may still exist in the catalog.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use weft_catalog::{Catalog, CatalogState, WatchHub};
use weft_proto::ids::LogIndex;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::error::ServerCallError;

/// Error returned when a node's rows or a token's permissions cannot be fetched.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RowsError {
    /// No server responded.
    #[error(transparent)]
    Call(#[from] ServerCallError),
    /// A server rejected the request. For a request for rows, the message names the missing permission.
    #[error("{0}")]
    Refused(String),
}

/// The cached rows, and the state built from them.
pub(crate) struct NodeCache {
    rows: Mutex<BTreeMap<String, v1::NodeRowsReply>>,
    /// Reference count for each node's rows.
    users: Mutex<BTreeMap<String, usize>>,
    state: ArcSwap<CatalogState>,
    hub: WatchHub,
    nodes: AtomicUsize,
}

impl Default for NodeCache {
    fn default() -> Self {
        Self {
            rows: Mutex::default(),
            users: Mutex::default(),
            state: ArcSwap::new(Catalog::new().publish().0),
            hub: WatchHub::new(),
            nodes: AtomicUsize::new(0),
        }
    }
}

impl NodeCache {
    pub(crate) fn state(&self) -> Arc<CatalogState> {
        self.state.load_full()
    }

    pub(crate) fn hub(&self) -> &WatchHub {
        &self.hub
    }

    /// Returns the number of nodes in the whole catalog, as of the last response.
    pub(crate) fn nodes(&self) -> usize {
        self.nodes.load(Ordering::Relaxed)
    }

    /// Stores a server's response with the rows of `node`.
    pub(crate) fn take(&self, node: &str, reply: v1::NodeRowsReply) {
        self.nodes.store(
            usize::try_from(reply.nodes).unwrap_or(usize::MAX),
            Ordering::Relaxed,
        );
        let mut rows = self.rows.lock();
        let known = rows.get(&node.to_ascii_lowercase());
        if known.is_some_and(|known| same(known, &reply)) {
            return;
        }
        rows.insert(node.to_ascii_lowercase(), reply);
        self.publish(&rows);
    }

    /// Stores the coordinate that this agent has reported.
    pub(crate) fn reported(&self, coordinate: v1::Coordinate) {
        let mut rows = self.rows.lock();
        if let Some(row) = rows.get_mut(&coordinate.node.to_ascii_lowercase()) {
            row.coordinate = Some(coordinate);
            self.publish(&rows);
        }
    }

    /// Increments the reference count for the rows of `node`.
    pub(crate) fn add_user(&self, node: &str) {
        *self
            .users
            .lock()
            .entry(node.to_ascii_lowercase())
            .or_default() += 1;
    }

    /// Pins the rows of the local node so that they are never evicted.
    pub(crate) fn keep_forever(&self, node: &str) {
        const PINNED_COUNT: usize = usize::MAX / 2;
        let mut wanted = self.users.lock();
        let count = wanted.entry(node.to_ascii_lowercase()).or_default();
        if *count < PINNED_COUNT {
            *count += PINNED_COUNT;
        }
    }

    /// Decrements the reference count for the rows of `node`, and drops the rows when it reaches zero.
    pub(crate) fn remove_user(&self, node: &str) {
        let mut wanted = self.users.lock();
        let key = node.to_ascii_lowercase();
        let Some(count) = wanted.get_mut(&key) else {
            return;
        };
        *count -= 1;
        if *count == 0 {
            wanted.remove(&key);
            drop(wanted);
            self.forget(node);
        }
    }

    fn forget(&self, node: &str) {
        let mut rows = self.rows.lock();
        if rows.remove(&node.to_ascii_lowercase()).is_some() {
            self.publish(&rows);
        }
    }

    fn publish(&self, rows: &BTreeMap<String, v1::NodeRowsReply>) {
        let mut catalog = Catalog::new();
        let commands = rows.values().flat_map(commands);
        for (at, command) in commands.enumerate() {
            let stamped = v1::Stamped {
                command: Some(command),
                ..v1::Stamped::default()
            };
            // This cannot fail if the server runs the same version, because the server has already applied these
            // commands.
            if let Err(error) = catalog.apply(LogIndex(at as u64 + 1), &stamped) {
                tracing::error!(%error, "cannot apply catalog rows from a server; is its version newer than this agent's?");
            }
        }
        let (state, touched) = catalog.publish_everything();
        self.state.store(state);
        self.hub.publish(&touched);
    }
}

/// Returns `true` if `reply` contains no changes for the node. The total node count is ignored.
fn same(known: &v1::NodeRowsReply, reply: &v1::NodeRowsReply) -> bool {
    known.index == reply.index
        && known.coordinate == reply.coordinate
        && known.services.len() == reply.services.len()
        && known.checks.len() == reply.checks.len()
}

/// Converts a node's rows to the catalog commands that recreate them.
fn commands(reply: &v1::NodeRowsReply) -> impl Iterator<Item = Command> {
    let register = |service: Option<&v1::Service>, checks: Vec<v1::Check>| {
        reply.node.clone().map(|node| {
            Command::Register(v1::Register {
                node: Some(node),
                service: service.cloned(),
                checks,
                skip_node_update: false,
            })
        })
    };
    let services = reply.services.iter();
    let services = services.map(move |service| register(Some(service), Vec::new()));
    let coordinate = reply.coordinate.clone().map(|coordinate| {
        Command::Coordinates(v1::CoordinateBatch {
            coordinates: vec![coordinate],
        })
    });
    services
        .chain([register(None, reply.checks.clone()), coordinate])
        .flatten()
}

#[cfg(test)]
mod tests {
    use weft_catalog::ReadTrace;

    use super::*;

    fn reply(index: u64, services: &[&str]) -> v1::NodeRowsReply {
        let service = |id: &&str| v1::Service {
            id: (*id).into(),
            name: (*id).into(),
            ..v1::Service::default()
        };
        let check = |id: &&str| v1::Check {
            node: "c1".into(),
            id: format!("service:{id}"),
            status: "passing".into(),
            service_id: (*id).into(),
            ..v1::Check::default()
        };
        v1::NodeRowsReply {
            node: Some(v1::Node {
                name: "c1".into(),
                address: "127.0.0.1".into(),
                ..v1::Node::default()
            }),
            services: services.iter().map(service).collect(),
            checks: services.iter().map(check).collect(),
            coordinate: None,
            index,
            nodes: 7,
        }
    }

    #[test]
    fn cached_node_rows_are_readable_as_catalog_state() {
        let cache = NodeCache::default();
        cache.take("C1", reply(10, &["web", "db"]));
        let state = cache.state();
        let trace = ReadTrace::off();
        let reader = state.read(&trace);
        assert_eq!(reader.node("c1").rows.unwrap().address, "127.0.0.1");
        assert_eq!(reader.node_services("c1").rows.len(), 2);
        assert_eq!(reader.checks_of_node("c1").rows.len(), 2);
        assert_eq!(cache.nodes(), 7);
        cache.take("c1", reply(11, &["web"]));
        assert_eq!(cache.state().read(&trace).node_services("c1").rows.len(), 1);
        let known = || {
            cache
                .state()
                .read(&ReadTrace::off())
                .node("c1")
                .rows
                .is_some()
        };
        for _ in 0..2 {
            cache.add_user("c1");
        }
        cache.remove_user("C1");
        assert!(known(), "another still wants it");
        cache.remove_user("c1");
        assert!(!known());
        cache.keep_forever("c1");
        cache.add_user("c1");
        cache.take("c1", reply(12, &["web"]));
        cache.remove_user("c1");
        assert!(known(), "the agent's own node stays");
    }

    #[test]
    fn update_wakes_node_watchers() {
        let cache = NodeCache::default();
        cache.take("c1", reply(10, &["web"]));
        let trace = ReadTrace::on();
        let _ = cache.state().read(&trace).checks_of_node("c1");
        let mut woken = Box::pin(cache.hub().watch(&trace.into_topics()));
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        cache.take("c1", reply(10, &["web"]));
        assert!(woken.as_mut().poll(&mut context).is_pending());
        cache.take("c1", reply(12, &["web", "db"]));
        assert!(woken.as_mut().poll(&mut context).is_ready());
    }
}
