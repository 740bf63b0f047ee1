//! The interface through which the DNS server reads the catalog, on servers and on client agents.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use weft_catalog::CatalogState;
use weft_catalog::view::ViewTopic;

/// Result of reading a catalog view.
pub enum CatalogViewState {
    /// No state has been received yet. DNS responds with SERVFAIL if the state does not arrive in time.
    Unknown,
    /// The latest state available on this agent.
    Ready {
        /// A state that contains at least the entries of the requested topic.
        state: Arc<CatalogState>,
        /// Time since the state's source was last known to be in contact with a leader.
        age: Duration,
    },
}

/// The catalogs of other datacenters.
pub trait DatacenterDirectory: Send + Sync + 'static {
    /// Returns the names of the remote datacenters, nearest first, or `None` if they are not known yet.
    fn names(&self) -> Option<Vec<String>>;

    /// Returns the catalog of `datacenter`, or `None` if the datacenter does not exist.
    fn catalog(&self, datacenter: &str) -> Option<Arc<dyn CatalogView>>;
}

/// Read access to the catalog. Backed by the local replica on a server, and by the cached views on a client agent.
#[async_trait]
pub trait CatalogView: Send + Sync + 'static {
    /// Returns the state for `topic` in constant time, without blocking.
    fn read_topic(&self, topic: &ViewTopic) -> CatalogViewState;

    /// Waits until the view for `topic` may be available, or until the wait times out or fails.
    async fn wait(&self, topic: &ViewTopic);
}
