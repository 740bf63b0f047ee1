//! Serves the readiness and metrics endpoints of a sidecar task.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt as _;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use weft_mesh::TrafficCollector;
use weft_proxy::observe::telemetry::ProxyMetrics;

use crate::ports::status_server;

const OPEN_METRICS: HeaderValue =
    HeaderValue::from_static("application/openmetrics-text; version=1.0.0; charset=utf-8");
/// Label names used by the metrics themselves. Tags with these names are ignored.
const OWN_LABELS: [&str; 8] = [
    "direction",
    "source",
    "destination",
    "service",
    "status",
    "reason",
    "result",
    "le",
];

pub(super) struct SidecarStatus {
    pub(super) is_ready: AtomicBool,
    pub(super) metrics: Arc<Mutex<ProxyMetrics>>,
    registry: Registry,
}

impl SidecarStatus {
    /// Creates the status. `tags` are added as labels to all metrics.
    pub(super) fn new(tags: &[(String, String)]) -> Self {
        let labels = tags.iter().map(|(name, value)| {
            let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
            (name, value.replace(['"', '\\', '\n'], "_"))
        });
        let labels: BTreeMap<_, _> = labels
            .filter(|(name, _)| {
                name.starts_with(char::is_alphabetic) && !OWN_LABELS.contains(&name.as_str())
            })
            .collect();
        let mut registry = Registry::with_labels(
            labels
                .into_iter()
                .map(|(name, value)| (name.into(), value.into())),
        );
        let metrics = Arc::<Mutex<ProxyMetrics>>::default();
        registry.register_collector(Box::new(TrafficCollector(metrics.clone())));
        Self {
            is_ready: AtomicBool::new(false),
            metrics,
            registry,
        }
    }

    /// Serves requests for `paths`. Never returns.
    pub(super) async fn serve(
        self: Arc<Self>,
        listener: TcpListener,
        paths: &'static [&'static str],
    ) {
        let respond = move |path: String| std::future::ready(self.respond(&path, paths)).boxed();
        status_server::serve(listener, Arc::new(respond)).await;
    }

    fn respond(&self, path: &str, paths: &[&str]) -> Response<String> {
        let mut response = Response::default();
        (*response.status_mut(), *response.body_mut()) = match path {
            _ if !paths.contains(&path) => (
                StatusCode::NOT_FOUND,
                format!(
                    "this is weft's proxy, which serves {} on this port\n",
                    paths.join(", ")
                ),
            ),
            // The response bodies match Envoy's.
            "/ready" if self.is_ready.load(Ordering::Relaxed) => {
                (StatusCode::OK, "LIVE\n".to_owned())
            }
            "/ready" => (StatusCode::SERVICE_UNAVAILABLE, "INITIALIZING\n".to_owned()),
            _ => {
                let mut text = String::new();
                // Writing to a string cannot fail.
                let _ = prometheus_client::encoding::text::encode(&mut text, &self.registry);
                response.headers_mut().insert(CONTENT_TYPE, OPEN_METRICS);
                (StatusCode::OK, text)
            }
        };
        response
    }
}
