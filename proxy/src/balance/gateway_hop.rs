//! Endpoints behind mesh gateways. Such instances share the gateway's address, and each instance may be reachable
//! through several gateways.
//!
//! Defines the keys that identify these endpoints, and the backoff applied when a gateway is unreachable or an instance
//! does not respond through it. Gateway failures and instance failures are tracked separately.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft_base::saturating_millis;

use super::{Endpoint, EndpointState};

/// Base backoff during which a gateway is skipped after a failure. The backoff grows linearly with repeated failures.
const GATEWAY_PAUSE: Duration = Duration::from_secs(5);
/// Maximum backoff, as a multiple of `GATEWAY_PAUSE`.
const GATEWAY_PAUSES_MAX: u32 = 6;

/// Uniquely identifies an endpoint within a target.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EndpointKey {
    pub address: SocketAddr,
    /// Instance label. Set only if `address` belongs to a mesh gateway.
    pub instance: Option<Arc<str>>,
}

impl From<SocketAddr> for EndpointKey {
    fn from(address: SocketAddr) -> Self {
        Self {
            address,
            instance: None,
        }
    }
}

/// The mesh gateway through which an instance is reached.
#[derive(Clone, Debug)]
pub struct GatewayHop {
    /// Label that identifies the instance to the gateway.
    pub instance: Arc<str>,
    /// State of the gateway itself, which all endpoints behind it share.
    pub gateway: Arc<EndpointState>,
    /// State of the path through this gateway to this instance. One path can fail while the instance is still reachable
    /// through other gateways, e.g. if this gateway hangs or has no route to the instance.
    pub path: Arc<EndpointState>,
}

impl GatewayHop {
    /// Records the start of a connection attempt. After a failure, the attempt acts as a probe: other requests use
    /// other gateways until the probe succeeds.
    pub fn begin_connection(&self, now: Duration) {
        for state in [&self.gateway, &self.path] {
            if state.ejections.load(Relaxed) > 0 {
                pause(state, now);
            }
        }
    }

    /// Records that the gateway was unreachable, so that other gateways are used during the backoff.
    pub fn record_unreachable(&self, now: Duration) {
        pause(&self.gateway, now);
    }

    /// Records that the gateway accepted a connection but the instance behind it did not respond.
    pub fn record_unanswered(&self, now: Duration) {
        self.gateway.readmit();
        pause(&self.path, now);
    }

    /// Records that the instance responded through the gateway.
    pub fn record_reached(&self) {
        self.gateway.readmit();
        self.path.readmit();
    }
}

fn pause(state: &EndpointState, now: Duration) {
    if state.is_ejected(now) {
        return;
    }
    let times = state.ejections.fetch_add(1, Relaxed) + 1;
    let until = now + GATEWAY_PAUSE * times.min(GATEWAY_PAUSES_MAX);
    state
        .out_until_millis
        .store(saturating_millis(until), Relaxed);
}

impl Endpoint {
    /// Returns the key that identifies this endpoint within its target.
    #[must_use]
    pub fn key(&self) -> EndpointKey {
        EndpointKey {
            address: self.address,
            instance: self.behind.as_ref().map(|hop| hop.instance.clone()),
        }
    }

    /// Returns `true` if the endpoint is ejected, or if its gateway or gateway path is in backoff after a failure.
    pub(super) fn is_out(&self, now: Duration) -> bool {
        let hop = self.behind.as_ref();
        let is_hop_out = |hop: &GatewayHop| hop.gateway.is_ejected(now) || hop.path.is_ejected(now);
        self.state.is_ejected(now) || hop.is_some_and(is_hop_out)
    }

    pub(super) fn is_in(&self, tried: &[EndpointKey]) -> bool {
        let instance = self.behind.as_ref().map(|hop| &hop.instance);
        let mut tried = tried.iter();
        tried.any(|key| key.address == self.address && key.instance.as_ref() == instance)
    }

    /// Like [`Endpoint::is_in`], but matches the instance regardless of the gateway.
    pub(super) fn is_instance_in(&self, tried: &[EndpointKey]) -> bool {
        match &self.behind {
            None => self.is_in(tried),
            Some(hop) => {
                let mut tried = tried.iter();
                tried.any(|key| key.instance.as_ref() == Some(&hop.instance))
            }
        }
    }
}
