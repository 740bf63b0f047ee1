//! Leader election among controller replicas, based on a Kubernetes Lease.
//!
//! Clocks of different machines are never compared. A lease expires when a replica has observed no change to it for the
//! lease duration.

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
/// Time after the start of the last successful renewal at which the leader steps down. It is well below `DURATION`,
/// after which another replica may take over.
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
    /// The lease changed between the read and the write.
    Conflict,
}

impl ControllerLease<'_> {
    /// Waits until this controller acquires the lease. Returns the monotonic time at which the successful attempt
    /// started.
    pub(crate) async fn acquire(&self) -> Duration {
        let mut seen = None;
        let mut seen_since = Duration::ZERO;
        loop {
            let is_expired = |lease: &Lease| {
                if seen.as_ref() != Some(lease) {
                    seen = Some(lease.clone());
                    seen_since = self.clock.monotonic();
                }
                holder_of(lease).is_empty() || self.clock.monotonic() >= seen_since + DURATION
            };
            let started = self.clock.monotonic();
            match self.write(self.holder, is_expired).await {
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

    /// Renews the lease until it is lost. `renewed` is the time returned by [`Self::acquire`].
    pub(crate) async fn renew_until_lost(&self, mut renewed: Duration) {
        loop {
            let left = (renewed + RENEWAL_TIMEOUT).saturating_sub(self.clock.monotonic());
            match timeout(left, self.renew(renewed + RENEWAL_INTERVAL)).await {
                Ok(Some(at)) => renewed = at,
                _ => return tracing::warn!("this controller has lost the lease"),
            }
        }
    }

    /// Releases the lease so that another replica can take over immediately. If the release fails, the other replicas
    /// wait for the lease to expire.
    pub(crate) async fn release(&self) {
        let _ = timeout(RETRY_PAUSE, self.write("", |_| false)).await;
    }

    /// Renews the lease at time `due`, and retries on errors. Returns `None` if another replica holds the lease.
    ///
    /// On success, returns the time at which the attempt started, because other replicas may see the write long before
    /// the response arrives.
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

    /// Sets the lease's holder if the lease does not exist, belongs to this controller, or has expired according to
    /// `is_expired`.
    async fn write(
        &self,
        holder: &str,
        is_expired: impl FnOnce(&Lease) -> bool,
    ) -> kube::Result<LeaseWrite> {
        let leases = self.kube.namespaced_api::<Lease>();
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
            Some(lease) if holder_of(&lease) == self.holder || is_expired(&lease) => {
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

/// Returns the holder of the lease, or an empty string if the lease was released.
fn holder_of(lease: &Lease) -> &str {
    lease
        .spec
        .as_ref()
        .and_then(|spec| spec.holder_identity.as_deref())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests;
