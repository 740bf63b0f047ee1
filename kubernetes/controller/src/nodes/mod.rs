//! Manages weft's own pods on the nodes, and keeps mesh pods off nodes on which those pods are not ready.
//!
//! This works without the weft servers, and never sets a taint that blocks or evicts a pod.

mod marks;
#[cfg(test)]
mod tests;
pub(crate) mod uncaptured_pods;

use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, ResourceExt as _};
use serde_json::json;

use self::marks::{EXEMPT_ANNOTATION, HOLD_LABEL, NamespaceMark, NodeMark, READY_LABEL};
use crate::context::ControllerContext;
use crate::kube_api::KubeApi;
use crate::objects::{ClusterObjects, WatchedPod};

/// The label by which a DaemonSet selects its pods.
const NAME_LABEL: &str = "app.kubernetes.io/name";
const PROXY: &str = "weft-proxy";
const DRAINING_PROXY: &str = "weft-proxy-draining";
/// Delay after each pass, which gives the watches time to observe the writes.
const PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) async fn run(context: &ControllerContext) {
    let mut changes = context.changed.subscribe();
    loop {
        changes.mark_unchanged();
        if let Err(error) = apply(context).await {
            tracing::warn!(%error, "cannot update a node, a namespace or a proxy's pod; retrying");
            tokio::time::sleep(RETRY_PAUSE).await;
        } else {
            tokio::time::sleep(PAUSE).await;
            let _ = changes.changed().await;
        }
    }
}

/// Removes the labels, annotations and taints that [`run`] has set on nodes and namespaces.
pub(crate) async fn remove_marks(kube: &KubeApi) -> kube::Result<()> {
    for node in Api::<Node>::all(kube.client.clone())
        .list_metadata(&ListParams::default())
        .await?
    {
        mark_node(kube, &node.name_any(), NodeMark::Unmarked).await?;
    }
    let held = ListParams::default().labels(HOLD_LABEL);
    for namespace in Api::<Namespace>::all(kube.client.clone())
        .list_metadata(&held)
        .await?
    {
        mark_namespace(kube, &namespace.name_any(), &NamespaceMark::default()).await?;
    }
    Ok(())
}

/// Returns the namespaces, nodes and pods. Other kinds are omitted so that a slow watch of an unrelated kind does not
/// delay pods.
fn watched_objects(context: &ControllerContext) -> Option<ClusterObjects> {
    Some(ClusterObjects {
        namespaces: context.namespaces.list()?,
        nodes: context.nodes.list()?,
        pods: context.pods.list()?,
        ..ClusterObjects::default()
    })
}

/// Returns the component name of a pod in weft's namespace, such as `weft-proxy`, or `None` for other pods.
fn component_name<'a>(pod: &'a WatchedPod, own_namespace: &str) -> Option<&'a str> {
    let name = pod.metadata.labels.get(NAME_LABEL)?;
    (pod.metadata.namespace == own_namespace).then_some(name)
}

/// Updates proxy pods, nodes and namespaces. Continues after errors, and returns the first error.
async fn apply(context: &ControllerContext) -> kube::Result<()> {
    let Some(objects) = watched_objects(context) else {
        return Ok(());
    };
    let kube = &context.kube;
    let mut result = Ok(());
    for pod in &objects.pods {
        if pod.metadata.deletion_timestamp.is_some()
            && component_name(pod, &kube.namespace) == Some(PROXY)
        {
            result = result.and(detach_proxy_pod(kube, &pod.metadata.name).await);
        }
    }
    // Label nodes before namespaces, because after an upgrade the namespace labels activate the admission policy.
    let changes = marks::changes(&objects, &context.options);
    for (name, mark) in changes.nodes {
        result = result.and(mark_node(kube, name, mark).await);
    }
    for (name, mark) in &changes.namespaces {
        result = result.and(mark_namespace(kube, name, mark).await);
    }
    for name in changes.stale_proxies {
        result = result.and(ignore_not_found(
            kube.namespaced_api::<Pod>()
                .delete(name, &DeleteParams::default())
                .await,
        ));
    }
    result
}

/// Relabels a terminating proxy pod to detach it from its DaemonSet. The DaemonSet can then start a replacement while
/// the old pod drains its connections.
async fn detach_proxy_pod(kube: &KubeApi, name: &str) -> kube::Result<()> {
    let patch = Patch::Merge(json!({"metadata": {"labels": {NAME_LABEL: DRAINING_PROXY}}}));
    ignore_not_found(
        kube.namespaced_api::<Pod>()
            .patch_metadata(name, &PatchParams::default(), &patch)
            .await,
    )
}

async fn mark_node(kube: &KubeApi, name: &str, mark: NodeMark) -> kube::Result<()> {
    let nodes = Api::<Node>::all(kube.client.clone());
    let label =
        json!({"metadata": {"labels": {READY_LABEL: (mark == NodeMark::Ready).then_some("true")}}});
    let node = match nodes
        .patch(name, &PatchParams::default(), &Patch::Merge(label))
        .await
    {
        Ok(node) => node,
        failed => return ignore_not_found(failed),
    };
    let before = node.spec.and_then(|spec| spec.taints).unwrap_or_default();
    let taints = mark.taints(&before);
    if taints == before {
        return Ok(());
    }
    // The patch replaces the whole list of taints. The resource version prevents it from overwriting a concurrently
    // added taint.
    let patch = json!({"metadata": {"resourceVersion": node.metadata.resource_version}, "spec": {"taints": taints}});
    ignore_not_found(
        nodes
            .patch(name, &PatchParams::default(), &Patch::Merge(patch))
            .await,
    )
}

async fn mark_namespace(kube: &KubeApi, name: &str, mark: &NamespaceMark) -> kube::Result<()> {
    let patch = Patch::Merge(json!({"metadata": {
        "labels": {HOLD_LABEL: mark.requires_ready_node.then_some("true")},
        "annotations": {EXEMPT_ANNOTATION: mark.exempt_pods},
    }}));
    ignore_not_found(
        Api::<Namespace>::all(kube.client.clone())
            .patch_metadata(name, &PatchParams::default(), &patch)
            .await,
    )
}

fn ignore_not_found<T>(result: kube::Result<T>) -> kube::Result<()> {
    match result {
        Err(kube::Error::Api(status)) if status.is_not_found() => Ok(()),
        result => result.map(drop),
    }
}
