//! Records which containers send datagrams to a container.
//!
//! The packet filter enforces the intentions for UDP, so this module only observes. A datagram that passes is no proof
//! that a call has succeeded, and is therefore recorded as a caller without being counted as a connection.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use weft_base::Backoff;
use weft_capture::{DatagramSample, NetworkNamespace};

use super::inbound::pair;
use super::listen::pause;
use super::recorder::ConnectionAddresses;
use super::{AuthenticatedCaller, ProxyShard, RefusalCause};

/// Backoff for opening the socket. Opening fails briefly during a takeover, and keeps failing until an outdated capture
/// helper is upgraded.
const OPEN_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(30));

/// Returns a future that records the senders of datagrams to the container of proxy `id`. Opening the socket is
/// attempted before this function returns, so that the container's first datagram is not missed.
pub(super) fn observe(
    shard: Rc<ProxyShard>,
    id: Arc<str>,
    namespace: Arc<NetworkNamespace>,
) -> impl Future<Output = ()> {
    let mut opened = namespace.sample_datagrams();
    async move {
        let mut failures = 0_u32;
        let samples = loop {
            if let Ok(samples) = opened {
                break samples;
            }
            failures = failures.saturating_add(1);
            tokio::time::sleep(OPEN_BACKOFF.pause_after(failures)).await;
            opened = namespace.sample_datagrams();
        };
        loop {
            match samples.next().await {
                Ok(sample) => shard.record_datagram(&id, sample),
                Err(error) => pause(&error).await,
            }
        }
    }
}

impl ProxyShard {
    /// Records a datagram to the container of proxy `id`, unless its sender is outside the mesh and has no identity.
    fn record_datagram(&self, id: &str, sample: DatagramSample) {
        let config = self.context.config().clone();
        let (Some(receiver), Some(sender)) = (config.service(id), config.container_at(sample.from))
        else {
            return;
        };
        let Some(inbound) = receiver
            .inbound
            .as_ref()
            .filter(|_| sender.id != receiver.id)
        else {
            return;
        };
        let caller = AuthenticatedCaller::here(sender.identity.spiffe.clone());
        let pair = pair(receiver, &caller);
        let decision = inbound.intentions.decide(caller.service());
        // A broadcast reaches every container in the network, so dropping one is not reported as a denied call.
        let is_unicast = receiver
            .container()
            .is_some_and(|container| container.plan.addresses.contains(&sample.to.ip()));
        if inbound.intentions.is_audited(&decision) {
            self.recorder.audit_connection(&pair, &decision);
        } else if decision.allowed {
            self.recorder.metrics().note_caller(&pair);
        } else if is_unicast {
            let mut cause = RefusalCause::denied(decision);
            cause.detail = format!(
                "datagrams to UDP port {}: {}",
                sample.to.port(),
                cause.detail
            );
            let ends = ConnectionAddresses::captured(None, &sample.to);
            self.recorder.refused(receiver, &pair, &cause, ends);
        }
    }
}
