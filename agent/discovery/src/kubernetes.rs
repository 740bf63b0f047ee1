//! Discovers running Kubernetes pods by label or field selector.
//!
//! See "list or watch objects of kind Pod" in the Kubernetes API reference.

use std::collections::BTreeMap;

use http::header::AUTHORIZATION;
use http::{Request, StatusCode};
use serde::Deserialize;
use weft_config::cloud_join::CloudJoinQuery;
use weft_outbound::{escape, form_encoded};

use crate::context::DiscoveryContext;
use crate::error::DiscoveryError;
use crate::kubeconfig::KubernetesAccess;
use crate::{ADDRESSES_MAX, PAGES_MAX};

const OPERATION: &str = "the list of pods";
/// Annotation that specifies a pod's gossip port, as either a number or a container port name.
const PORT_ANNOTATION: &str = "consul.hashicorp.com/auto-join-port";

#[derive(Deserialize)]
struct PodList {
    #[serde(default)]
    metadata: ListMetadata,
    items: Vec<KubernetesPod>,
}

#[derive(Default, Deserialize)]
struct ListMetadata {
    #[serde(default, rename = "continue")]
    next: String,
}

#[derive(Deserialize)]
struct KubernetesPod {
    #[serde(default)]
    metadata: PodMetadata,
    #[serde(default)]
    spec: PodSpec,
    #[serde(default)]
    status: PodStatus,
}

#[derive(Default, Deserialize)]
struct PodMetadata {
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
struct PodSpec {
    #[serde(default)]
    containers: Vec<PodContainer>,
}

#[derive(Deserialize)]
struct PodContainer {
    #[serde(default)]
    ports: Vec<ContainerPort>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ContainerPort {
    #[serde(default)]
    name: String,
    container_port: u16,
    host_port: Option<u16>,
}

#[derive(Default, Deserialize)]
struct PodStatus {
    #[serde(default)]
    phase: String,
    #[serde(default, rename = "podIP")]
    pod_ip: String,
    #[serde(default, rename = "hostIP")]
    host_ip: String,
}

pub(crate) async fn addresses(
    context: &DiscoveryContext,
    query: &CloudJoinQuery,
) -> Result<Vec<String>, DiscoveryError> {
    let access = KubernetesAccess::find(context, query)?;
    let namespace = query.get("namespace").unwrap_or("default");
    let is_on_host = query.is_on("host_network", false);
    let mut found = Vec::new();
    let mut next = String::new();
    for _ in 0..PAGES_MAX {
        let fields = form_encoded(&[
            (
                "labelSelector",
                query.get("label_selector").unwrap_or_default(),
            ),
            (
                "fieldSelector",
                query.get("field_selector").unwrap_or_default(),
            ),
            ("limit", "100"),
            ("continue", next.as_str()),
        ]);
        let url = format!(
            "{}/api/v1/namespaces/{}/pods?{fields}",
            access.server,
            escape(namespace)
        );
        let mut request = Request::get(url);
        if let Some(token) = &access.token {
            request = request.header(AUTHORIZATION, format!("Bearer {}", token.reveal()));
        }
        let response = access.client.send(request, "").await?;
        let page: PodList = response.json(OPERATION, |status| remedy(status, namespace))?;
        let pods = page.items.iter();
        found.extend(pods.filter_map(|pod| pod.address(is_on_host)));
        if page.metadata.next.is_empty() || found.len() > ADDRESSES_MAX {
            return Ok(found);
        }
        next = page.metadata.next;
    }
    Err(DiscoveryError::too_many_pages(OPERATION))
}

impl KubernetesPod {
    /// Returns the address at which to join this pod, or `None` if the pod is not running or lacks the required IP or
    /// port.
    ///
    /// Readiness is not required, because a server becomes ready only after it has discovered its peers.
    fn address(&self, is_on_host: bool) -> Option<String> {
        let ip = if is_on_host {
            &self.status.host_ip
        } else {
            &self.status.pod_ip
        };
        if self.status.phase != "Running" || ip.is_empty() {
            return None;
        }
        let Some(port) = self.metadata.annotations.get(PORT_ANNOTATION) else {
            return Some(ip.clone());
        };
        let port = self.port(port, is_on_host)?;
        Some(if ip.contains(':') {
            format!("[{ip}]:{port}")
        } else {
            format!("{ip}:{port}")
        })
    }

    fn port(&self, annotation: &str, is_on_host: bool) -> Option<u16> {
        let ports = self.spec.containers.iter().flat_map(|one| &one.ports);
        let mut named = ports.filter(|port| port.name == annotation);
        match named.next() {
            Some(port) if is_on_host => port.host_port,
            Some(port) => Some(port.container_port),
            None => annotation.parse().ok(),
        }
    }
}

fn remedy(status: StatusCode, namespace: &str) -> String {
    match status {
        StatusCode::FORBIDDEN => {
            format!("Give the account a role that may list pods in the namespace {namespace:?}")
        }
        StatusCode::UNAUTHORIZED => "Check the token in the kubeconfig file".to_owned(),
        _ => "Check namespace, label_selector and field_selector".to_owned(),
    }
}
