//! The `weft_http_*` metrics of the HTTP API.
//!
//! Each request series is created lazily on the first matching request. The metrics are formatted by
//! [`crate::endpoints::agent::telemetry`].

use std::borrow::Borrow;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::StatusCode;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use weft_cluster::query_merge::MergeOutcome;
use weft_proto::duration_histogram::DurationHistogram;

use crate::overload::write_metrics::WriteQueueMetrics;
use crate::route::ApiRoute;

const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    method: &'static str,
    route: &'static str,
    class: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RouteLabels {
    method: &'static str,
    route: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RefusedConnectionLabels {
    bound: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RateLimitLabels {
    limit: &'static str,
    mode: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PushLabels {
    form: &'static str,
    outcome: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ConsulRequestLabels {
    outcome: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct BodyWarningLabels {
    method: &'static str,
    route: &'static str,
    reason: &'static str,
}

/// Handles of the registered metrics.
#[derive(Debug)]
pub(crate) struct HttpMetrics {
    requests: Family<RequestLabels, Counter>,
    seconds: Family<RouteLabels, Counter<f64, AtomicU64>>,
    routes: Arc<[&'static ApiRoute]>,
    /// Cached series handles, so that the metric family is locked only once per series.
    by_route: Vec<[OnceLock<Counter>; CLASSES.len()]>,
    unknown: [OnceLock<Counter>; CLASSES.len()],
    seconds_by_route: Vec<OnceLock<Counter<f64, AtomicU64>>>,
    /// Durations by route, for the quantiles of `consul.api.http`.
    durations: Vec<OnceLock<Box<DurationHistogram>>>,
    in_flight: Gauge,
    waiting: Gauge,
    pub(crate) connections: Gauge,
    pub(crate) writes: WriteQueueMetrics,
    refused: Family<RefusedConnectionLabels, Counter>,
    limited: Family<RateLimitLabels, Counter>,
    pushes: Family<PushLabels, Counter>,
    consul_requests: Family<ConsulRequestLabels, Counter>,
    body_warnings: Family<BodyWarningLabels, Counter>,
    kv_watch_resets: Counter,
    logins: Family<[(&'static str, String); 2], Counter>,
    merged_queries: Family<[(&'static str, &'static str); 1], Counter>,
}

impl HttpMetrics {
    /// Registers the metrics. Requests are counted separately for each of `routes`.
    pub(crate) fn register(registry: &mut Registry, routes: Arc<[&'static ApiRoute]>) -> Self {
        let requests = Family::<RequestLabels, Counter>::default();
        let metrics = Self {
            requests: requests.clone(),
            seconds: Family::default(),
            seconds_by_route: routes.iter().map(|_| OnceLock::new()).collect(),
            durations: routes.iter().map(|_| OnceLock::new()).collect(),
            by_route: routes
                .iter()
                .map(|_| CLASSES.map(|_| OnceLock::new()))
                .collect(),
            unknown: CLASSES.map(|_| OnceLock::new()),
            in_flight: Gauge::default(),
            waiting: Gauge::default(),
            connections: Gauge::default(),
            writes: WriteQueueMetrics::default(),
            refused: Family::default(),
            limited: Family::default(),
            pushes: Family::default(),
            consul_requests: Family::default(),
            body_warnings: Family::default(),
            kv_watch_resets: Counter::default(),
            logins: Family::default(),
            merged_queries: Family::default(),
            routes,
        };
        registry.register(
            "weft_http_requests",
            "Requests answered, by route and class of status",
            requests,
        );
        registry.register(
            "weft_http_request_duration_seconds",
            "Time from receiving the request headers to the response, including waits, by route",
            metrics.seconds.clone(),
        );
        registry.register(
            "weft_http_requests_in_flight",
            "Requests being answered",
            metrics.in_flight.clone(),
        );
        registry.register(
            "weft_http_kv_watch_resets",
            "Incremental watches of keys that received all entries again, because their changes were unknown",
            metrics.kv_watch_resets.clone(),
        );
        registry.register(
            "weft_http_blocking_queries",
            "Blocking queries that wait for a change",
            metrics.waiting.clone(),
        );
        registry.register(
            "weft_http_writes_waiting",
            "Writes of keys and of the catalog that wait until earlier ones are done",
            metrics.writes.waiting.clone(),
        );
        registry.register(
            "weft_http_writes_refused",
            "Writes that were refused because too many were waiting, or had waited too long",
            metrics.writes.refused.clone(),
        );
        registry.register(
            "weft_http_writes_abandoned",
            "Writes that were dropped because their clients disconnected while they waited",
            metrics.writes.abandoned.clone(),
        );
        registry.register(
            "weft_http_connections",
            "Open connections",
            metrics.connections.clone(),
        );
        registry.register(
            "weft_http_connections_deferred",
            "New connections that are not read yet, because they belong to a flood of writes or reads",
            metrics.writes.deferred.clone(),
        );
        registry.register(
            "weft_http_connections_refused",
            "Connections refused because of a limit on their number",
            metrics.refused.clone(),
        );
        registry.register(
            "weft_telemetry_pushes",
            "Pushes of metrics to statsd, statsite or dogstatsd, by outcome",
            metrics.pushes.clone(),
        );
        registry.register(
            "weft_http_rate_limited",
            "Requests that exceeded a rate limit, by limit; with mode permissive they are not refused",
            metrics.limited.clone(),
        );
        registry.register(
            "weft_http_consul_requests",
            "Requests that were forwarded to Consul during a migration, by outcome",
            metrics.consul_requests.clone(),
        );
        registry.register(
            "weft_http_body_warnings",
            "Fields of request bodies that had no effect, by route and reason",
            metrics.body_warnings.clone(),
        );
        registry.register(
            "weft_logins",
            "Logins with an auth method, by the method's type and the outcome",
            metrics.logins.clone(),
        );
        registry.register(
            "weft_http_merged_queries",
            "Executions of prepared queries that merge datacenters or peers, by outcome",
            metrics.merged_queries.clone(),
        );
        metrics
    }

    pub(crate) fn count_merged_query(&self, outcome: MergeOutcome) {
        let labels = [("outcome", outcome.label())];
        self.merged_queries.get_or_create(&labels).inc();
    }

    pub(crate) fn count_body_warning(&self, route: &'static ApiRoute, reason: &'static str) {
        let labels = BodyWarningLabels {
            method: route.method.as_str(),
            route: route.path,
            reason,
        };
        self.body_warnings.get_or_create(&labels).inc();
    }

    pub(crate) fn count_login(&self, method_type: &str, outcome: &str) {
        let labels = [
            ("type", method_type.to_owned()),
            ("outcome", outcome.to_owned()),
        ];
        self.logins.get_or_create(&labels).inc();
    }

    pub(crate) fn count_consul_request(&self, is_answered: bool) {
        let outcome = if is_answered { "answered" } else { "failed" };
        self.consul_requests
            .get_or_create(&ConsulRequestLabels { outcome })
            .inc();
    }

    /// Counts a request as in flight until the returned guard is dropped.
    pub(crate) fn enter(&self) -> GaugeGuard<&Gauge> {
        self.in_flight.inc();
        GaugeGuard {
            gauge: &self.in_flight,
        }
    }

    /// Records a response and its duration. `route` is an index into the route table, or `None` if no route matched.
    pub(crate) fn count(&self, route: Option<usize>, status: StatusCode, took: Duration) {
        if let Some(at) = route {
            let make = || {
                let method = self.routes[at].method.as_str();
                let route = self.routes[at].path;
                self.seconds
                    .get_or_create(&RouteLabels { method, route })
                    .clone()
            };
            let seconds = self.seconds_by_route[at].get_or_init(make);
            seconds.inc_by(took.as_secs_f64());
            self.durations[at].get_or_init(Box::default).observe(took);
        }
        let class = usize::from(status.as_u16() / 100).clamp(1, CLASSES.len()) - 1;
        let series = &route.map_or(&self.unknown, |at| &self.by_route[at])[class];
        let make = || {
            let (method, route) = route.map_or(("other", "other"), |at| {
                (self.routes[at].method.as_str(), self.routes[at].path)
            });
            let class = CLASSES[class];
            let labels = RequestLabels {
                method,
                route,
                class,
            };
            self.requests.get_or_create(&labels).clone()
        };
        series.get_or_init(make).inc();
    }

    /// Returns the request duration histogram of each route that has received a request.
    pub(crate) fn durations(
        &self,
    ) -> impl Iterator<Item = (&'static ApiRoute, &DurationHistogram)> {
        let routes = self.routes.iter().copied().zip(&self.durations);
        routes.filter_map(|(route, durations)| Some((route, &**durations.get()?)))
    }

    /// Returns the gauge of waiting blocking queries.
    pub(crate) fn waiting(&self) -> Gauge {
        self.waiting.clone()
    }

    pub(crate) fn count_kv_watch_reset(&self) {
        self.kv_watch_resets.inc();
    }

    /// Counts a request that exceeds a rate limit.
    pub(crate) fn count_rate_limited(&self, limit: &'static str, enforced: bool) {
        let mode = if enforced { "enforcing" } else { "permissive" };
        self.limited
            .get_or_create(&RateLimitLabels { limit, mode })
            .inc();
    }

    /// Counts a push of metrics in the format `form`.
    pub(crate) fn count_push(&self, form: &'static str, outcome: &'static str) {
        self.pushes
            .get_or_create(&PushLabels { form, outcome })
            .inc();
    }

    pub(crate) fn count_refused(&self, bound: &'static str) {
        self.refused
            .get_or_create(&RefusedConnectionLabels { bound })
            .inc();
    }
}

/// Increments a gauge on creation and decrements it on drop.
#[derive(Debug)]
pub(crate) struct GaugeGuard<G: Borrow<Gauge> = Gauge> {
    gauge: G,
}

impl GaugeGuard {
    pub(crate) fn increment(gauge: &Gauge) -> Self {
        gauge.inc();
        Self {
            gauge: gauge.clone(),
        }
    }
}

impl<G: Borrow<Gauge>> Drop for GaugeGuard<G> {
    fn drop(&mut self) {
        self.gauge.borrow().dec();
    }
}
