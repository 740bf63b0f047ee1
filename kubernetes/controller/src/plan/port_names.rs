//! The names of a Service's further ports (ADR 66).
//!
//! Routes and protocols belong to names, so once a route names a Service, each of its further ports gets a name. The Service's
//! intentions apply to that name until it has its own. A port that cannot get a name stays a port of the Service, and never shares
//! the name of another Service: its intentions and routes would reach the port.

use std::collections::BTreeMap;

use weft_proto::service_name::ServiceName;

use super::pods::{account_name, annotated_names};
use super::ports::port_name;
use super::routing::records_version;
use super::{ClusterPlanner, ObjectReference};
use crate::objects::{ClusterObjects, OfferedPort, WatchedService};

/// Agents with this version of the records apply the intentions of a Service to the names of its ports.
const INHERITANCE_VERSION: u32 = 3;
/// The reason of the Event for a port that does not get its usual name.
const PORT_NAME_EVENT: &str = "PortName";

#[derive(Default)]
pub(super) struct FurtherPorts {
    /// By namespace and name: the Service that may give this name to a port. `None`: a Service or a pod has the name.
    holders: BTreeMap<(String, String), Option<String>>,
    /// An agent that gives the name of a port none of its Service's intentions.
    earlier_agent: Option<ObjectReference>,
    /// Why a port has no name, by `NAMESPACE/SERVICE` and port.
    refusals: BTreeMap<(String, u16), String>,
}

impl FurtherPorts {
    /// Why routes cannot lead to this port, although its Service is in the mesh.
    pub(super) fn refusal(&self, service: &WatchedService, port: u16) -> Option<&str> {
        let why = self.refusals.get(&(service.metadata.path(), port))?;
        Some(why)
    }

    /// Whether a Service, a pod or a port has this name. Only namespaces with routes are tracked.
    pub(super) fn is_reserved(&self, namespace: &str, name: &str) -> bool {
        self.holders
            .contains_key(&(namespace.to_owned(), name.to_owned()))
    }

    fn is_free(&self, namespace: &str, name: &str, service: &str) -> bool {
        (self.holders.get(&(namespace.to_owned(), name.to_owned())))
            .is_none_or(|holder| holder.as_deref() == Some(service))
    }
}

impl ClusterPlanner<'_> {
    /// Decides who has each name that ports could get. The oldest Service wins, whichever pods it has at the moment.
    pub(super) fn reserve_port_names(&mut self, objects: &ClusterObjects) {
        let mut routed = BTreeMap::<&str, Vec<&WatchedService>>::new();
        for service in &objects.services {
            if self.gateways.routed_ports(&service.metadata).is_some() {
                let namespace = service.metadata.namespace.as_str();
                routed.entry(namespace).or_default().push(service);
            }
        }
        let mut holders = BTreeMap::new();
        let mut take = |namespace: &str, name: &str| {
            let name = self.with_suffix(namespace, name);
            holders.insert((namespace.to_owned(), name), None);
        };
        for metadata in objects.services.iter().map(|service| &service.metadata) {
            if routed.contains_key(metadata.namespace.as_str()) {
                take(&metadata.namespace, &metadata.name);
            }
        }
        for pod in &objects.pods {
            let namespace = pod.metadata.namespace.as_str();
            let Some(services) = routed.get(namespace) else {
                continue;
            };
            let mut names = annotated_names(pod);
            // Other pods only call under the name of their account, and a Job that comes and goes must not rename a port.
            if names.is_empty() && services.iter().any(|service| service.selects(pod)) {
                names.push(account_name(pod));
            }
            for name in names {
                take(namespace, &name);
            }
        }
        for service in routed.into_values().flatten() {
            let namespace = &service.metadata.namespace;
            let own = self.with_suffix(namespace, &service.metadata.name);
            for port in service.tcp_ports().skip(1) {
                let name = format!("{own}-{}", port_name(port));
                let holder = holders.entry((namespace.clone(), name));
                holder.or_insert_with(|| Some(own.clone()));
            }
        }
        let earlier = self.node_pods(objects).find(|(pod, is_agent)| {
            *is_agent && records_version(pod).is_none_or(|own| own < INHERITANCE_VERSION)
        });
        self.further_ports.holders = holders;
        self.further_ports.earlier_agent =
            earlier.map(|(pod, _)| ObjectReference::new("Pod", &pod.metadata));
    }

    /// The key for a port of the Service with the key `own`.
    pub(super) fn port_service(
        &mut self,
        own: &str,
        service: &WatchedService,
        port: &OfferedPort,
    ) -> String {
        let mut ports = service.tcp_ports().enumerate();
        let Some((1.., first)) = ports.find(|(_, first)| first.target_port == port.target_port)
        else {
            return own.to_owned();
        };
        if self.gateways.routed_ports(&service.metadata).is_none() {
            return own.to_owned();
        }
        match self.claim_port_name(ServiceName::parse(own).name(), service, &port_name(first)) {
            Ok(key) => {
                self.plan.port_services.insert(key.clone(), own.to_owned());
                key
            }
            Err(why) => {
                let path = service.metadata.path();
                let why = format!(
                    "routes cannot point to port {} of the Service {path}, because it has no name of its own: {why}",
                    port.port
                );
                let origin = ObjectReference::new("Service", &service.metadata);
                self.plan.warn(&origin, (PORT_NAME_EVENT, why.clone()));
                self.further_ports.refusals.insert((path, port.port), why);
                own.to_owned()
            }
        }
    }

    /// `own`: the name of the Service, without its namespace.
    fn claim_port_name(
        &mut self,
        own: &str,
        service: &WatchedService,
        port: &str,
    ) -> Result<String, String> {
        let namespace = &service.metadata.namespace;
        let usual = format!("{own}-{port}");
        // Kubernetes allows no underscore in the names of Services, accounts and ports.
        let name = [usual.clone(), format!("{own}_{port}")]
            .into_iter()
            .find(|name| self.further_ports.is_free(namespace, name, own))
            .ok_or_else(|| format!("{usual} is taken; rename the port"))?;
        if let Some(agent) = self.further_ports.earlier_agent.clone() {
            // A port keeps a name that it has, so that the upgrade breaks no call. Without the routing records, it needs one
            // for its protocol.
            if self.routing.is_on && self.placed(namespace, &name).is_none() {
                return Err("it gets one when weft-agent is upgraded on all nodes".to_owned());
            }
            let why = "until this pod is upgraded, the additional ports of Services with routes have only their own intentions on its node";
            self.plan.warn(&agent, ("EarlierVersion", why.to_owned()));
        }
        let key = self.claim(namespace, &name).map_err(|(_, why)| why)?;
        if name != usual {
            let why = format!(
                "its port {port} has the name {name} in the mesh, because {usual} is taken"
            );
            let origin = ObjectReference::new("Service", &service.metadata);
            self.plan.warn(&origin, (PORT_NAME_EVENT, why));
        }
        Ok(key)
    }
}
