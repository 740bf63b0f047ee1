//! Looks after weft's own pods on the nodes, and keeps pods of the mesh off the nodes that lack them.
//!
//! Never: needs the servers for that, or sets a taint that stops a pod.

mod marks;
pub(crate) mod open_pods;
#[cfg(test)]
mod tests;

use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, ResourceExt as _};
use serde_json::json;

use self::marks::{EXEMPT_ANNOTATION, HOLD_LABEL, NamespaceMark, NodeMark, READY_LABEL};
use crate::controller::ClusterController;
use crate::kube_api::KubeApi;
use crate::objects::{ClusterObjects, WatchedPod};

/// The label by which a DaemonSet selects its pods.
const NAME_LABEL: &str = "app.kubernetes.io/name";
const PROXY: &str = "weft-proxy";
const DRAINING_PROXY: &str = "weft-proxy-draining";
/// The watch needs a moment to show what was written.
const PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) async fn follow(controller: &ClusterController) {
    let mut changes = controller.changed.subscribe();
    loop {
        changes.mark_unchanged();
        if let Err(error) = apply(controller).await {
            tracing::warn!(%error, "cannot update a node, a namespace or a proxy's pod; retrying");
            tokio::time::sleep(RETRY_PAUSE).await;
        } else {
            tokio::time::sleep(PAUSE).await;
            let _ = changes.changed().await;
        }
    }
}

/// Takes away what [`follow`] has written on nodes and namespaces.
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

/// Only the kinds that are needed here: pods must not wait for the watch of another.
fn watched_objects(controller: &ClusterController) -> Option<ClusterObjects> {
    Some(ClusterObjects {
        namespaces: controller.namespaces.list()?,
        nodes: controller.nodes.list()?,
        pods: controller.pods.list()?,
        ..ClusterObjects::default()
    })
}

/// Which of weft's pods this is.
fn own_name<'a>(pod: &'a WatchedPod, own_namespace: &str) -> Option<&'a str> {
    let name = pod.metadata.labels.get(NAME_LABEL)?;
    (pod.metadata.namespace == own_namespace).then_some(name)
}

/// Goes on after an error, and returns the first.
async fn apply(controller: &ClusterController) -> kube::Result<()> {
    let Some(objects) = watched_objects(controller) else {
        return Ok(());
    };
    let kube = &controller.kube;
    let mut result = Ok(());
    for pod in &objects.pods {
        if pod.metadata.deletion_timestamp.is_some()
            && own_name(pod, &kube.namespace) == Some(PROXY)
        {
            result = result.and(release_proxy(kube, &pod.metadata.name).await);
        }
    }
    // Nodes come first: after an upgrade, the labels of namespaces put the policy into force.
    let changes = marks::changes(&objects, &controller.options);
    for (name, mark) in changes.nodes {
        result = result.and(mark_node(kube, name, mark).await);
    }
    for (name, mark) in &changes.namespaces {
        result = result.and(mark_namespace(kube, name, mark).await);
    }
    for name in changes.stale_proxies {
        result = result.and(unless_gone(
            kube.own_api::<Pod>()
                .delete(name, &DeleteParams::default())
                .await,
        ));
    }
    result
}

/// A proxy's pod ends with its last connection. Its DaemonSet must neither wait for that, nor hold back its successor.
async fn release_proxy(kube: &KubeApi, name: &str) -> kube::Result<()> {
    let patch = Patch::Merge(json!({"metadata": {"labels": {NAME_LABEL: DRAINING_PROXY}}}));
    unless_gone(
        kube.own_api::<Pod>()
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
        failed => return unless_gone(failed),
    };
    let before = node.spec.and_then(|spec| spec.taints).unwrap_or_default();
    let taints = mark.taints(&before);
    if taints == before {
        return Ok(());
    }
    // The list is replaced as a whole. The version keeps a taint that was added meanwhile from being lost.
    let patch = json!({"metadata": {"resourceVersion": node.metadata.resource_version}, "spec": {"taints": taints}});
    unless_gone(
        nodes
            .patch(name, &PatchParams::default(), &Patch::Merge(patch))
            .await,
    )
}

async fn mark_namespace(kube: &KubeApi, name: &str, mark: &NamespaceMark) -> kube::Result<()> {
    let patch = Patch::Merge(json!({"metadata": {
        "labels": {HOLD_LABEL: mark.holds_pods.then_some("true")},
        "annotations": {EXEMPT_ANNOTATION: mark.exempt_pods},
    }}));
    unless_gone(
        Api::<Namespace>::all(kube.client.clone())
            .patch_metadata(name, &PatchParams::default(), &patch)
            .await,
    )
}

fn unless_gone<T>(result: kube::Result<T>) -> kube::Result<()> {
    match result {
        Err(kube::Error::Api(status)) if status.is_not_found() => Ok(()),
        result => result.map(drop),
    }
}
