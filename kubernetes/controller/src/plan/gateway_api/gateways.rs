//! Plans the config entries, instances and status of a Gateway.

use weft_catalog::config_entry::Kind;
use weft_catalog::config_entry::api_gateway::{ApiGateway, ApiListener, ConfigEntryReference};
use weft_pod_records::{MeshPod, POD_META, POD_NODE_SUFFIX, PodService};
use weft_proto::service_name::ServiceName;

use super::listeners::{PlannedGateway, PlannedListener};
use super::workload::{GatewayWorkload, object_name, short_name};
use super::{GATEWAY_GROUP, GATEWAY_LABEL, RouteParent};
use crate::objects::custom::{GatewayListenerStatus, GatewayStatusAddress, ResourceStatus};
use crate::objects::gateway_api::{RouteGroupKind, WatchedGateway};
use crate::objects::{ClusterObjects, TextMap, WatchedPod, WatchedService};
use crate::plan::status::condition;
use crate::plan::{
    ClusterPlanner, ObjectProblem, ObjectReference, PlannedInstance, PlannedService,
};

impl ClusterPlanner<'_> {
    /// Claims and returns the Gateway's service name. Returns an error if the Gateway as a whole is not accepted.
    pub(super) fn gateway_name(
        &mut self,
        gateway: &WatchedGateway,
    ) -> Result<String, ObjectProblem> {
        let spec = &gateway.spec;
        if spec.infrastructure.parameters_ref.is_some() {
            return Err((
                "InvalidParameters",
                "weft does not support parameters for a Gateway".to_owned(),
            ));
        }
        if !spec.addresses.is_empty() {
            return Err((
                "UnsupportedAddress",
                "its address is that of its Service; omit addresses".to_owned(),
            ));
        }
        self.mesh_name(
            &gateway.metadata.namespace,
            &short_name(&gateway.metadata.name),
        )
        .map_err(|(_, why)| ("Invalid", why))
    }

    /// Plans the instance of a Gateway's pod and returns its mesh settings. Returns `None` if the pod does not belong
    /// to a Gateway.
    pub(in crate::plan) fn gateway_pod(&mut self, pod: &WatchedPod) -> Option<MeshPod> {
        let uid = pod
            .metadata
            .labels
            .get(GATEWAY_LABEL)
            .filter(|_| !pod.spec.host_network)?;
        let gateway = self
            .gateways
            .gateways
            .iter()
            .map(|one| one.gateway)
            .find(|one| {
                one.metadata.uid == *uid && one.metadata.namespace == pod.metadata.namespace
            })?;
        let name = self.gateway_name(gateway).ok()?;
        let id = format!("{}-{}", pod.metadata.name, ServiceName::parse(&name).name());
        self.plan
            .node_names
            .get_mut(&pod.spec.node_name)?
            .insert(name.clone());
        // Register the pod even before it has an address, because the servers send a gateway's private keys only to
        // nodes that have an instance of the gateway.
        let address = pod.status.pod_ips.first().map(|address| &address.ip);
        let mut meta = TextMap::from([
            (POD_META.to_owned(), pod.metadata.name.clone()),
            ("k8s-namespace".to_owned(), pod.metadata.namespace.clone()),
        ]);
        meta.extend(self.owner_meta(&pod.metadata.namespace, &name));
        let mut service = PlannedService {
            kind: "api-gateway",
            address: address.cloned().unwrap_or_default(),
            port: gateway.spec.listeners.first().map_or(0, |one| one.port),
            meta,
            ..PlannedService::default()
        };
        let key = service.set_name(&name, &id);
        let critical_reason = (!is_serving(pod)).then_some("the pod is not ready");
        let instance = PlannedInstance {
            origin: ObjectReference::new("Pod", &pod.metadata),
            node_address: pod.status.host_ip.clone(),
            service,
            critical_reason,
        };
        self.plan.instances.insert(
            (format!("{}{POD_NODE_SUFFIX}", pod.spec.node_name), key),
            instance,
        );
        Some(MeshPod {
            is_gateway: true,
            services: vec![PodService {
                id,
                name,
                ..PodService::default()
            }],
            ..MeshPod::default()
        })
    }

    pub(in crate::plan) fn add_gateways(&mut self, objects: &ClusterObjects) {
        self.plan.has_gateway_class = objects
            .gateway_api
            .classes
            .iter()
            .any(|class| class.metadata.name == "weft");
        for class in &self.gateways.classes {
            let problem = class.spec.parameters_ref.is_some().then(|| {
                (
                    "InvalidParameters",
                    "weft does not support parameters for a GatewayClass".to_owned(),
                )
            });
            self.plan.set_condition(class, "Accepted", problem.as_ref());
        }
        let gateways = std::mem::take(&mut self.gateways.gateways);
        for (at, planned) in gateways.iter().enumerate() {
            let gateway = planned.gateway;
            let name = self.gateway_name(gateway);
            let listening: Vec<_> = planned
                .listeners
                .iter()
                .filter(|listener| name.is_ok() && listener.problem().is_none())
                .collect();
            if let Ok(name) = &name
                && !listening.is_empty()
            {
                self.add_gateway(gateway, name, &listening);
            }
            let status = self.gateway_status(at, planned, name.err(), objects);
            self.plan.set_status(gateway, status);
        }
        self.gateways.gateways = gateways;
    }

    fn add_gateway(
        &mut self,
        gateway: &WatchedGateway,
        name: &str,
        listeners: &[&PlannedListener<'_>],
    ) {
        let origin = ObjectReference::new("Gateway", &gateway.metadata);
        let mut entry = ApiGateway::default();
        for PlannedListener {
            spec, certificates, ..
        } in listeners
        {
            let mut listener = ApiListener {
                name: spec.name.clone(),
                hostname: spec.hostname.clone(),
                port: spec.port.into(),
                protocol: "http".to_owned(),
                ..ApiListener::default()
            };
            for (at, certificate) in certificates.iter().flatten().enumerate() {
                let name = format!("{name}.{}.{at}", spec.name);
                self.plan.add_entry(&origin, &name, certificate);
                listener.tls.certificates.push(ConfigEntryReference {
                    kind: Kind::InlineCertificate.to_string(),
                    name,
                    ..ConfigEntryReference::default()
                });
            }
            entry.listeners.push(listener);
        }
        self.plan.add_entry(&origin, name, &entry);
        let ports = listeners.iter().map(|one| one.spec.port).collect();
        let objects = GatewayWorkload::new(
            gateway,
            &ports,
            self.options.gateway_image.as_deref().unwrap_or_default(),
        );
        self.plan
            .gateway_pods
            .insert((origin.namespace, object_name(gateway)), objects);
    }

    fn gateway_status(
        &self,
        at: usize,
        planned: &PlannedGateway<'_>,
        refusal: Option<ObjectProblem>,
        objects: &ClusterObjects,
    ) -> ResourceStatus {
        let gateway = planned.gateway;
        let own = objects.services.iter().filter(|service| {
            service.metadata.labels.get(GATEWAY_LABEL) == Some(&gateway.metadata.uid)
                && service.metadata.namespace == gateway.metadata.namespace
        });
        let addresses: Vec<_> = own.flat_map(|service| addresses(service)).collect();
        let faulty = planned
            .listeners
            .iter()
            .filter(|listener| listener.problem().is_some())
            .count();
        let not_valid = (
            "ListenersNotValid",
            "the status of its listeners has the reasons".to_owned(),
        );
        let refusal =
            refusal.or_else(|| (faulty == planned.listeners.len()).then(|| not_valid.clone()));
        let mut accepted = condition(
            gateway,
            "Accepted",
            refusal.as_ref().or((faulty > 0).then_some(&not_valid)),
        );
        accepted.status = if refusal.is_some() { "False" } else { "True" }.into();
        let has_pod = objects.pods.iter().any(|pod| {
            pod.metadata.labels.get(GATEWAY_LABEL) == Some(&gateway.metadata.uid) && is_serving(pod)
        });
        let pending = (!has_pod || addresses.is_empty()).then(|| {
            (
                "Pending",
                format!(
                    "the Deployment and the Service {} are not ready yet",
                    object_name(gateway)
                ),
            )
        });
        let not_programmed = refusal.map(|(_, why)| ("Invalid", why)).or(pending);
        let listeners = planned.listeners.iter().enumerate().map(|(own, listener)| {
            let fault = listener.problem().map(|(_, why)| ("Invalid", why.clone()));
            let unresolved = listener
                .certificates
                .as_ref()
                .err()
                .or(listener.wrong_kind.as_ref());
            let kinds = listener.kinds.iter().map(|kind| RouteGroupKind {
                group: Some(GATEWAY_GROUP.to_owned()),
                kind: (*kind).to_owned(),
            });
            GatewayListenerStatus {
                name: listener.spec.name.clone(),
                supported_kinds: kinds.collect(),
                attached_routes: self.attached_routes(at, own),
                conditions: vec![
                    condition(gateway, "Accepted", listener.refusal.as_ref()),
                    condition(gateway, "ResolvedRefs", unresolved),
                    condition(
                        gateway,
                        "Programmed",
                        fault.as_ref().or(not_programmed.as_ref()),
                    ),
                ],
            }
        });
        let programmed = condition(gateway, "Programmed", not_programmed.as_ref());
        ResourceStatus {
            conditions: Some(vec![accepted, programmed]),
            addresses: Some(addresses),
            listeners: Some(listeners.collect()),
            parents: None,
        }
    }

    /// Counts the routes that are attached to a listener. Both arguments are indices.
    fn attached_routes(&self, gateway: usize, listener: usize) -> usize {
        let attached = self.gateways.routes.iter().filter(|route| {
            route.parents.iter().any(|(_, parent)| match parent {
                Ok(RouteParent::Listeners(at, chosen)) => {
                    *at == gateway && chosen.contains(&listener)
                }
                _ => false,
            })
        });
        attached.count()
    }
}

/// Returns the addresses of a Service's load balancer, or its cluster IPs if there are none.
fn addresses(service: &WatchedService) -> Vec<GatewayStatusAddress> {
    let address = |kind: &str, value: &str| GatewayStatusAddress {
        r#type: kind.to_owned(),
        value: value.to_owned(),
    };
    let ingress = &service.status.load_balancer.ingress;
    if ingress.is_empty() {
        let ips = service.spec.cluster_ips.iter();
        return ips.map(|ip| address("IPAddress", ip)).collect();
    }
    let outside = ingress.iter().map(|one| {
        if one.ip.is_empty() {
            address("Hostname", &one.hostname)
        } else {
            address("IPAddress", &one.ip)
        }
    });
    outside.collect()
}

fn is_serving(pod: &WatchedPod) -> bool {
    pod.is_ready() && pod.metadata.deletion_timestamp.is_none()
}
