//! The last step of `helm uninstall`.

use std::time::Duration;

use anyhow::Context as _;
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
            let status = kube
                .get(&kube.own("apis/apps/v1", "daemonsets/weft-uninstall"))
                .await?
                .unwrap_or_default()["status"]
                .take();
            if status["observedGeneration"].is_u64()
                && status["numberReady"] == status["desiredNumberScheduled"]
            {
                return anyhow::Ok(());
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    tokio::time::timeout(TIMEOUT, cleaning).await.context(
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
