//! Integrates the Kubernetes pod watcher with this agent.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use prometheus_client::registry::Registry;
use weft_config::RuntimeConfig;
use weft_containers::ContainerStatuses;
use weft_http::InProcessApi;
use weft_local::LocalState;
use weft_pod_records::node_files::{RUN_DIR, STATE_DIR};
use weft_pods::{KeyStore, ListedKeys, PodWatcher, PodWatcherConfig};
use weft_proto::clock::Clock;

use crate::in_process_request::{get_request, send_request};

/// Timeout for API requests. Blocking queries wait for half of this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// This node's pods, restored from saved state before the HTTP API starts.
pub(crate) struct RestoredPods {
    watcher: PodWatcher,
    statuses: ContainerStatuses,
    token: String,
}

impl RestoredPods {
    /// Restores this node's pods. Returns `None` if the agent is not running on a Kubernetes node.
    pub(crate) fn of(
        config: &RuntimeConfig,
        local: &LocalState,
        clock: Arc<dyn Clock>,
    ) -> Option<Self> {
        let kubernetes = config.kubernetes.as_ref()?;
        let statuses = ContainerStatuses::default();
        let token = kubernetes.token.reveal().clone();
        let watcher = PodWatcher::restore(PodWatcherConfig {
            cluster: kubernetes.cluster.clone(),
            node: config.node.name.clone(),
            token: token.clone(),
            run_dir: RUN_DIR.into(),
            state_dir: STATE_DIR.into(),
            local: local.clone(),
            statuses: statuses.clone(),
            clock,
        });
        Some(Self {
            watcher,
            statuses,
            token,
        })
    }

    pub(crate) fn follow(
        self,
        api: InProcessApi,
        registry: &mut Registry,
    ) -> impl Future<Output = ()> + use<> {
        let Self {
            watcher,
            statuses,
            token,
        } = self;
        statuses.register_metrics(registry);
        api.attach_containers(Box::new(move || statuses.to_json()));
        Box::pin(watcher.run(Box::new(PodRequests { api, token })))
    }
}

struct PodRequests {
    api: InProcessApi,
    token: String,
}

impl PodRequests {
    async fn send(&self, request: Request<Full<Bytes>>) -> Result<Response<Bytes>, String> {
        let sending = send_request(&self.api, request, RESPONSE_BYTES_MAX);
        let response = tokio::time::timeout(REQUEST_TIMEOUT, sending).await;
        response.map_err(|_| format!("no response within {REQUEST_TIMEOUT:?}"))?
    }
}

#[async_trait]
impl KeyStore for PodRequests {
    async fn list(&self, prefix: &str, index: u64) -> Result<ListedKeys, String> {
        let index = index.to_string();
        let wait = format!("{}s", REQUEST_TIMEOUT.as_secs() / 2);
        let request = get_request(
            &format!("/v1/kv/{prefix}"),
            [
                ("recurse", "true"),
                ("index", &index),
                ("since", &index),
                ("wait", &wait),
            ]
            .into_iter(),
            &self.token,
        )?;
        let response = self.send(request).await?;
        let number = |header: &str| response.headers().get(header)?.to_str().ok()?.parse().ok();
        let index = number("x-consul-index");
        let index_sum = number("x-weft-index-sum");
        match (response.status(), index) {
            (StatusCode::OK, Some(index)) => Ok(ListedKeys {
                index,
                index_sum,
                body: response.body().to_vec(),
            }),
            (StatusCode::NOT_FOUND, Some(index)) => Ok(ListedKeys {
                index,
                index_sum,
                body: Vec::new(),
            }),
            _ => Err(error_text(&response)),
        }
    }

    async fn write(&self, key: &str, value: Option<String>) -> Result<(), String> {
        let mut request = get_request(&format!("/v1/kv/{key}"), std::iter::empty(), &self.token)?;
        *request.method_mut() = if value.is_some() {
            Method::PUT
        } else {
            Method::DELETE
        };
        *request.body_mut() = value.unwrap_or_default().into();
        let response = self.send(request).await?;
        match response.status() {
            StatusCode::OK => Ok(()),
            _ => Err(error_text(&response)),
        }
    }
}

fn error_text(response: &Response<Bytes>) -> String {
    String::from_utf8_lossy(response.body()).trim().to_owned()
}
