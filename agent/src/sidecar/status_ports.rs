//! The HTTP ports of a sidecar task: whether it is ready, and its metrics.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use weft_mesh::TrafficCollector;
use weft_proxy::observe::telemetry::ProxyMetrics;

const CONNECTIONS_MAX: usize = 32;
/// Time for the one request of a connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const OPEN_METRICS: HeaderValue =
    HeaderValue::from_static("application/openmetrics-text; version=1.0.0; charset=utf-8");
/// Labels of the metrics themselves, which no tag may repeat.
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
    /// `tags`: become labels of all metrics.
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

    /// Answers requests for `paths`. Never returns.
    pub(super) async fn serve(
        self: Arc<Self>,
        listener: TcpListener,
        paths: &'static [&'static str],
    ) {
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        while let Ok(permit) = permits.clone().acquire_owned().await {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let status = self.clone();
            let service = hyper::service::service_fn(move |request| {
                std::future::ready(Ok::<_, Infallible>(
                    status.respond(request.uri().path(), paths),
                ))
            });
            let serving = http1::Builder::new()
                .keep_alive(false)
                .serve_connection(TokioIo::new(stream), service);
            tokio::spawn(async move {
                // A failure concerns only this client.
                let _ = tokio::time::timeout(REQUEST_TIMEOUT, serving).await;
                drop(permit);
            });
        }
    }

    fn respond(&self, path: &str, paths: &[&str]) -> Response<String> {
        let mut response = Response::default();
        (*response.status_mut(), *response.body_mut()) = match path {
            _ if !paths.contains(&path) => (
                StatusCode::NOT_FOUND,
                format!(
                    "this is weft's proxy, which has {} here\n",
                    paths.join(", ")
                ),
            ),
            // The words are Envoy's.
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
