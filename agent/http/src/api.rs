//! State shared by all requests.
//!
//! [`HttpApi`] holds the settings, dependencies, caches, limits and metrics. This module does not depend on handlers or
//! routing, so every handler can use it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tokio_util::sync::CancellationToken;
use weft_base::LogThrottle;
use weft_catalog::acl::{AclDefaults, AllowAll, Authorizer, TokenAuthorizer};
use weft_catalog::prepared_query::TemplateRegexCache;
use weft_proto::v1;

use super::config::{HttpApiConfig, HttpDependencies, HttpLimits};
use super::route::ApiRoute;
use crate::auth::decision_path::DecisionExplainer;
use crate::auth::refused_certificates::RefusedCertificates;
use crate::endpoints::ui::observation_period::ObservationPeriod;
use crate::metrics::consul_metrics::ConsulMetricNaming;
use crate::metrics::http::HttpMetrics;
use crate::metrics::quantiles::RecentHistograms;
use crate::migration::consul_client::ConsulClient;
use crate::overload::deferred_connection::RequestQueue;
use crate::overload::rates::{HttpRateLimits, RateLimiter};
use crate::overload::read_backlog::ReadBacklogs;
use crate::overload::response_memory::ResponseMemory;
use crate::overload::waiting::BlockingQueryLimiter;
use crate::overload::write_queue::WriteQueues;
use crate::request::body::BodyWarning;
use crate::request::cache::BodyCache;
use crate::request::error::ApiError;

/// State and settings shared by all requests.
pub(super) struct HttpApi {
    pub(super) deps: HttpDependencies,
    pub(super) config: HttpApiConfig,
    pub(super) cache: BodyCache,
    pub(super) response_memory: ResponseMemory,
    /// Allow-all authorizer, used for every request while ACLs are disabled.
    pub(super) all_allowed: Arc<dyn Authorizer>,
    /// Deny-all authorizer, used for public routes that do not need a token.
    pub(super) nothing_allowed: Arc<dyn Authorizer>,
    /// A weak reference avoids a cycle, because the diagnostics hold a reference to this API.
    pub(super) diagnostics:
        std::sync::OnceLock<std::sync::Weak<dyn crate::config::AgentDiagnostics>>,
    /// Set only if the agent watches a container engine.
    pub(super) containers: std::sync::OnceLock<crate::config::ContainerReport>,
    pub(super) explainer: DecisionExplainer,
    pub(super) blocking_queries: BlockingQueryLimiter,
    pub(super) writes: WriteQueues,
    pub(super) reads: ReadBacklogs,
    log_throttle: Mutex<LogThrottle<String>>,
    /// Separate from `log_throttle`, because clients control these keys and could otherwise evict other entries.
    body_log_throttle: Mutex<LogThrottle<String>>,
    limits: ArcSwap<HttpLimits>,
    pub(super) rates: RateLimiter,
    naming: ArcSwap<ConsulMetricNaming>,
    pub(super) metrics: HttpMetrics,
    pub(super) rng: Mutex<SmallRng>,
    /// Histogram buckets recorded at previous scrapes, used to compute quantiles for the Consul-compatible metrics.
    pub(super) recent_histograms: Mutex<RecentHistograms>,
    /// Cache of compiled regular expressions for prepared query templates.
    pub(super) expressions: TemplateRegexCache,
    /// Client for the Consul cluster, used during a migration.
    pub(super) consul: Mutex<Option<Arc<ConsulClient>>>,
    pub(super) refused_certificates: RefusedCertificates,
    /// Period during which agents have been reporting observations.
    pub(super) observed: ObservationPeriod,
    /// Monotonic time when the API was started.
    pub(super) started_at: Duration,
    /// Cancelled on shutdown; blocking queries return immediately.
    pub(super) stopping: CancellationToken,
    /// All routes, used for metrics and for the OpenAPI description.
    pub(super) routes: Arc<[&'static ApiRoute]>,
}

impl HttpApi {
    /// Returns the agent's diagnostics, or `None` while the agent is starting or stopping.
    pub(crate) fn diagnostics(&self) -> Option<Arc<dyn crate::config::AgentDiagnostics>> {
        self.diagnostics.get()?.upgrade()
    }

    pub(super) fn new(
        config: HttpApiConfig,
        deps: HttpDependencies,
        routes: impl Iterator<Item = &'static ApiRoute>,
        stopping: CancellationToken,
    ) -> Arc<Self> {
        let routes: Arc<[_]> = routes.collect();
        let rates = RateLimiter::default();
        rates.set(config.rates);
        let metrics = HttpMetrics::register(&mut deps.registry.lock(), Arc::clone(&routes));
        Arc::new(Self {
            response_memory: ResponseMemory::default(),
            cache: BodyCache::new(config.limits.body_cache_bytes),
            all_allowed: Arc::new(AllowAll),
            nothing_allowed: without_permissions(),
            diagnostics: std::sync::OnceLock::new(),
            containers: std::sync::OnceLock::new(),
            explainer: DecisionExplainer::default(),
            blocking_queries: BlockingQueryLimiter::new(metrics.waiting()),
            writes: WriteQueues::new(&metrics.writes),
            reads: ReadBacklogs::new(&metrics.writes.deferred),
            log_throttle: Mutex::new(LogThrottle::new(Duration::from_secs(1))),
            body_log_throttle: Mutex::new(LogThrottle::new(Duration::from_mins(1))),
            limits: ArcSwap::from_pointee(config.limits),
            rates,
            naming: ArcSwap::from_pointee(config.naming.clone()),
            rng: Mutex::new(SmallRng::seed_from_u64(config.seed)),
            recent_histograms: Mutex::default(),
            expressions: TemplateRegexCache::default(),
            observed: ObservationPeriod::default(),
            consul: Mutex::default(),
            refused_certificates: RefusedCertificates::default(),
            metrics,
            started_at: deps.clock.monotonic(),
            stopping,
            routes,
            deps,
            config,
        })
    }

    /// Returns the limits currently in effect.
    pub(super) fn limits(&self) -> HttpLimits {
        **self.limits.load()
    }

    /// Replaces the limits and rate limits. The change applies to new connections and requests.
    pub(super) fn set_limits(&self, limits: HttpLimits, rates: HttpRateLimits) {
        self.limits.store(Arc::new(limits));
        self.rates.set(rates);
    }

    /// Returns the prefix and filter for the Consul-compatible metrics.
    pub(super) fn naming(&self) -> Arc<ConsulMetricNaming> {
        self.naming.load_full()
    }

    /// Replaces the prefix and filter for the Consul-compatible metrics.
    pub(super) fn set_naming(&self, naming: ConsulMetricNaming) {
        self.naming.store(Arc::new(naming));
    }

    /// Limits the warnings with this reason to one per second. Returns the number of suppressed warnings if the caller
    /// should log now.
    pub(super) fn admit_warning(&self, reason: &'static str) -> Option<u64> {
        let now = self.deps.clock.monotonic();
        self.log_throttle.lock().admit(reason, now)
    }

    /// Logs that a limit was reached, at most once a second for each limit.
    pub(super) fn log_limit_reached(
        &self,
        setting: &'static str,
        client: Option<IpAddr>,
        enforced: bool,
    ) {
        let now = self.deps.clock.monotonic();
        if let Some(repeated) = self.log_throttle.lock().admit(setting, now) {
            let client = client.map_or_else(|| "-".to_owned(), |client| client.to_string());
            tracing::warn!(limit = setting, peer.addr = %client, enforced, repeated, "a limit was reached");
        }
    }

    /// Logs that a new connection was delayed because its client sends too many requests. Logs at most once per second.
    pub(super) fn log_deferred(&self, client: IpAddr, queue: RequestQueue<'_>) {
        let now = self.deps.clock.monotonic();
        if let Some(repeated) = self.log_throttle.lock().admit("deferred connection", now) {
            match queue {
                RequestQueue::Writes(_) => {
                    tracing::warn!(peer.addr = %client, repeated, "a client sends too many writes, so its new connections are delayed");
                }
                RequestQueue::Reads(_) => {
                    tracing::warn!(peer.addr = %client, repeated, "a client sends too many reads, so its new connections are delayed");
                }
            }
        }
    }

    /// Records a metric for an ignored request body field and logs a warning, at most once per minute for each route
    /// and key.
    pub(super) fn report_body_warning(
        &self,
        route: &'static ApiRoute,
        client: Option<IpAddr>,
        warning: &BodyWarning,
    ) {
        let reason = warning.reason();
        self.metrics.count_body_warning(route, reason);
        let subject = format!("{} {reason} {}", route.path, warning.key());
        let now = self.deps.clock.monotonic();
        let Some(repeated) = self.body_log_throttle.lock().admit(&subject, now) else {
            return;
        };
        let client = client.map_or_else(|| "-".to_owned(), |client| client.to_string());
        let detail = self.without_secrets(&warning.to_string());
        tracing::warn!(http.route = route.path, peer.addr = %client, reason, %detail, repeated, "a field of a request has no effect");
    }

    /// Logs a failed request. Logs the route instead of the path, and omits the query string because it may contain a
    /// token.
    pub(super) fn log_failure(&self, failure: &ApiError, route: Option<&str>) {
        let status = failure.status.as_u16();
        let route = route.unwrap_or("-");
        if !failure.status.is_server_error() {
            tracing::debug!(http.status = status, http.route = route, reason = %failure.reason, error = %self.without_secrets(&failure.text), "request refused");
            return;
        }
        let now = self.deps.clock.monotonic();
        if let Some(repeated) = self.log_throttle.lock().admit(&*failure.reason, now) {
            tracing::warn!(http.status = status, http.route = route, reason = %failure.reason, error = %self.without_secrets(&failure.text), repeated, "request failed");
        }
    }
}

/// Returns an authorizer that denies everything.
fn without_permissions() -> Arc<dyn Authorizer> {
    let defaults = AclDefaults {
        allow: false,
        key_list_policy: false,
    };
    let token = Arc::new(v1::AclResolvedToken::default());
    Arc::new(TokenAuthorizer::new(token, defaults))
}
