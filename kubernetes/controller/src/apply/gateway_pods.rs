//! The class `weft`, and the Deployment and the Service of each Gateway. Kubernetes deletes these together with their Gateway.

use std::collections::BTreeMap;

use http::Method;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::controller::ClusterController;
use crate::plan::ClusterPlan;
use crate::plan::gateway_api::{CONTROLLER_NAME, GATEWAY_GROUP, GATEWAY_LABEL};

const APPLY: &str = "fieldManager=weft-controller&force=true";

/// What fails is tried again with the next plan.
pub(crate) async fn follow(
    controller: &ClusterController,
    mut plans: watch::Receiver<ClusterPlan>,
) {
    let mut applied = BTreeMap::new();
    while controller.options.gateway_image.is_some() && plans.changed().await.is_ok() {
        let (wanted, has_class) = {
            let plan = plans.borrow_and_update();
            (plan.gateway_pods.clone(), plan.has_gateway_class)
        };
        let existing = controller.services.list().unwrap_or_default();
        let existing: BTreeMap<_, _> = existing
            .iter()
            .map(|one| {
                (
                    (one.metadata.namespace.clone(), one.metadata.name.clone()),
                    one.metadata.labels.contains_key(GATEWAY_LABEL),
                )
            })
            .collect();
        let send = async |method: Method, path: String, body: &Value| {
            controller
                .kube
                .call(method, &path, body)
                .await
                .inspect_err(|error| {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "cannot write the objects of a Gateway"
                    )
                })
                .is_ok()
        };
        if !has_class {
            send(Method::POST, format!("/apis/{GATEWAY_GROUP}/v1/gatewayclasses"), &json!({"apiVersion": format!("{GATEWAY_GROUP}/v1"), "kind": "GatewayClass", "metadata": {"name": "weft"}, "spec": {"controllerName": CONTROLLER_NAME}})).await;
        }
        applied.retain(|name, was| wanted.get(name) == Some(was) && existing.contains_key(name));
        for (name, _) in existing
            .iter()
            .filter(|(name, is_ours)| **is_ours && !wanted.contains_key(name))
        {
            for path in paths(name) {
                send(Method::DELETE, path, &Value::Null).await;
            }
        }
        for (name, objects) in wanted
            .into_iter()
            .filter(|(name, _)| existing.get(name) != Some(&false))
        {
            let [deployment, service] = paths(&name).map(|path| format!("{path}?{APPLY}"));
            if !applied.contains_key(&name)
                && send(Method::PATCH, deployment, &objects[0]).await
                && send(Method::PATCH, service, &objects[1]).await
            {
                applied.insert(name, objects);
            }
        }
    }
}

fn paths((namespace, name): &(String, String)) -> [String; 2] {
    [
        format!("/apis/apps/v1/namespaces/{namespace}/deployments/{name}"),
        format!("/api/v1/namespaces/{namespace}/services/{name}"),
    ]
}
