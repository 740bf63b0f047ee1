//! Elects the controller that writes, by a Lease.
//!
//! Never: compares clocks. A lease is over when it has not changed for its duration.

use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use weft_proto::clock::Clock;

use crate::kube_api::KubeApi;

const NAME: &str = "weft-controller";
const DURATION: Duration = Duration::from_secs(15);
/// The holder stops well before another one may begin.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(8);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct ControllerLease<'a> {
    pub(crate) kube: &'a KubeApi,
    pub(crate) holder: &'a str,
    pub(crate) clock: &'a dyn Clock,
}

impl ControllerLease<'_> {
    pub(crate) async fn acquire(&self) {
        let mut seen = (Value::Null, self.clock.monotonic());
        loop {
            let is_over = |lease: &Value| {
                if seen.0 != *lease {
                    seen = (lease.clone(), self.clock.monotonic());
                }
                lease["spec"]["holderIdentity"]
                    .as_str()
                    .is_none_or(str::is_empty)
                    || self.clock.monotonic() >= seen.1 + DURATION
            };
            match self.write(self.holder, is_over).await {
                Ok(true) => return tracing::info!("this controller leads"),
                Ok(false) => {}
                Err(error) => tracing::warn!(error = format!("{error:#}"), "cannot read the lease"),
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns when it is lost.
    pub(crate) async fn hold(&self) {
        let renewing = || async {
            while !matches!(self.write(self.holder, |_| false).await, Ok(true)) {
                sleep(RETRY_PAUSE).await;
            }
        };
        while timeout(RENEWAL_TIMEOUT, renewing()).await.is_ok() {
            sleep(RENEWAL_INTERVAL).await;
        }
        tracing::warn!("this controller has lost the lease");
    }

    /// Lets the other controller begin at once. If that fails, it waits for the lease's end.
    pub(crate) async fn release(&self) {
        let _ = timeout(RETRY_PAUSE, self.write("", |_| false)).await;
    }

    /// Whether it has named `holder`, which it does if the lease is this controller's or `is_over`.
    async fn write(
        &self,
        holder: &str,
        is_over: impl FnOnce(&Value) -> bool,
    ) -> anyhow::Result<bool> {
        let leases = self.kube.own("apis/coordination.k8s.io/v1", "leases");
        let path = format!("{leases}/{NAME}");
        let renewed = format!(
            "{:.6}",
            k8s_openapi::jiff::Timestamp::from_millisecond(self.clock.wall().get().try_into()?)?
        );
        let spec = json!({"holderIdentity": holder, "leaseDurationSeconds": DURATION.as_secs(), "renewTime": renewed});
        let written = match self.kube.get(&path).await? {
            None => {
                self.kube
                    .call(
                        Method::POST,
                        &leases,
                        &json!({"metadata": {"name": NAME}, "spec": spec}),
                    )
                    .await?
            }
            Some(lease) if lease["spec"]["holderIdentity"] == self.holder || is_over(&lease) => {
                self.kube
                    .call(
                        Method::PUT,
                        &path,
                        &json!({"metadata": lease["metadata"], "spec": spec}),
                    )
                    .await?
            }
            Some(_) => None,
        };
        Ok(written.is_some())
    }
}
