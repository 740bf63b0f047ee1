//! Plans the pods of gateways, and identifies the pods of the chart's mesh gateway and terminating gateways (ADR 81).
//!
//! A gateway's pod only provides a network namespace, in which the node's proxy listens.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::Value;
use weft_catalog::config_entry::Kind;
use weft_catalog::exported_routes::ROUTING_GATEWAY;
use weft_catalog::mesh::{is_wildcard, stands_for};
use weft_pod_records::{
    GATEWAY_PORT, GatewayKind, MeshPod, NAMESPACE_META, POD_META, POD_NODE_SUFFIX, PodService,
};
use weft_proto::service_name::{ServiceName, key_in};

use super::entry::entry_key;
use super::instance::PlannedAddress;
use super::references::{field, field_text};
use super::{ClusterPlanner, ObjectReference, PlannedInstance, PlannedService, WantedEntry};
use crate::objects::{ClusterObjects, TextMap, WatchedPod, WatchedService};

/// Label on the pods of the chart's gateways. The value is `mesh-gateway` or `terminating-gateway`.
pub(crate) const KIND_LABEL: &str = "weft/gateway-kind";
/// Label with the service name of a terminating gateway.
const NAME_LABEL: &str = "weft/gateway-name";
/// The chart's Service for the mesh gateway.
const MESH_GATEWAY_SERVICE: &str = "weft-mesh-gateway";
/// Annotations of that Service that override the address at which other clusters reach the gateway.
const WAN_HOST_ANNOTATION: &str = "weft/wan-host";
const WAN_PORT_ANNOTATION: &str = "weft/wan-port";

/// The services that each terminating gateway is linked to, keyed by the gateway's name.
pub(crate) type LinkedServices = BTreeMap<String, BTreeSet<String>>;

/// The gateways that the chart runs.
#[derive(Default)]
pub(super) struct ChartGateways<'a> {
    /// The names in `default` that no Service or service account can claim.
    names: BTreeSet<&'a str>,
    mesh_gateway_service: Option<&'a WatchedService>,
    /// The `wan` addresses of the mesh gateway's ready pods.
    wan_addresses: BTreeSet<String>,
    /// The name, the node and the reference of each terminating gateway pod.
    terminating: Vec<(String, String, ObjectReference)>,
}

impl<'a> ChartGateways<'a> {
    /// `namespace` is weft's own namespace.
    pub(super) fn read(objects: &'a ClusterObjects, namespace: &str) -> Self {
        let gateways = objects
            .pods
            .iter()
            .filter_map(|pod| chart_gateway(pod, namespace));
        let mut services = objects.services.iter().map(AsRef::as_ref);
        Self {
            // A pod with the identity of the mesh gateway could make calls on behalf of any service of a peer.
            names: gateways
                .map(|(_, name)| name)
                .chain([ROUTING_GATEWAY])
                .collect(),
            mesh_gateway_service: services.find(|one: &&WatchedService| {
                one.metadata.namespace == namespace && one.metadata.name == MESH_GATEWAY_SERVICE
            }),
            ..Self::default()
        }
    }

    pub(super) fn reserves(&self, name: &str) -> bool {
        self.names.contains(name)
    }
}

/// Returns the kind and the name of the chart's gateway that a pod belongs to. The labels count only in weft's
/// `namespace`, because the pod's node gets the certificates of the gateway's services.
fn chart_gateway<'p>(pod: &'p WatchedPod, namespace: &str) -> Option<(GatewayKind, &'p str)> {
    let labels = &pod.metadata.labels;
    if pod.metadata.namespace != namespace || pod.spec.host_network {
        return None;
    }
    match labels.get(KIND_LABEL)?.as_str() {
        "mesh-gateway" => Some((GatewayKind::Mesh, ROUTING_GATEWAY)),
        "terminating-gateway" => Some((GatewayKind::Terminating, labels.get(NAME_LABEL)?)),
        _ => None,
    }
}

impl ClusterPlanner<'_> {
    /// Plans the instance of a pod of the chart's gateways, and returns its mesh settings. Returns `None` for any other
    /// pod.
    pub(super) fn chart_gateway_pod(&mut self, pod: &WatchedPod) -> Option<MeshPod> {
        let (kind, name) = chart_gateway(pod, &self.options.namespace)?;
        let origin = ObjectReference::new("Pod", &pod.metadata);
        if self.owners.namespaces.contains_key(name) {
            let holder = self.describe_owner(name)?;
            let why =
                format!("the gateway does not start, because the name {name} belongs to {holder}");
            self.plan.warn(&origin, ("NameTaken", why));
            return None;
        }
        let node = &pod.spec.node_name;
        let mut service = PlannedService {
            port: GATEWAY_PORT,
            ..PlannedService::default()
        };
        if kind == GatewayKind::Terminating {
            self.chart_gateways
                .terminating
                .push((name.to_owned(), node.clone(), origin));
            return Some(self.add_gateway_pod(pod, kind, name.to_owned(), service, None));
        }
        self.plan.node_names.get_mut(node)?.insert(name.to_owned());
        if self.gateways.draining_pods.contains(&pod.metadata.uid) {
            self.routing.add_draining_gateway(pod);
        }
        let balancer = self.chart_gateways.mesh_gateway_service;
        let wan = balancer.and_then(|balancer| wan_address(balancer, pod));
        match &wan {
            Some(PlannedAddress { address, port }) if pod.is_serving() => {
                self.chart_gateways
                    .wan_addresses
                    .insert(format!("{address}:{port}"));
            }
            None if pod.is_serving() => {
                let why = format!(
                    "the gateway is not used, because the Service {MESH_GATEWAY_SERVICE} has no address yet: wait for its load balancer, or set meshGateway.wanAddress.host"
                );
                self.plan.warn(&origin, ("NoAddress", why));
            }
            _ => {}
        }
        // Without a `wan` address, peers would be given the pod's own address.
        let problem = wan.is_none().then_some("its Service has no address yet");
        service
            .tagged_addresses
            .extend(wan.map(|wan| ("wan".to_owned(), wan)));
        Some(self.add_gateway_pod(pod, kind, name.to_owned(), service, problem))
    }

    /// Adds the instance of a gateway's pod, and returns the pod's mesh settings. `service` has the instance's ports.
    /// If `problem` is set, the instance is critical even if the pod is ready.
    pub(super) fn add_gateway_pod(
        &mut self,
        pod: &WatchedPod,
        kind: GatewayKind,
        name: String,
        mut service: PlannedService,
        problem: Option<&'static str>,
    ) -> MeshPod {
        let id = format!("{}-{}", pod.metadata.name, ServiceName::parse(&name).name());
        // Register the pod even before it has an address, because the servers send a gateway's private keys only to
        // nodes that have an instance of the gateway.
        let address = pod.status.pod_ips.first().map(|address| &address.ip);
        service.kind = kind.service_kind();
        service.address = address.cloned().unwrap_or_default();
        service.meta = TextMap::from([
            (POD_META.to_owned(), pod.metadata.name.clone()),
            (NAMESPACE_META.to_owned(), pod.metadata.namespace.clone()),
        ]);
        service
            .meta
            .extend(self.owner_meta(&pod.metadata.namespace, &name));
        let key = service.set_name(&name, &id);
        let instance = PlannedInstance {
            origin: ObjectReference::new("Pod", &pod.metadata),
            node_address: pod.status.host_ip.clone(),
            service,
            critical_reason: (!pod.is_serving())
                .then_some("the pod is not ready")
                .or(problem),
        };
        let node = format!("{}{POD_NODE_SUFFIX}", pod.spec.node_name);
        self.plan.instances.insert((node, key), instance);
        let served = PodService {
            id,
            name,
            ..PodService::default()
        };
        // Without a service, the node's proxy closes the pod's listeners and drains their connections.
        let is_draining = self.gateways.draining_pods.contains(&pod.metadata.uid);
        MeshPod {
            is_gateway: true,
            gateway_kind: kind,
            services: Vec::from_iter((!is_draining).then_some(served)),
            ..MeshPod::default()
        }
    }

    /// Allows the nodes of terminating gateways to obtain the certificates of the linked services. This must run after
    /// the references in entries are resolved.
    ///
    /// `stored` are the links on the servers, which stay in force if the servers reject a changed resource.
    pub(super) fn grant_linked_services(&mut self, stored: &LinkedServices) {
        for (gateway, node, pod) in std::mem::take(&mut self.chart_gateways.terminating) {
            let wanted = self
                .plan
                .entries
                .get(&entry_key(Kind::TerminatingGateway, &gateway));
            let mut links = wanted.map(WantedEntry::linked_services).unwrap_or_default();
            links.extend(stored.get(&gateway).into_iter().flatten().cloned());
            if wanted.is_none() && links.is_empty() {
                let why = format!(
                    "the gateway serves no service: create a TerminatingGateway resource with the name {gateway}"
                );
                self.plan.warn(&pod, ("NoServices", why));
            }
            let (wildcards, mut names): (BTreeSet<_>, BTreeSet<_>) =
                links.into_iter().partition(|name| is_wildcard(name));
            // A wildcard grants only the services that resources declare. Granting a prefix would give the node the
            // identity of every service in the mesh.
            let declared = self.declared_services();
            names.extend(declared.filter(|name| wildcards.iter().any(|one| stands_for(one, name))));
            if let Some(allowed) = self.plan.node_names.get_mut(&node) {
                allowed.extend(names);
            }
        }
    }

    /// Returns the services of Registrations, and of ServiceDefaults with a `destination`.
    fn declared_services(&self) -> impl Iterator<Item = String> {
        let instances = self.plan.instances.values();
        let registered = instances.filter(|one| one.origin.kind == "Registration");
        let destinations = self.plan.entries.iter().filter(|((kind, _), wanted)| {
            kind == Kind::ServiceDefaults.as_str() && !field(&wanted.entry, "destination").is_null()
        });
        registered
            .map(|one| key_in(&one.service.namespace, &one.service.name))
            .chain(destinations.map(|((_, name), _)| name.clone()))
    }

    /// Sets the addresses that peering tokens must have, if the servers peer through the chart's mesh gateway.
    pub(super) fn add_peering_addresses(&mut self) {
        let mesh = self.plan.entries.get(&entry_key(Kind::Mesh, "mesh"));
        let peering = mesh.map_or(&Value::Null, |mesh| field(&mesh.entry, "peering"));
        if field(peering, "peerthroughmeshgateways") == true {
            self.plan.peering_addresses = std::mem::take(&mut self.chart_gateways.wan_addresses);
        }
    }
}

impl WantedEntry {
    /// Returns the keys of the services that a `terminating-gateway` entry links. Other kinds link none.
    pub(crate) fn linked_services(&self) -> BTreeSet<String> {
        let kind = field(&self.entry, "kind").as_str().unwrap_or_default();
        linked_services(kind, field(&self.entry, "services"))
    }
}

/// Like [`WantedEntry::linked_services`], for the field `Services` of an entry in the namespace `default`.
pub(crate) fn linked_services(kind: &str, services: &Value) -> BTreeSet<String> {
    let services = services
        .as_array()
        .filter(|_| kind == Kind::TerminatingGateway.as_str());
    let items = services.into_iter().flatten();
    let keys = items.filter_map(Value::as_object).map(|item| {
        let name = ServiceName::parse(field_text(item, "name"));
        match field_text(item, "namespace") {
            "" => key_in(name.namespace(), name.name()),
            namespace => key_in(namespace, name.name()),
        }
    });
    keys.filter(|key| !key.is_empty()).collect()
}

/// Returns the address at which other clusters reach a mesh gateway's pod, or `None` if there is none yet.
fn wan_address(service: &WatchedService, pod: &WatchedPod) -> Option<PlannedAddress> {
    let offered = service.tcp_ports().next()?;
    let annotation = |name| {
        service
            .metadata
            .annotations
            .get(name)
            .filter(|text| !text.is_empty())
    };
    let (host, port) = match service.spec.r#type.as_str() {
        "NodePort" => (Some(&pod.status.host_ip), offered.node_port),
        "LoadBalancer" => {
            let mut ingress = service.status.load_balancer.ingress.iter();
            let host = ingress.next().map(|one| {
                if one.ip.is_empty() {
                    &one.hostname
                } else {
                    &one.ip
                }
            });
            (host, offered.port)
        }
        _ => {
            let mut addresses = service.spec.cluster_ips.iter();
            (
                addresses.find(|ip| ip.parse::<IpAddr>().is_ok()),
                offered.port,
            )
        }
    };
    let host = annotation(WAN_HOST_ANNOTATION)
        .or(host)
        .filter(|host| !host.is_empty())?;
    let annotated_port = annotation(WAN_PORT_ANNOTATION).and_then(|port| port.parse().ok());
    Some(PlannedAddress {
        address: host.clone(),
        port: annotated_port.unwrap_or(port),
    })
}
