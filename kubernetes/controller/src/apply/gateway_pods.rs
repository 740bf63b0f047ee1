//! Creates the `weft` GatewayClass, and a Deployment and a Service for each Gateway. Kubernetes garbage-collects the
//! Deployment and the Service when their Gateway is deleted.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Service;
use kube::api::{Api, DynamicObject, Patch, PatchParams, PostParams};
use serde_json::json;
use tokio::sync::watch;

use crate::context::ControllerContext;
use crate::kube_api::{KubeApi, delete_if_present, unless_exists, unless_missing};
use crate::objects::custom::GATEWAY_CLASS;
use crate::plan::ClusterPlan;
use crate::plan::gateway_api::{CONTROLLER_NAME, GATEWAY_LABEL, GatewayWorkload};

/// Applies the Gateway workloads of each new plan. Failed writes are retried with the next plan.
pub(crate) async fn run(context: &ControllerContext, mut plans: watch::Receiver<ClusterPlan>) {
    let kube = &context.kube;
    let mut applied = BTreeMap::new();
    while context.options.gateway_image.is_some() && plans.changed().await.is_ok() {
        let wanted = plans.borrow_and_update().gateway_pods.clone();
        let has_class = plans.borrow().has_gateway_class;
        let existing = context.services.list().unwrap_or_default();
        let existing: BTreeMap<_, _> = existing
            .iter()
            .map(|one| {
                (
                    (one.metadata.namespace.clone(), one.metadata.name.clone()),
                    one.metadata.labels.contains_key(GATEWAY_LABEL),
                )
            })
            .collect();
        if !has_class && let Err(error) = create_class(kube).await {
            tracing::warn!(%error, "cannot create the GatewayClass");
        }
        applied.retain(|key, was| wanted.get(key) == Some(was) && existing.contains_key(key));
        for (key, is_ours) in &existing {
            if *is_ours && !wanted.contains_key(key) {
                write(kube, &key.0, &key.1, None).await;
            }
        }
        for (key, workload) in wanted {
            if existing.get(&key) != Some(&false)
                && !applied.contains_key(&key)
                && write(kube, &key.0, &key.1, Some(&workload)).await
            {
                applied.insert(key, workload);
            }
        }
    }
}

async fn create_class(kube: &KubeApi) -> kube::Result<()> {
    let resource = GATEWAY_CLASS.resource();
    let class = DynamicObject::new("weft", &resource)
        .data(json!({"spec": {"controllerName": CONTROLLER_NAME}}));
    let classes = Api::all_with(kube.client.clone(), &resource);
    let created = classes.create(&PostParams::default(), &class).await;
    // Ignore "not found" errors, because the Gateway API may not be installed.
    unless_missing(unless_exists(created)).map(drop)
}

/// Applies the Deployment and Service of a Gateway, or deletes them if `wanted` is `None`. Returns whether the writes
/// succeeded.
async fn write(
    kube: &KubeApi,
    namespace: &str,
    name: &str,
    wanted: Option<&GatewayWorkload>,
) -> bool {
    let deployments = Api::<Deployment>::namespaced(kube.client.clone(), namespace);
    let services = Api::<Service>::namespaced(kube.client.clone(), namespace);
    let writing = async {
        let Some(wanted) = wanted else {
            delete_if_present(&deployments, name).await?;
            return delete_if_present(&services, name).await;
        };
        let params = PatchParams::apply("weft-controller").force();
        deployments
            .patch(name, &params, &Patch::Apply(&wanted.deployment))
            .await?;
        services
            .patch(name, &params, &Patch::Apply(&wanted.service))
            .await?;
        Ok(())
    };
    let result = writing.await;
    if let Err(error) = &result {
        tracing::warn!(namespace, name, %error, "cannot write the objects of a Gateway");
    }
    result.is_ok()
}
