//! Endpoint load and failure state that is preserved across configuration changes.
//!
//! An instance has a single state, regardless of which mesh gateway it is reached through. An ejection is cleared when
//! its endpoint is removed from the configuration.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use weft_catalog::mesh::server_name::MeshServerName;

use crate::balance::{Endpoint, EndpointBalancer, EndpointState, GatewayHop};
use crate::config::RunningConfig;
use crate::plan::{EndpointPlan, TargetPlan};

/// Location of an endpoint.
#[derive(PartialEq, Eq, Hash)]
enum EndpointLocation {
    Address(SocketAddr),
    /// An instance behind a mesh gateway.
    Instance {
        /// Cluster of the instance. Needed because labels are only unique within a cluster.
        cluster: String,
        label: Arc<str>,
        /// If set, the key identifies the path to the instance through this gateway. If `None`, the key identifies the
        /// instance itself.
        gateway: Option<SocketAddr>,
    },
}

/// Key for endpoint state: service, named port and location. The port is included because one port of an instance may
/// fail while another port works.
type StateKey = (Arc<str>, Option<String>, EndpointLocation);

/// The state of all endpoints in the configuration.
#[derive(Default)]
pub(super) struct EndpointStates {
    endpoints: HashMap<StateKey, Arc<EndpointState>>,
    gateways: HashMap<SocketAddr, Arc<EndpointState>>,
}

impl EndpointStates {
    /// Returns the state of an instance that is reached directly at `address`.
    pub(super) fn at(
        &mut self,
        service: &Arc<str>,
        port: Option<&String>,
        address: SocketAddr,
    ) -> Arc<EndpointState> {
        self.state(service, port, EndpointLocation::Address(address))
    }

    /// Builds the endpoints of `target`. `before` contains the target's previous endpoints, so that their state can be
    /// reused without a map lookup.
    pub(super) fn endpoints(&mut self, target: &TargetPlan, before: &[Endpoint]) -> Vec<Endpoint> {
        let mut before = before.iter().peekable();
        let endpoints = target.endpoints.iter().map(|plan| {
            let key = (plan.instance.as_deref(), &plan.address);
            while before.next_if(|known| known.sort_key() < key).is_some() {}
            self.endpoint(
                target,
                plan,
                before.next_if(|known| known.sort_key() == key),
            )
        });
        endpoints.collect()
    }

    fn endpoint(
        &mut self,
        target: &TargetPlan,
        plan: &EndpointPlan,
        known: Option<&Endpoint>,
    ) -> Endpoint {
        let service = &target.service;
        let port = target.port.as_ref();
        let (state, behind) = match (known, &plan.instance) {
            (Some(known), _) => (known.state.clone(), known.behind.clone()),
            (None, None) => (self.at(service, port, plan.address), None),
            (None, Some(instance)) => {
                let cluster = MeshServerName::parse(&target.server_name);
                let cluster = cluster.map_or_else(String::new, |name| {
                    format!("{} {}", name.place, name.domain)
                });
                let place = |gateway| EndpointLocation::Instance {
                    cluster: cluster.clone(),
                    label: instance.clone(),
                    gateway,
                };
                let hop = GatewayHop {
                    instance: instance.clone(),
                    gateway: self.gateways.entry(plan.address).or_default().clone(),
                    path: self.state(service, port, place(Some(plan.address))),
                };
                (self.state(service, port, place(None)), Some(hop))
            }
        };
        Endpoint {
            address: plan.address,
            weight: plan.weight,
            local_proxy_id: plan.local_proxy_id.clone(),
            state,
            behind,
            is_plaintext: plan.is_plaintext,
        }
    }

    fn state(
        &mut self,
        service: &Arc<str>,
        port: Option<&String>,
        place: EndpointLocation,
    ) -> Arc<EndpointState> {
        let key = (service.clone(), port.cloned(), place);
        self.endpoints.entry(key).or_default().clone()
    }

    /// Clears the ejections of endpoints that are missing from `running`.
    ///
    /// An endpoint that reappears is passing its health checks again and should not remain ejected. Its old state may
    /// still exist at that point, because open connections keep earlier configurations alive.
    pub(super) fn readmit_absent(&self, running: &RunningConfig, now: Duration) {
        let ejected = self.endpoints.values().filter(|e| e.is_ejected(now));
        let mut absent: HashMap<_, _> = ejected.map(|e| (Arc::as_ptr(e), e)).collect();
        if absent.is_empty() {
            return;
        }
        let balancers = running.services.iter().flat_map(|s| s.balancers());
        for endpoint in balancers.flat_map(EndpointBalancer::endpoints) {
            absent.remove(&Arc::as_ptr(&endpoint.state));
            if let Some(hop) = &endpoint.behind {
                absent.remove(&Arc::as_ptr(&hop.path));
            }
        }
        for state in absent.into_values() {
            state.readmit();
        }
    }

    /// Removes states that are no longer referenced by any configuration.
    pub(super) fn release_unused(&mut self) {
        let is_used = |state: &Arc<EndpointState>| Arc::strong_count(state) > 1;
        self.endpoints.retain(|_, state| is_used(state));
        self.gateways.retain(|_, state| is_used(state));
    }
}
