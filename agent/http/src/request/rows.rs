//! Filters response rows with [`RowSelection`], based on the `node-meta`, `tag` and `filter` parameters, and builds the
//! cache keys for rendered bodies.
//!
//! As in Consul, rows are filtered after the index has been determined, so filtering never changes the index.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use weft_catalog::CatalogState;
use weft_catalog::filter::{self, RecordFilter, Selectable};
use weft_cluster::distance::{DistanceOrder, NEAR_AGENT};
use weft_proto::v1;

use super::cache::BodyVersion;
use super::call::ApiCall;
use super::error::ApiError;
use super::reply::SharedBody;

/// Parameters that do not affect the content of a response.
pub(crate) const NOT_CONTENT: [&str; 8] = [
    "index",
    "wait",
    "stale",
    "consistent",
    "leader",
    "max_stale",
    "cached",
    "hash",
];

/// Row filters parsed from the query parameters.
#[derive(Debug)]
pub(crate) struct RowSelection {
    node_meta: Vec<(String, String)>,
    tags: Vec<String>,
    filter: Option<RecordFilter>,
}

impl RowSelection {
    /// Parses the parameters. `Row` is the type to which `filter` is applied.
    pub(crate) fn parse<Row: Selectable>(call: &ApiCall) -> Result<Self, ApiError> {
        let pairs = call
            .query
            .all("node-meta")
            .map(|pair| pair.split_once(':').unwrap_or((pair, "")));
        // If a key is repeated, the last value wins, as in Consul.
        let node_meta: BTreeMap<_, _> = pairs
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        Ok(Self {
            node_meta: node_meta.into_iter().collect(),
            tags: call.query.all("tag").map(str::to_owned).collect(),
            filter: parse_filter::<Row>(call)?,
        })
    }

    /// Clears the `node-meta` filter. As in Consul, this filter has no effect when reading a single node.
    pub(crate) fn of_one_node(mut self) -> Self {
        self.node_meta.clear();
        self
    }

    /// Returns `true` if a `node-meta` filter is set.
    pub(crate) fn by_node(&self) -> bool {
        !self.node_meta.is_empty()
    }

    /// Returns `true` if the row matches `filter`. The row must have the type that was passed to
    /// [`RowSelection::parse`].
    pub(crate) fn matches_filter(&self, row: &impl Selectable) -> bool {
        self.filter
            .as_ref()
            .is_none_or(|filter| filter.matches(row))
    }

    /// Returns `true` if the `filter` parameter is set.
    pub(crate) fn has_filter(&self) -> bool {
        self.filter.is_some()
    }

    /// Returns `true` if the node has all requested metadata pairs.
    pub(crate) fn matches_node(&self, node: &v1::Node) -> bool {
        self.node_meta
            .iter()
            .all(|(key, value)| node.meta.get(key) == Some(value))
    }

    /// Returns `true` if the instance matches the node metadata and tag filters. Tags are compared case-insensitively,
    /// as in Consul.
    pub(crate) fn matches_instance(&self, node: &v1::Node, service: &v1::Service) -> bool {
        let has = |tag: &String| service.tags.iter().any(|own| own.eq_ignore_ascii_case(tag));
        self.matches_node(node) && self.tags.iter().all(has)
    }
}

/// Parses `filter` and validates it against the row type, so that an invalid expression is rejected even if there are
/// no rows.
fn parse_filter<Row: Selectable>(call: &ApiCall) -> Result<Option<RecordFilter>, ApiError> {
    let Some(expression) = call.query.get("filter").filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    let refuse = |error: filter::RecordFilterError| {
        let text = format!(
            "Failed to create filter expression: failed to create boolean expression evaluator: {error}"
        );
        ApiError::bad_request("http.filter", text)
    };
    let filter = filter::parse_request(expression).map_err(refuse)?;
    filter.check::<Row>().map_err(refuse)?;
    Ok(Some(filter))
}

impl ApiCall {
    /// Returns the peer selected with `?peer=`, or `None` if the request reads the local cluster's services.
    pub(crate) fn peer(&self) -> Option<&str> {
        let peer = self.query.get("peer").filter(|peer| !peer.is_empty())?;
        // Routes that do not declare the `peer` parameter ignore it.
        self.route.parameters.contains(&"peer").then_some(peer)
    }

    /// Returns the node from which to measure distances, or `None` if the rows should not be sorted by distance.
    pub(crate) fn near(&self) -> Option<&str> {
        match self.query.get("near")? {
            "" => None,
            NEAR_AGENT => Some(self.agent_node()),
            node => Some(node),
        }
    }

    /// Collects the rows, and sorts them by distance if `near` is set. `on` returns the node of a row.
    pub(crate) fn nearest_first<T>(
        &self,
        state: &CatalogState,
        rows: impl Iterator<Item = T>,
        on: impl Fn(&T) -> &str,
    ) -> Vec<T> {
        let mut rows: Vec<T> = rows.collect();
        if let Some(node) = self.near() {
            DistanceOrder::from_node(node, state).sort(&mut rows, on);
        }
        rows
    }

    /// Returns the response body at `version` from the cache, rendering the body on a miss. `key` is the result of
    /// [`Self::cache_key`].
    pub(crate) fn cached_body(
        &self,
        key: &str,
        version: BodyVersion,
        render: impl FnOnce() -> Vec<u8>,
    ) -> Arc<SharedBody> {
        // `key` reflects the permissions at the start of the request. Extend the key if the permissions changed while
        // the request was waiting.
        let key = match self.guard.renewed_fingerprint() {
            None => Cow::Borrowed(key),
            Some(permissions) => Cow::Owned(format!("{key}\0now={permissions:x}")),
        };
        let body = self.api.cache.get(&key, version, || {
            let plain = render();
            (plain, self.guard.filtering())
        });
        self.guard.adopt(body.filtering());
        body
    }

    /// Builds the cache key for a response from the route, the name, the parameters that affect the content, and the
    /// caller's permissions. Responses with the same key and index have identical bodies.
    pub(crate) fn cache_key(&self, tail: &str) -> String {
        let mut name = String::with_capacity(64 + tail.len());
        let _ = write!(
            name,
            "{}\0{}:{tail}\0{:x}",
            self.route.path,
            tail.len(),
            self.guard.fingerprint()
        );
        for parameter in self
            .route
            .parameters
            .iter()
            .filter(|parameter| !NOT_CONTENT.contains(parameter))
        {
            for value in self.query.all(parameter) {
                // The length is included because a value may contain anything, even a NUL and the name of the next
                // parameter.
                let _ = write!(name, "\0{parameter}={}:{value}", value.len());
            }
        }
        name.extend(["\0ns=", self.namespace()]);
        if self.query.get("near") == Some(NEAR_AGENT) {
            let _ = write!(name, "\0{NEAR_AGENT}={}", self.agent_node());
        }
        name
    }
}
