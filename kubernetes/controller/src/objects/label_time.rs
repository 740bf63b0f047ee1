//! Determines from an object's `managedFields` when the mesh label was set.
//!
//! See "Field management" under "Server-Side Apply" in the Kubernetes documentation.

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::fields;

/// Time of the last write by the field manager that owns the mesh label. The label was set at or before this time.
///
/// The value is `None` if the time is unknown or the object has no mesh label.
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
