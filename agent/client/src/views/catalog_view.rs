//! Implements [`CatalogView`] on top of the cached views, for answering DNS queries.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use weft_catalog::CatalogState;
use weft_catalog::view::ViewTopic;
use weft_cluster::{CatalogView, CatalogViewState};

use super::{CatalogViews, ViewSnapshot};

/// Maximum time to wait for a view. DNS resolvers retry or fail over after a few seconds, so the answer must be sent
/// before then.
const WAIT_MAX: Duration = Duration::from_secs(2);

#[async_trait]
impl CatalogView for CatalogViews {
    fn read_topic(&self, topic: &ViewTopic) -> CatalogViewState {
        Self::look(self, topic).map_or(CatalogViewState::Unknown, |seen| self.viewed(topic, seen))
    }

    async fn wait(&self, topic: &ViewTopic) {
        let limit = self.first_wait().min(WAIT_MAX);
        // The caller reads the view afterwards, so the result does not matter.
        let _ = Self::wait(self, topic, limit).await;
    }
}

impl CatalogViews {
    fn viewed(&self, topic: &ViewTopic, seen: ViewSnapshot) -> CatalogViewState {
        let ViewSnapshot { state, age, .. } = seen;
        // Some prepared queries sort by network distance, which needs the nodes' coordinates.
        let state = match topic {
            ViewTopic::Query(_) => self.with_coordinates(state),
            _ => state,
        };
        CatalogViewState::Ready { state, age }
    }

    /// Adds the node coordinates to the state if it contains a prepared query that sorts by distance.
    fn with_coordinates(&self, state: Arc<CatalogState>) -> Arc<CatalogState> {
        let trace = weft_catalog::ReadTrace::off();
        let queries = state.read(&trace).prepared_queries().rows;
        if queries.iter().all(|query| query.near.is_empty()) {
            return state;
        }
        match self.look(&ViewTopic::Coordinates) {
            Some(places) => Arc::new(state.with_coordinates_of(&places.state)),
            None => state,
        }
    }
}
