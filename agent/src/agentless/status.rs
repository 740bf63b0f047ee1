//! The sidecar's status port, which serves `/ready`, `/health` and `/metrics`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use futures::FutureExt as _;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use weft_config::definition::AggregateStatus;
use weft_local::LocalState;
use weft_mesh::NodeMesh;

use crate::ports::status_server;

const OPEN_METRICS: HeaderValue =
    HeaderValue::from_static("application/openmetrics-text; version=1.0.0; charset=utf-8");

/// The `outcome` label of a lease renewal.
type RenewalLabel = [(&'static str, &'static str); 1];

/// The state that the status port reports.
#[derive(Default)]
pub(super) struct SidecarHealth {
    pub(super) registry: Mutex<Registry>,
    /// Set once the proxy serves. An outage of the servers must not make an orchestrator replace every sidecar, so the
    /// value is never cleared.
    pub(super) ready: OnceLock<ReadyProxy>,
    /// True while the servers reject the sidecar's credential.
    pub(super) is_refused: AtomicBool,
    /// True once the catalog has had the instance as passing.
    was_routable: AtomicBool,
    renewals: Family<RenewalLabel, Counter>,
}

/// The proxy of a sidecar that has started.
pub(super) struct ReadyProxy {
    pub(super) id: String,
    pub(super) local: LocalState,
    pub(super) mesh: NodeMesh,
}

impl SidecarHealth {
    pub(super) fn new() -> Arc<Self> {
        let health = Self::default();
        health.registry.lock().register(
            "weft_sidecar_lease_renewals",
            "Attempts of an agentless sidecar to renew its lease, by outcome: renewed, acquired (the lease was lost), refused, unavailable",
            health.renewals.clone(),
        );
        Arc::new(health)
    }

    pub(super) fn count_renewal(&self, outcome: &'static str) {
        self.renewals.get_or_create(&[("outcome", outcome)]).inc();
    }

    /// Serves the status port. Never returns.
    pub(super) async fn serve(self: Arc<Self>, listener: TcpListener) {
        let respond = move |path: String| self.clone().respond(path).boxed();
        status_server::serve(listener, Arc::new(respond)).await;
    }

    async fn respond(self: Arc<Self>, path: String) -> Response<String> {
        let proxy = self.ready.get().ok_or("the sidecar is starting");
        let (status, text) = match (path.as_str(), proxy) {
            ("/metrics", _) => return self.metrics().await,
            ("/ready" | "/health", Err(why)) => (StatusCode::SERVICE_UNAVAILABLE, why),
            ("/ready", Ok(_)) => (StatusCode::OK, "ready"),
            ("/health", Ok(proxy)) => match self.why_unhealthy(proxy) {
                Some(why) => (StatusCode::SERVICE_UNAVAILABLE, why),
                None => (StatusCode::OK, "healthy"),
            },
            _ => (
                StatusCode::NOT_FOUND,
                "this port serves /ready, /health and /metrics",
            ),
        };
        let mut response = Response::new(format!("{text}\n"));
        *response.status_mut() = status;
        response
    }

    fn why_unhealthy(&self, proxy: &ReadyProxy) -> Option<&'static str> {
        if self.is_refused.load(Ordering::Relaxed) {
            return Some("the servers reject this sidecar");
        }
        match proxy.local.health_by_id(&proxy.id)?.status {
            AggregateStatus::Passing | AggregateStatus::Warning => {}
            AggregateStatus::Critical => return Some("a check is critical"),
            AggregateStatus::Maintenance => return Some("the sidecar is draining"),
        }
        let is_in_sync = proxy.local.is_in_sync(&proxy.id);
        let was_routable = self.was_routable.fetch_or(is_in_sync, Ordering::Relaxed);
        (!is_in_sync && !was_routable)
            .then_some("the catalog does not list the instance as passing yet")
    }

    async fn metrics(&self) -> Response<String> {
        if let Some(proxy) = self.ready.get() {
            proxy.mesh.refresh_telemetry().await;
        }
        let mut response = Response::new(String::new());
        // Writing to a string cannot fail.
        let _ =
            prometheus_client::encoding::text::encode(response.body_mut(), &self.registry.lock());
        response.headers_mut().insert(CONTENT_TYPE, OPEN_METRICS);
        response
    }
}
