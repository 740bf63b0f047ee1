//! The last step of `helm uninstall`.

use std::time::Duration;

use anyhow::Context as _;
use k8s_openapi::api::apps::v1::DaemonSet;
use weft_proto::clock::{Clock as _, SystemClock};

use crate::apply::deregister_all;
use crate::keys;
use crate::kube_api::KubeApi;
use crate::options::ControllerOptions;
use crate::weft_api::WeftApi;

const TIMEOUT: Duration = Duration::from_mins(4);
const PAUSE: Duration = Duration::from_millis(500);

pub(crate) async fn run(options: &ControllerOptions) -> anyhow::Result<()> {
    let kube = KubeApi::connect(&options.namespace).await?;
    let cleaning = async {
        loop {
            let cleaners = kube
                .namespaced_api::<DaemonSet>()
                .get_opt("weft-uninstall")
                .await?;
            if cleaners.and_then(|set| set.status).is_some_and(|status| {
                status.observed_generation.is_some()
                    && status.number_ready == status.desired_number_scheduled
            }) {
                return anyhow::Ok(());
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    let cleaned = tokio::time::timeout(TIMEOUT, cleaning).await;
    // Remove the node and namespace labels now that the controller has stopped and cannot restore them. Leftover labels
    // block no pods, so a failure is only logged.
    if let Err(error) = crate::nodes::remove_marks(&kube).await {
        tracing::warn!(%error, "cannot remove weft's labels from nodes and namespaces");
    }
    cleaned.context(
        "some nodes are not cleaned yet; the DaemonSet weft-uninstall stays until you delete it",
    )??;
    if options.external_secret.is_some() {
        let weft = WeftApi::new(
            options,
            &keys::for_servers(&kube, options, SystemClock::new().wall()).await?,
        )?;
        deregister_all(&weft, &options.cluster).await?;
    }
    Ok(())
}
