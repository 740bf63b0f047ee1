//! Reads from an object's `managedFields` when it got the label of the mesh.
//!
//! Source: Kubernetes docs, "Server-Side Apply", "Field management".

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::objects::fields;

/// The last write of the label's manager, so the label is at least this old. `None`: unknown, or there is no label.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(from = "Vec<FieldManager>")]
pub(crate) struct MeshLabelTime(pub(crate) Option<String>);

fields!(FieldManager { time: Option<String>, fields_v1: ManagedObject });
fields!(ManagedObject {
    #[serde(rename = "f:metadata")]
    metadata: ManagedMetadata
});
fields!(ManagedMetadata {
    #[serde(rename = "f:labels")]
    labels: ManagedKeys,
    #[serde(rename = "f:annotations")]
    annotations: ManagedKeys
});
fields!(ManagedKeys {
    #[serde(rename = "f:weft/mesh")] mesh: Option<IgnoredAny>,
    #[serde(rename = "f:consul.hashicorp.com/connect-inject")] connect_inject: Option<IgnoredAny>,
});

impl From<Vec<FieldManager>> for MeshLabelTime {
    fn from(managers: Vec<FieldManager>) -> Self {
        let times = managers.into_iter().filter_map(|manager| {
            let ManagedMetadata {
                labels,
                annotations,
            } = manager.fields_v1.metadata;
            labels.mesh.or(annotations.connect_inject).and(manager.time)
        });
        Self(times.max())
    }
}
