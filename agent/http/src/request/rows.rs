//! Selects the rows of a response.
//!
//! Owns: [`RowSelection`], from the parameters `node-meta`, `tag` and `filter`; and the cache key of a rendered body.
//! Never: changes an index: rows are selected after it is known, as in Consul.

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

/// Conditions on rows, from the query parameters.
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
        // If a key is repeated, its last value counts, as in Consul.
        let node_meta: BTreeMap<_, _> = pairs
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        Ok(Self {
            node_meta: node_meta.into_iter().collect(),
            tags: call.query.all("tag").map(str::to_owned).collect(),
            filter: parse_filter::<Row>(call)?,
        })
    }

    /// Removes the conditions on nodes from a read of a single node, where `node-meta` has no effect, as in Consul.
    pub(crate) fn of_one_node(mut self) -> Self {
        self.node_meta.clear();
        self
    }

    /// Whether there are conditions on nodes.
    pub(crate) fn by_node(&self) -> bool {
        !self.node_meta.is_empty()
    }

    /// Whether the row matches `filter`. Its type must be the one given to [`RowSelection::parse`].
    pub(crate) fn matches_filter(&self, row: &impl Selectable) -> bool {
        self.filter
            .as_ref()
            .is_none_or(|filter| filter.matches(row))
    }

    /// Whether `filter` was given.
    pub(crate) fn has_filter(&self) -> bool {
        self.filter.is_some()
    }

    /// Whether the node has all requested pairs of metadata.
    pub(crate) fn matches_node(&self, node: &v1::Node) -> bool {
        self.node_meta
            .iter()
            .all(|(key, value)| node.meta.get(key) == Some(value))
    }

    /// Whether the node and the tags match. The case of tags is ignored, as in Consul.
    pub(crate) fn matches_instance(&self, node: &v1::Node, service: &v1::Service) -> bool {
        let has = |tag: &String| service.tags.iter().any(|own| own.eq_ignore_ascii_case(tag));
        self.matches_node(node) && self.tags.iter().all(has)
    }
}

/// Parses `filter` and checks it against the type of the rows, so that an invalid expression is refused even if there
/// are no rows.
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
    /// The peered cluster whose imported services are read (`?peer=`); `None`: this cluster's own.
    pub(crate) fn peer(&self) -> Option<&str> {
        let peer = self.query.get("peer").filter(|peer| !peer.is_empty())?;
        // Other routes ignore the parameter.
        self.route.parameters.contains(&"peer").then_some(peer)
    }

    /// The node from which distances are measured, if the rows are to be sorted by distance.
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

    /// The body of this response at `version`, rendered or from the cache. `key`: see [`Self::cache_key`].
    pub(crate) fn cached_body(
        &self,
        key: &str,
        version: BodyVersion,
        render: impl FnOnce() -> Vec<u8>,
    ) -> Arc<SharedBody> {
        // The key has the permissions with which the request began. They may have changed while it waited.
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

    /// Cache key of a response: the route, the name, the parameters that affect the content, and the caller's
    /// permissions. Equal keys at equal indexes mean equal bodies.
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
