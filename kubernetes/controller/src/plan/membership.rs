//! Which pods ask for the mesh, and since when. That is known before they have a node.

use std::collections::BTreeMap;

use super::annotations::{MeshMode, belongs_to_consul, mesh_mode};
use crate::objects::{ClusterObjects, ObjectMetadata, WatchedPod};
use crate::options::ControllerOptions;

pub(crate) struct MeshMembership<'a> {
    /// Without those that always stay outside.
    namespaces: BTreeMap<&'a str, &'a ObjectMetadata>,
    /// When the chart has created the controller's Service.
    installed_at: Option<&'a str>,
}

impl<'a> MeshMembership<'a> {
    pub(crate) fn new(objects: &'a ClusterObjects, options: &ControllerOptions) -> Self {
        let namespaces = objects
            .namespaces
            .iter()
            .map(|one| (one.metadata.name.as_str(), &one.metadata));
        let mut services = objects.services.iter().map(|one| &one.metadata);
        Self {
            namespaces: namespaces
                .filter(|(name, _)| ![&options.namespace, "kube-system"].contains(name))
                .collect(),
            installed_at: services
                .find(|one| one.namespace == options.namespace && one.name == "weft-controller")
                .map(|one| one.creation_timestamp.as_str()),
        }
    }

    pub(crate) fn has_namespace(&self, namespace: &ObjectMetadata) -> bool {
        self.namespaces.contains_key(namespace.name.as_str()) && asks_for_mesh(namespace)
    }

    pub(crate) fn has_pod(&self, pod: &WatchedPod) -> bool {
        self.labelled_object(pod).is_some()
    }

    /// Whether weft and the label were there before the pod. Times have whole seconds; in doubt it is not so.
    pub(super) fn is_labelled_from_start(&self, pod: &WatchedPod) -> bool {
        let created = pod.metadata.creation_timestamp.as_str();
        self.installed_at
            .is_some_and(|installed| installed < created)
            && self.labelled_object(pod).is_some_and(|object| {
                object.mesh_label_time.0.as_deref().is_some_and(|labelled| {
                    labelled < created || labelled <= object.creation_timestamp.as_str()
                })
            })
    }

    /// The pod or its namespace, whichever puts the pod into the mesh.
    fn labelled_object<'b>(&'b self, pod: &'b WatchedPod) -> Option<&'b ObjectMetadata> {
        let namespace = *self.namespaces.get(pod.metadata.namespace.as_str())?;
        if pod.spec.host_network || belongs_to_consul(&pod.metadata, namespace) {
            return None;
        }
        [&pod.metadata, namespace]
            .into_iter()
            .find(|object| mesh_mode(object) != Ok(None))
            .filter(|object| asks_for_mesh(object))
    }
}

/// Also with a bad label: its pods must not start outside the mesh.
fn asks_for_mesh(object: &ObjectMetadata) -> bool {
    !matches!(mesh_mode(object), Ok(None | Some(MeshMode::Disabled)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::plan::tests::{TestCluster, object};

    #[test]
    fn a_pod_is_labelled_from_its_start_if_weft_and_the_label_are_older() {
        let time = |second: u8| format!("2026-01-01T00:00:0{second}Z");
        for (installed, labelled, wanted) in
            [(1, 2, true), (1, 5, false), (1, 6, false), (6, 2, false)]
        {
            let mut cluster = TestCluster::new();
            let managers = json!([
                {"time": time(0), "fieldsV1": {"f:metadata": {"f:labels": {"f:team": {}}}}},
                {"time": time(labelled), "fieldsV1": {"f:metadata": {"f:labels": {"f:weft/mesh": {}}}}},
            ]);
            let metadata = json!({"creationTimestamp": time(0), "labels": {"weft/mesh": "enabled"}, "managedFields": managers});
            cluster.objects.namespaces = vec![object("shop", json!({"metadata": metadata}))];
            cluster.service(
                "weft/weft-controller",
                "controller",
                json!({"creationTimestamp": time(installed)}),
            );
            cluster.pod("shop/a", "a", json!({"creationTimestamp": time(5)}));
            let membership = MeshMembership::new(&cluster.objects, &cluster.options);
            assert_eq!(
                membership.is_labelled_from_start(&cluster.objects.pods[0]),
                wanted,
                "{installed} {labelled}"
            );
        }
    }
}
