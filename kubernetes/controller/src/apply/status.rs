//! Tells the users of Kubernetes what has become of their objects: Events, and the condition `Synced` of resources.

use std::collections::BTreeSet;
use std::time::Duration;

use http::Method;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use tokio::sync::watch;
use weft_proto::clock::Clock;

use crate::kube_api::{KubeApi, plural};
use crate::objects::CustomObject;
use crate::plan::{ClusterPlan, ObjectWarning, content_hash};

/// The watch needs a moment to show a status that was written.
const PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct StatusReporter<'a> {
    kube: &'a KubeApi,
    clock: &'a dyn Clock,
    reported: BTreeSet<ObjectWarning>,
}

impl<'a> StatusReporter<'a> {
    pub(crate) const fn new(kube: &'a KubeApi, clock: &'a dyn Clock) -> Self {
        Self {
            kube,
            clock,
            reported: BTreeSet::new(),
        }
    }

    /// What fails is tried again with the next plan.
    pub(crate) async fn follow(mut self, mut plans: watch::Receiver<ClusterPlan>) {
        while plans.changed().await.is_ok() {
            let (warnings, resources) = {
                let plan = plans.borrow_and_update();
                (plan.warnings.clone(), plan.resources.clone())
            };
            let now = Timestamp::from_second((self.clock.wall().get() / 1_000).cast_signed())
                .unwrap_or_default()
                .to_string();
            self.reported.retain(|warning| warnings.contains(warning));
            for warning in &warnings - &self.reported {
                if self
                    .send(
                        Method::POST,
                        &format!("/api/v1/namespaces/{}/events", warning.object.namespace),
                        &event(&warning, &now),
                    )
                    .await
                {
                    tracing::warn!(
                        object = format!(
                            "{} {}/{}",
                            warning.object.kind, warning.object.namespace, warning.object.name
                        ),
                        reason = warning.reason,
                        "{}",
                        warning.message
                    );
                    self.reported.insert(warning);
                }
            }
            for (resource, problem) in resources.values() {
                if let Some(status) = changed_status(resource, problem.as_deref(), &now) {
                    let path = format!(
                        "/apis/{}/namespaces/{}/{}/{}/status",
                        resource.api_version,
                        resource.metadata.namespace,
                        plural(&resource.kind),
                        resource.metadata.name
                    );
                    self.send(Method::PATCH, &path, &status).await;
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn send(&self, method: Method, path: &str, body: &Value) -> bool {
        self.kube
            .call(method, path, body)
            .await
            .inspect_err(|error| {
                tracing::warn!(error = format!("{error:#}"), "cannot report to Kubernetes")
            })
            .is_ok()
    }
}

/// Its name is the same for the next controller, which therefore does not repeat it.
fn event(warning: &ObjectWarning, now: &str) -> Value {
    let mut object = json!(warning.object);
    object["apiVersion"] = "v1".into();
    json!({
        "metadata": {"name": format!("weft.{}", content_hash(&format!("{warning:?}")))}, "involvedObject": object, "type": "Warning", "reason": warning.reason,
        "message": warning.message, "source": {"component": "weft-controller"}, "firstTimestamp": now, "lastTimestamp": now, "count": 1,
    })
}

fn changed_status(resource: &CustomObject, problem: Option<&str>, now: &str) -> Option<Value> {
    let (status, reason) = if problem.is_some() {
        ("False", "Refused")
    } else {
        ("True", "Synced")
    };
    let mut condition = json!({"type": "Synced", "status": status, "reason": reason, "message": problem.unwrap_or_default(), "observedGeneration": resource.metadata.generation});
    let stored = &resource.status["conditions"][0];
    if condition
        .as_object()?
        .iter()
        .all(|(key, value)| stored[key] == *value)
    {
        return None;
    }
    condition["lastTransitionTime"] = now.into();
    Some(json!({"status": {"conditions": [condition]}}))
}
