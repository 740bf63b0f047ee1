//! Tells the users of Kubernetes what has become of their objects: Events, and the status of resources.

use std::collections::BTreeSet;
use std::time::Duration;

use http::Method;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use tokio::sync::watch;
use weft_proto::clock::Clock;

use crate::kube_api::{KubeApi, plural};
use crate::plan::{ClusterPlan, ObjectWarning};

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
                (plan.warnings.clone(), plan.statuses.clone())
            };
            let now = Timestamp::from_second((self.clock.wall().get() / 1_000).cast_signed())
                .unwrap_or_default()
                .to_string();
            self.reported.retain(|warning| warnings.contains(warning));
            for warning in &warnings - &self.reported {
                match crate::events::emit(self.kube, &warning, self.clock.wall()).await {
                    Ok(()) => _ = self.reported.insert(warning),
                    Err(error) => tracing::warn!(%error, "cannot create an Event"),
                }
            }
            for (resource, status) in resources.values() {
                if let Some(status) = changed_status(&resource.status, status.clone(), &now) {
                    let scope = Some(&resource.metadata.namespace)
                        .filter(|namespace| !namespace.is_empty())
                        .map(|namespace| format!("namespaces/{namespace}/"))
                        .unwrap_or_default();
                    let path = format!(
                        "/apis/{}/{scope}{}/{}/status",
                        resource.api_version,
                        plural(&resource.kind),
                        resource.metadata.name
                    );
                    self.send(Method::PATCH, &path, &json!({"status": status}))
                        .await;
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

/// `wanted` with the times of its conditions; `None`: it is stored already.
fn changed_status(stored: &Value, mut wanted: Value, now: &str) -> Option<Value> {
    add_times(stored, &mut wanted, now);
    let is_stored = |(key, value): (&String, &Value)| {
        stored[key] == *value || (stored[key].is_null() && *value == json!([]))
    };
    (!wanted.as_object()?.iter().all(is_stored)).then_some(wanted)
}

fn add_times(stored: &Value, wanted: &mut Value, now: &str) {
    match wanted {
        Value::Object(condition) if condition.contains_key("reason") => {
            let is_same = condition.get("type") == stored.get("type")
                && condition.get("status") == stored.get("status");
            condition.entry("lastTransitionTime").or_insert_with(|| {
                stored["lastTransitionTime"]
                    .as_str()
                    .filter(|_| is_same)
                    .unwrap_or(now)
                    .into()
            });
        }
        Value::Object(fields) => fields
            .iter_mut()
            .for_each(|(key, value)| add_times(&stored[key], value, now)),
        Value::Array(items) => items
            .iter_mut()
            .enumerate()
            .for_each(|(at, item)| add_times(&stored[at], item, now)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_is_written_once_and_keeps_the_time_of_its_last_change() {
        let status = |status: &str, message: &str| json!({"addresses": [], "listeners": [{"conditions": [{"type": "Accepted", "status": status, "reason": "R", "message": message}]}]});
        let time = |status: Option<Value>| {
            status
                .map(|status| status["listeners"][0]["conditions"][0]["lastTransitionTime"].clone())
        };
        let stored = changed_status(&Value::Null, status("True", ""), "first").unwrap();
        assert_eq!(changed_status(&stored, status("True", ""), "later"), None);
        assert_eq!(
            time(changed_status(&stored, status("True", "other"), "later")).unwrap(),
            "first"
        );
        assert_eq!(
            time(changed_status(&stored, status("False", ""), "later")).unwrap(),
            "later"
        );
    }
}
