//! Emits Events for mesh pods that are running, or have run, without traffic capture.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_pod_records::ClusterKeys;
use weft_proto::clock::Clock;

use super::{DRAINING_PROXY, PROXY, component_name, watched_objects};
use crate::apply::StoredKeys;
use crate::context::ControllerContext;
use crate::events;
use crate::objects::ClusterObjects;
use crate::options::ControllerOptions;
use crate::plan::{MeshMembership, ObjectReference, ObjectWarning};

const INTERVAL: Duration = Duration::from_secs(5);

/// UIDs of the pods that agents have reported as captured late, keyed by node name.
pub(super) type LatePods<'a> = BTreeMap<&'a str, BTreeSet<String>>;

pub(crate) async fn run(context: &ControllerContext, clock: &dyn Clock) {
    let mut seen = BTreeSet::new();
    let mut reported = BTreeSet::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(objects) = watched_objects(context) else {
            continue;
        };
        // Report a pod only if two consecutive checks find it unprotected, because a node briefly has no proxy while
        // the proxy pod is replaced.
        let before = std::mem::replace(&mut seen, unprotected(&objects, &context.options));
        let mut warnings = &before & &seen;
        match read_late_pods(context, &objects).await {
            Ok(late) => warnings.extend(captured_late(&objects, &late)),
            // Log at debug level, because the controller's main loop already warns about unreachable servers.
            Err(error) => tracing::debug!(
                error = format!("{error:#}"),
                "cannot read the late captures"
            ),
        }
        reported.retain(|warning| warnings.contains(warning));
        for warning in &warnings - &reported {
            match events::emit(&context.kube, &warning, clock.wall()).await {
                Ok(()) => _ = reported.insert(warning),
                Err(error) => tracing::warn!(%error, "cannot create an Event"),
            }
        }
    }
}

/// Reads the late captures that agents have reported, and deletes the reports of nodes that no longer exist.
async fn read_late_pods<'a>(
    context: &ControllerContext,
    objects: &'a ClusterObjects,
) -> anyhow::Result<LatePods<'a>> {
    let keys = ClusterKeys(&context.options.cluster);
    let nodes: BTreeMap<_, _> = objects
        .nodes
        .iter()
        .map(|node| {
            (
                keys.late_pods(&node.metadata.name),
                node.metadata.name.as_str(),
            )
        })
        .collect();
    let mut stored = StoredKeys::read(&context.weft, &keys.late_pods("")).await?;
    let mut late = LatePods::new();
    let mut kept = BTreeMap::new();
    for (key, value) in stored.values() {
        let Some(node) = nodes.get(key) else { continue };
        match serde_json::from_str(value) {
            Ok(uids) => {
                late.insert(node, uids);
                kept.insert(key.clone(), value.clone());
            }
            Err(error) => {
                tracing::warn!(key, %error, "deleting a list of late captures that cannot be read")
            }
        }
    }
    stored.apply(&context.weft, &kept).await?;
    Ok(late)
}

pub(super) fn captured_late(objects: &ClusterObjects, late: &LatePods<'_>) -> Vec<ObjectWarning> {
    let pods = objects.pods.iter().filter(|pod| {
        late.get(pod.spec.node_name.as_str())
            .is_some_and(|uids| uids.contains(&pod.metadata.uid))
    });
    pods.map(|pod| ObjectWarning {
        object: ObjectReference::new("Pod", &pod.metadata),
        reason: "CapturedLate",
        message: format!(
            "the CNI plugin on {} did not hold this pod, so it ran outside the mesh at first; \
             restart it to close the connections that it opened before the capture",
            pod.spec.node_name
        ),
    })
    .collect()
}

pub(super) fn unprotected(
    objects: &ClusterObjects,
    options: &ControllerOptions,
) -> BTreeSet<ObjectWarning> {
    let membership = MeshMembership::new(objects, options);
    let running = objects
        .pods
        .iter()
        .filter(|pod| pod.status.phase == "Running");
    let with_proxy: BTreeSet<_> = running
        .clone()
        .filter(|pod| {
            matches!(
                component_name(pod, &options.namespace),
                Some(PROXY | DRAINING_PROXY)
            )
        })
        .map(|pod| &pod.spec.node_name)
        .collect();
    running
        .filter(|pod| !with_proxy.contains(&pod.spec.node_name) && membership.has_pod(pod))
        .map(|pod| ObjectWarning {
            object: ObjectReference::new("Pod", &pod.metadata),
            reason: "Unprotected",
            message: format!(
                "weft-proxy does not run on {}; unless this pod was captured earlier, it is open \
                 to all callers",
                pod.spec.node_name
            ),
        })
        .collect()
}
