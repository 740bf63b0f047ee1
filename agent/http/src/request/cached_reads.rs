//! Serves `?cached` reads on client agents from cached views of the catalog.
//!
//! Decides which reads a view can serve, and whether an existing view is fresh enough. The regular handlers then read
//! from the view, just as they read the full state on a server.
//!
//! See the Consul HTTP API, "Agent caching".

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use http::StatusCode;
use http::request::Parts;
use weft_catalog::view::ViewTopic;
use weft_catalog::{CatalogState, ReadTrace, WatchHub};
use weft_client::views::{CatalogViews, ViewUnavailable};
use weft_cluster::StateFreshness;

use super::error::ApiError;
use super::options::{CacheControl, ReadOptions};
use super::query::{QueryString, percent_decode};
use super::requested_namespace::RequestedNamespace;
use crate::api::HttpApi;
use crate::route::ApiRoute;
use weft_proto::service_name::is_default;

/// Timeout for the servers to confirm that a view is up to date. On timeout, the stale view is used if the request
/// allows stale data. If not, the request is forwarded to a server.
const REVALIDATION_TIMEOUT: Duration = Duration::from_secs(7);

/// Where a request is served from.
pub(crate) enum AnswerSource {
    /// Forwarded to a server.
    Servers,
    /// Served locally from a cached view.
    View(Box<PinnedView>),
    /// Served locally from this agent's configuration.
    Agent,
}

/// A cached view that is used to serve one request.
pub(crate) struct PinnedView {
    views: CatalogViews,
    topic: ViewTopic,
    /// Whether to merge the nodes' network coordinates into the state, for sorting by distance.
    with_coordinates: bool,
    /// True if the view existed before the request (a cache hit).
    pub(crate) was_known: bool,
    /// The most recently read state. Used as a fallback if the view is closed while a blocking query is waiting.
    last: ArcSwap<CatalogState>,
}

impl PinnedView {
    /// Returns the current state of the view.
    pub(crate) fn state(&self) -> Arc<CatalogState> {
        let Some(seen) = self.views.look(&self.topic) else {
            return self.last.load_full();
        };
        let coordinates = self
            .with_coordinates
            .then(|| self.views.look(&ViewTopic::Coordinates));
        let state = match coordinates.flatten() {
            Some(coordinates) => Arc::new(seen.state.with_coordinates_of(&coordinates.state)),
            None => seen.state,
        };
        self.last.store(state.clone());
        state
    }

    /// Returns `true` if the view's service name contains a slash and could be namespace-qualified, because no instance
    /// proves that the name belongs to `default`. Only servers can resolve such a name, since client agents have no
    /// list of namespaces.
    fn may_be_namespace_qualified(&self) -> bool {
        let (ViewTopic::Service(key) | ViewTopic::Connect(key) | ViewTopic::Ingress(key)) =
            &self.topic
        else {
            return false;
        };
        key.contains('/')
            && !self
                .state()
                .read(&ReadTrace::off())
                .service_name(key)
                .is_in_default()
    }

    pub(crate) fn hub(&self) -> &WatchHub {
        self.views.hub()
    }

    /// Waits until the view includes all writes that the servers have committed. Returns `false` if the servers do not
    /// confirm this.
    pub(crate) async fn catch_up(&self) -> bool {
        self.views.sync(REVALIDATION_TIMEOUT).await.is_ok()
    }

    pub(crate) fn meta(&self) -> StateFreshness {
        let seen = self.views.look(&self.topic);
        StateFreshness {
            known_leader: seen.as_ref().is_some_and(|seen| seen.connected),
            last_contact: seen.map_or(Duration::MAX, |seen| seen.age),
        }
    }
}

impl HttpApi {
    /// Decides whether a client agent serves the request locally or forwards it to a server.
    pub(crate) async fn answer_source(
        &self,
        route: &ApiRoute,
        namespace: &RequestedNamespace,
        head: &Parts,
        query: &QueryString,
    ) -> Result<AnswerSource, ApiError> {
        let (Some(views), true) = (&self.deps.views, self.config.use_cache) else {
            return Ok(AnswerSource::Servers);
        };
        // Forward requests with invalid parameters, so that the server rejects them.
        let Ok(options) = ReadOptions::parse(query, &head.headers) else {
            return Ok(AnswerSource::Servers);
        };
        let Some(control) = options.cached else {
            return Ok(AnswerSource::Servers);
        };
        if route.path == "/v1/catalog/datacenters" {
            return Ok(AnswerSource::Agent);
        }
        let Some(topic) = topic_of(route, route.raw_name(head.uri.path()), namespace, query) else {
            return Ok(AnswerSource::Servers);
        };
        // Box the future, because it is large and most requests need no view.
        match Box::pin(self.pin_view(views, topic, control, query)).await? {
            AnswerSource::View(view)
                if is_default(namespace.as_str()) && view.may_be_namespace_qualified() =>
            {
                Ok(AnswerSource::Servers)
            }
            source => Ok(source),
        }
    }

    /// Returns the cached view of `topic`, for routes that every agent serves locally. Returns `None` on a server,
    /// which has the full state.
    pub(crate) async fn local_view(
        &self,
        topic: ViewTopic,
    ) -> Result<Option<Box<PinnedView>>, ApiError> {
        let Some(views) = &self.deps.views else {
            return Ok(None);
        };
        match self
            .pin_view(
                views,
                topic,
                CacheControl::default(),
                &QueryString::default(),
            )
            .await?
        {
            AnswerSource::View(view) => Ok(Some(view)),
            AnswerSource::Servers | AnswerSource::Agent => {
                let text = "the servers denied this agent the view that this request needs";
                let status = StatusCode::SERVICE_UNAVAILABLE;
                Err(ApiError::new(status, "views.refused", text))
            }
        }
    }

    async fn pin_view(
        &self,
        views: &CatalogViews,
        topic: ViewTopic,
        control: CacheControl,
        query: &QueryString,
    ) -> Result<AnswerSource, ApiError> {
        let known = views.look(&topic);
        let mut was_known = known.is_some();
        let mut seen = match known {
            Some(seen) => seen,
            None => match views.wait(&topic, views.first_wait()).await {
                Ok(seen) => seen,
                Err(ViewUnavailable::Refused { .. }) => return Ok(AnswerSource::Servers),
                Err(unknown @ ViewUnavailable::NotYet) => {
                    let text =
                        format!("this agent has not cached the requested data yet: {unknown}");
                    let status = StatusCode::SERVICE_UNAVAILABLE;
                    return Err(ApiError::new(status, "views.unknown", text));
                }
            },
        };
        let fresh_enough = |age: Duration| control.max_age.is_none_or(|max| age <= max);
        if was_known && (control.must_revalidate || !fresh_enough(seen.age)) {
            match views.sync(REVALIDATION_TIMEOUT).await {
                Ok(()) => {
                    was_known = false;
                    seen = views.look(&topic).unwrap_or(seen);
                }
                Err(why) => {
                    tracing::debug!(%why, "cannot confirm that a view is current");
                    let good_enough = control.stale_if_error.is_some_and(|max| seen.age <= max);
                    if !good_enough {
                        return Ok(AnswerSource::Servers);
                    }
                }
            }
        }
        let is_set = |name: &str| query.get(name).is_some_and(|text| !text.is_empty());
        // Do not sort a peer's nodes by distance. They have no coordinates in this cluster, and could be confused with
        // local nodes of the same name.
        let coordinates = is_set("near") && !is_set("peer");
        if coordinates {
            // Ignore errors. Without coordinates, the rows are simply returned in catalog order.
            let _ = views
                .wait(&ViewTopic::Coordinates, views.first_wait())
                .await;
        }
        Ok(AnswerSource::View(Box::new(PinnedView {
            views: views.clone(),
            topic,
            with_coordinates: coordinates,
            was_known,
            last: ArcSwap::new(seen.state),
        })))
    }
}

/// Returns the topic of the view that can serve this read, or `None` if no view can serve it.
fn topic_of(
    route: &ApiRoute,
    tail: &str,
    namespace: &RequestedNamespace,
    query: &QueryString,
) -> Option<ViewTopic> {
    if query.has("merge-central-config") {
        // No single view suffices, because the response depends on many different config entries.
        return None;
    }
    let name = namespace.path_key(route, percent_decode(tail.as_bytes())?);
    let name = std::str::from_utf8(&name).ok()?;
    if name.is_empty() != (route.path == "/v1/catalog/services") {
        return None;
    }
    // The cached service list covers only the namespaces that the agent's own token may read, so forward requests for
    // other namespaces.
    if name.is_empty() && !is_default(namespace.as_str()) {
        return None;
    }
    let peer = query.get("peer").filter(|peer| !peer.is_empty());
    let topic = match route.path {
        "/v1/health/service/" | "/v1/health/checks/" | "/v1/catalog/service/" => {
            ViewTopic::service(name)
        }
        "/v1/health/connect/" | "/v1/catalog/connect/" => ViewTopic::connect(name),
        // Gateways are not imported from peers.
        "/v1/health/ingress/" if peer.is_none() => ViewTopic::ingress(name),
        "/v1/catalog/services" => ViewTopic::Services,
        _ => return None,
    };
    Some(match peer {
        Some(peer) => ViewTopic::of_peer(peer, topic),
        None => topic,
    })
}
