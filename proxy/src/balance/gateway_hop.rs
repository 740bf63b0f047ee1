//! Instances behind mesh gateways: they share the gateway's address, and each may be reached through several gateways.
//!
//! Owns: what distinguishes such endpoints, and the pause after a gateway that could not be reached, or through which an
//! instance did not answer.
//! Never: counts a failure of a gateway as one of the instances behind it, or the other way round.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft_base::saturating_millis;

use super::{Endpoint, EndpointState};

/// Time for which a gateway is not used after a failure; longer each time that this is repeated.
const GATEWAY_PAUSE: Duration = Duration::from_secs(5);
/// Maximum number of these times that are added up.
const GATEWAY_PAUSES_MAX: u32 = 6;

/// Identifies an endpoint among those of a target.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EndpointKey {
    pub address: SocketAddr,
    /// Label of the instance, if the address is that of a mesh gateway.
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
    /// Label by which the gateway is asked for the instance.
    pub instance: Arc<str>,
    /// State of the gateway itself, which all endpoints behind it share.
    pub gateway: Arc<EndpointState>,
    /// State of the way through this gateway to this instance. It may fail while the instance answers through others: the
    /// gateway hangs, or does not know the instance.
    pub path: Arc<EndpointState>,
}

impl GatewayHop {
    /// Begins a connection. After a failure it is a test, and other requests use other gateways until it has succeeded.
    pub fn begin_connection(&self, now: Duration) {
        for state in [&self.gateway, &self.path] {
            if state.ejections.load(Relaxed) > 0 {
                pause(state, now);
            }
        }
    }

    /// Records that the gateway could not be reached, so that others are used for a while.
    pub fn record_unreachable(&self, now: Duration) {
        pause(&self.gateway, now);
    }

    /// Records that the gateway has accepted a connection, but the instance has not answered through it.
    pub fn record_unanswered(&self, now: Duration) {
        self.gateway.readmit();
        pause(&self.path, now);
    }

    /// Records that the instance has answered through the gateway.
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
    /// What distinguishes it from the other endpoints of its target.
    #[must_use]
    pub fn key(&self) -> EndpointKey {
        EndpointKey {
            address: self.address,
            instance: self.behind.as_ref().map(|hop| hop.instance.clone()),
        }
    }

    /// Whether the endpoint is ejected, or was not reached through its gateway lately.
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

    /// Like [`Endpoint::is_in`], through whichever gateway.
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
