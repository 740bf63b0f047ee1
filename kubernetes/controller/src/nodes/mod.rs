//! Looks after weft's own pods on the nodes.

use http::Method;
use serde_json::json;

use crate::controller::{ClusterController, READ_INTERVAL};

/// The label by which a DaemonSet selects its pods.
const NAME_LABEL: &str = "app.kubernetes.io/name";

/// A proxy's pod ends with its last connection. Its DaemonSet must neither wait for that, nor hold back its successor.
pub(crate) async fn follow(controller: &ClusterController) {
    let mut changes = controller.changed.subscribe();
    loop {
        for pod in controller.pods.list().unwrap_or_default() {
            let pod = &pod.metadata;
            if pod.namespace == controller.options.namespace
                && pod.deletion_timestamp.is_some()
                && pod
                    .labels
                    .get(NAME_LABEL)
                    .is_some_and(|name| name == "weft-proxy")
            {
                let (path, patch) = (
                    format!("{}/{}", controller.kube.own("api/v1", "pods"), pod.name),
                    json!({"metadata": {"labels": {NAME_LABEL: "weft-proxy-draining"}}}),
                );
                if let Err(error) = controller.kube.call(Method::PATCH, &path, &patch).await {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "cannot release a draining proxy"
                    );
                }
            }
        }
        let _ = tokio::time::timeout(READ_INTERVAL, changes.changed()).await;
    }
}
