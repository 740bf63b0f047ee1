//! Load and failures of endpoints, which outlive a configuration.
//!
//! Owns: which endpoints share them: an instance has the same state behind whichever mesh gateway. An ejection
//! does not outlive the absence of its endpoint.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use weft_catalog::mesh::server_name::MeshServerName;

use crate::balance::{Endpoint, EndpointBalancer, EndpointState, GatewayHop};
use crate::config::RunningConfig;
use crate::plan::{EndpointPlan, TargetPlan};

/// Where an endpoint is.
#[derive(PartialEq, Eq, Hash)]
enum EndpointPlace {
    Address(SocketAddr),
    /// An instance behind a mesh gateway.
    Instance {
        /// Two clusters may have instances with the same label.
        cluster: String,
        label: Arc<str>,
        /// For the state of the way to the instance through this gateway; `None`: for that of the instance itself.
        gateway: Option<SocketAddr>,
    },
}

/// By service, named port and place: one port of an instance may fail while another works.
type StateKey = (Arc<str>, Option<String>, EndpointPlace);

/// The state of all endpoints in the configuration.
#[derive(Default)]
pub(super) struct EndpointStates {
    endpoints: HashMap<StateKey, Arc<EndpointState>>,
    gateways: HashMap<SocketAddr, Arc<EndpointState>>,
}

impl EndpointStates {
    /// The state of an instance that has the address itself.
    pub(super) fn at(
        &mut self,
        service: &Arc<str>,
        port: Option<&String>,
        address: SocketAddr,
    ) -> Arc<EndpointState> {
        self.state(service, port, EndpointPlace::Address(address))
    }

    /// The endpoints of `target`. `before`: those that the same target had, which saves looking up their states.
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
                let place = |gateway| EndpointPlace::Instance {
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
        place: EndpointPlace,
    ) -> Arc<EndpointState> {
        let key = (service.clone(), port.cloned(), place);
        self.endpoints.entry(key).or_default().clone()
    }

    /// Ends the ejections of endpoints that `running` lacks. If one of them returns, its health checks pass again. Its
    /// state may still be here then, because open connections keep earlier configurations alive.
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

    /// Drops what no configuration refers to.
    pub(super) fn release_unused(&mut self) {
        let is_used = |state: &Arc<EndpointState>| Arc::strong_count(state) > 1;
        self.endpoints.retain(|_, state| is_used(state));
        self.gateways.retain(|_, state| is_used(state));
    }
}
