//! Reports warnings about objects as Kubernetes Events.

use k8s_openapi::api::core::v1::{self as core, Event, EventSource};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ObjectMeta, PostParams};
use weft_proto::ids::UnixMillis;

use crate::kube_api::{KubeApi, unless_exists};
use crate::objects::custom::CustomKind;
use crate::plan::{ObjectReference, ObjectWarning, content_hash};

/// Creates an Event and logs it. The Event's name is a hash of the warning, so repeated calls from any controller
/// replica create no duplicates.
pub(crate) async fn emit(
    kube: &KubeApi,
    warning: &ObjectWarning,
    now: UnixMillis,
) -> kube::Result<()> {
    let object = &warning.object;
    let namespace = Some(object.namespace.as_str()).filter(|name| !name.is_empty());
    let event = Event {
        metadata: ObjectMeta {
            name: Some(format!("weft.{}", content_hash(&format!("{warning:?}")))),
            ..ObjectMeta::default()
        },
        involved_object: core::ObjectReference {
            api_version: Some(api_version(object)),
            kind: Some(object.kind.clone()),
            namespace: namespace.map(str::to_owned),
            name: Some(object.name.clone()),
            uid: Some(object.uid.clone()),
            ..core::ObjectReference::default()
        },
        type_: Some("Warning".to_owned()),
        reason: Some(warning.reason.to_owned()),
        message: Some(warning.message.clone()),
        source: Some(EventSource {
            component: Some("weft-controller".to_owned()),
            host: None,
        }),
        first_timestamp: Some(kubernetes_time(now)),
        last_timestamp: Some(kubernetes_time(now)),
        count: Some(1),
        ..Event::default()
    };
    // Kubernetes keeps the Events of cluster-scoped objects in `default`.
    let events = Api::namespaced(kube.client.clone(), namespace.unwrap_or("default"));
    unless_exists(events.create(&PostParams::default(), &event).await)?;
    tracing::warn!(
        object = format!("{} {}/{}", object.kind, object.namespace, object.name),
        reason = warning.reason,
        "{}",
        warning.message
    );
    Ok(())
}

/// Converts a time to a Kubernetes timestamp, which has a resolution of one second.
pub(crate) fn kubernetes_time(at: UnixMillis) -> Time {
    Time(Timestamp::from_second((at.get() / 1_000).cast_signed()).unwrap_or_default())
}

fn api_version(object: &ObjectReference) -> String {
    if let Some(kind) = CustomKind::named(&object.kind) {
        kind.resource().api_version
    } else if object.kind.ends_with("WebhookConfiguration") {
        "admissionregistration.k8s.io/v1".to_owned()
    } else {
        "v1".to_owned()
    }
}
