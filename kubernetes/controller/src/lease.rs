//! Elects the controller that writes, by a Lease.
//!
//! Never: compares clocks. A lease is over when it has not changed for its duration.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::api::PostParams;
use tokio::time::{sleep, timeout};
use weft_proto::clock::Clock;

use crate::kube_api::{KubeApi, metadata};

const NAME: &str = "weft-controller";
const DURATION: Duration = Duration::from_secs(15);
/// Time from the start of the last successful renewal until the holder stops: well before another one may begin.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(11);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct ControllerLease<'a> {
    pub(crate) kube: &'a KubeApi,
    pub(crate) holder: &'a str,
    pub(crate) clock: &'a dyn Clock,
}

enum LeaseWrite {
    Written,
    HeldByOther,
    /// The lease has changed between the read and the write.
    Conflict,
}

impl ControllerLease<'_> {
    /// Waits until this controller has the lease. Returns the monotonic time from which it counts.
    pub(crate) async fn acquire(&self) -> Duration {
        let mut seen = None;
        let mut seen_since = Duration::ZERO;
        loop {
            let is_over = |lease: &Lease| {
                if seen.as_ref() != Some(lease) {
                    seen = Some(lease.clone());
                    seen_since = self.clock.monotonic();
                }
                holder_of(lease).is_empty() || self.clock.monotonic() >= seen_since + DURATION
            };
            let started = self.clock.monotonic();
            match self.write(self.holder, is_over).await {
                Ok(LeaseWrite::Written) => {
                    tracing::info!("this controller leads");
                    return started;
                }
                Ok(LeaseWrite::HeldByOther | LeaseWrite::Conflict) => {}
                Err(error) => tracing::warn!(%error, "cannot acquire the lease"),
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Renews the lease, and returns when it is lost. `renewed`: the result of [`Self::acquire`].
    pub(crate) async fn hold(&self, mut renewed: Duration) {
        loop {
            let left = (renewed + RENEWAL_TIMEOUT).saturating_sub(self.clock.monotonic());
            match timeout(left, self.renew(renewed + RENEWAL_INTERVAL)).await {
                Ok(Some(at)) => renewed = at,
                _ => return tracing::warn!("this controller has lost the lease"),
            }
        }
    }

    /// Lets the other controller begin at once. If that fails, it waits for the lease's end.
    pub(crate) async fn release(&self) {
        let _ = timeout(RETRY_PAUSE, self.write("", |_| false)).await;
    }

    /// Returns when the successful attempt began, because others may see the write long before its response arrives. `None`: another
    /// controller has the lease.
    async fn renew(&self, due: Duration) -> Option<Duration> {
        sleep(due.saturating_sub(self.clock.monotonic())).await;
        loop {
            let started = self.clock.monotonic();
            match self.write(self.holder, |_| false).await {
                Ok(LeaseWrite::Written) => return Some(started),
                Ok(LeaseWrite::HeldByOther) => return None,
                Ok(LeaseWrite::Conflict) => {}
                Err(error) => tracing::warn!(%error, "cannot renew the lease"),
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Sets the lease's holder, if the lease is missing, this controller's, or `is_over`.
    async fn write(
        &self,
        holder: &str,
        is_over: impl FnOnce(&Lease) -> bool,
    ) -> kube::Result<LeaseWrite> {
        let leases = self.kube.own_api::<Lease>();
        let now = Timestamp::from_millisecond(self.clock.wall().get().cast_signed());
        let spec = Some(LeaseSpec {
            holder_identity: Some(holder.to_owned()),
            lease_duration_seconds: DURATION.as_secs().try_into().ok(),
            renew_time: now.ok().map(MicroTime),
            ..LeaseSpec::default()
        });
        let params = PostParams::default();
        let written = match leases.get_opt(NAME).await? {
            None => {
                let metadata = metadata(NAME);
                leases.create(&params, &Lease { metadata, spec }).await
            }
            Some(lease) if holder_of(&lease) == self.holder || is_over(&lease) => {
                leases
                    .replace(NAME, &params, &Lease { spec, ..lease })
                    .await
            }
            Some(_) => return Ok(LeaseWrite::HeldByOther),
        };
        match written {
            Err(kube::Error::Api(status)) if status.is_conflict() || status.is_already_exists() => {
                Ok(LeaseWrite::Conflict)
            }
            written => written.map(|_| LeaseWrite::Written),
        }
    }
}

/// Empty: the lease was released.
fn holder_of(lease: &Lease) -> &str {
    lease
        .spec
        .as_ref()
        .and_then(|spec| spec.holder_identity.as_deref())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests;
