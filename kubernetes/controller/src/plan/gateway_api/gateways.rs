//! The config entries, pods and status of a Gateway. Its pods only lend their network: the node's proxy listens in it.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use weft_pod_records::{MeshPod, POD_META, POD_NODE_SUFFIX, PodService};
use weft_proto::service_name::ServiceName;

use super::listeners::{PlannedGateway, PlannedListener};
use super::{GATEWAY_GROUP, GATEWAY_LABEL, RouteParent};
use crate::objects::{ClusterObjects, CustomObject, TextMap, WatchedPod};
use crate::plan::{
    ClusterPlanner, ObjectProblem, ObjectReference, PlannedInstance, PlannedService, WantedEntry,
    condition, content_hash,
};

const SERVICE_TYPE_ANNOTATION: &str = "weft/service-type";
/// Room for a hash within the 63 bytes of a name.
const NAME_BYTES_KEPT: usize = 40;

impl ClusterPlanner<'_> {
    /// Errors: why the Gateway as a whole is not accepted.
    pub(super) fn gateway_name(&mut self, gateway: &CustomObject) -> Result<String, ObjectProblem> {
        let spec = &gateway.spec;
        if !spec["infrastructure"]["parametersRef"].is_null() {
            return Err((
                "InvalidParameters",
                "weft has no parameters for a Gateway".to_owned(),
            ));
        }
        if !spec["addresses"][0].is_null() {
            return Err((
                "UnsupportedAddress",
                "its address is that of its Service; leave addresses out".to_owned(),
            ));
        }
        self.mesh_name(
            &gateway.metadata.namespace,
            &short_name(&gateway.metadata.name),
        )
        .map_err(|(_, why)| ("Invalid", why))
    }

    /// `None`: it is no pod of a Gateway.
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
        // Also before it has an address: the servers send the keys of its certificates only to a node that has an instance.
        let address = pod.status.pod_ips.first().map(|address| &address.ip);
        let mut meta = TextMap::from([
            (POD_META.to_owned(), pod.metadata.name.clone()),
            ("k8s-namespace".to_owned(), pod.metadata.namespace.clone()),
        ]);
        meta.extend(self.owner_meta(&pod.metadata.namespace, &name));
        let mut service = PlannedService {
            kind: "api-gateway",
            address: address.cloned().unwrap_or_default(),
            port: gateway.spec["listeners"][0]["port"]
                .as_u64()
                .unwrap_or_default() as u16,
            meta,
            ..PlannedService::default()
        };
        let key = service.set_name(&name, &id);
        let illness = (!is_serving(pod)).then_some("the pod is not ready");
        let instance = PlannedInstance {
            origin: ObjectReference::new("Pod", &pod.metadata),
            node_address: pod.status.host_ip.clone(),
            service,
            illness,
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
            .iter()
            .any(|object| object.kind == "GatewayClass" && object.metadata.name == "weft");
        for class in &self.gateways.classes {
            let problem = (!class.spec["parametersRef"].is_null()).then(|| {
                (
                    "InvalidParameters",
                    "weft has no parameters for a class".to_owned(),
                )
            });
            self.plan.statuses.insert(
                class.metadata.uid.clone(),
                (
                    (*class).clone(),
                    json!({"conditions": [condition(class, "Accepted", problem.as_ref())]}),
                ),
            );
        }
        let gateways = std::mem::take(&mut self.gateways.gateways);
        for (at, planned) in gateways.iter().enumerate() {
            let gateway = planned.gateway;
            let name = self.gateway_name(gateway);
            let listening: Vec<_> = planned
                .listeners
                .iter()
                .filter(|listener| name.is_ok() && listener.fault().is_none())
                .collect();
            if let (Ok(name), false) = (&name, listening.is_empty()) {
                self.add_gateway(gateway, name, &listening);
            }
            let status = self.gateway_status((at, planned), name.err(), objects);
            self.plan
                .statuses
                .insert(gateway.metadata.uid.clone(), (gateway.clone(), status));
        }
        self.gateways.gateways = gateways;
    }

    fn add_gateway(
        &mut self,
        gateway: &CustomObject,
        name: &str,
        listeners: &[&PlannedListener<'_>],
    ) {
        let origin = ObjectReference::new("Gateway", &gateway.metadata);
        let mut add = |kind: &str, name: &str, mut entry: Value| {
            (entry["Kind"], entry["Name"]) = (json!(kind), json!(name));
            self.plan
                .entries
                .entry((kind.to_owned(), name.to_owned()))
                .or_insert(WantedEntry {
                    origin: origin.clone(),
                    entry,
                    takes_over: false,
                });
        };
        let mut entries = Vec::new();
        for listener in listeners {
            let mut references = Vec::new();
            for (at, [chain, key]) in listener.certificates.iter().flatten().enumerate() {
                let name = format!("{name}.{}.{at}", listener.name());
                add(
                    "inline-certificate",
                    &name,
                    json!({"Certificate": chain, "PrivateKey": key}),
                );
                references.push(json!({"Kind": "inline-certificate", "Name": name}));
            }
            entries.push(json!({"Name": listener.name(), "Port": listener.port(), "Protocol": "http", "Hostname": listener.spec["hostname"], "TLS": {"Certificates": references}}));
        }
        add("api-gateway", name, json!({"Listeners": entries}));
        let ports = listeners.iter().map(|listener| listener.port()).collect();
        let objects = pods_and_service(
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
        (at, planned): (usize, &PlannedGateway<'_>),
        refusal: Option<ObjectProblem>,
        objects: &ClusterObjects,
    ) -> Value {
        let gateway = planned.gateway;
        let own = objects.services.iter().filter(|service| {
            service.metadata.labels.get(GATEWAY_LABEL) == Some(&gateway.metadata.uid)
                && service.metadata.namespace == gateway.metadata.namespace
        });
        let addresses = own.flat_map(|service| match &service.status.load_balancer.ingress[..] {
            [] => service
                .spec
                .cluster_ips
                .iter()
                .map(|ip| json!({"type": "IPAddress", "value": ip}))
                .collect::<Vec<_>>(),
            outside => outside
                .iter()
                .map(|one| {
                    if one.ip.is_empty() {
                        json!({"type": "Hostname", "value": one.hostname})
                    } else {
                        json!({"type": "IPAddress", "value": one.ip})
                    }
                })
                .collect(),
        });
        let addresses: Vec<_> = addresses.collect();
        let faulty = planned
            .listeners
            .iter()
            .filter(|listener| listener.fault().is_some())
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
        accepted["status"] = if refusal.is_some() { "False" } else { "True" }.into();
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
            let is_here = |parent: &Result<RouteParent<'_>, _>| matches!(parent, Ok(RouteParent::Listeners(gateway, listeners)) if *gateway == at && listeners.contains(&own));
            let fault = listener.fault().map(|(_, why)| ("Invalid", why.clone()));
            json!({
                "name": listener.name(),
                "supportedKinds": listener.kinds.iter().map(|kind| json!({"group": GATEWAY_GROUP, "kind": kind})).collect::<Vec<_>>(),
                "attachedRoutes": self.gateways.routes.iter().filter(|route| route.parents.iter().any(|(_, parent)| is_here(parent))).count(),
                "conditions": [
                    condition(gateway, "Accepted", listener.refusal.as_ref()),
                    condition(gateway, "ResolvedRefs", listener.certificates.as_ref().err().or(listener.wrong_kind.as_ref())),
                    condition(gateway, "Programmed", fault.as_ref().or(not_programmed.as_ref())),
                ],
            })
        });
        json!({"addresses": addresses, "conditions": [accepted, condition(gateway, "Programmed", not_programmed.as_ref())], "listeners": listeners.collect::<Vec<_>>()})
    }
}

fn is_serving(pod: &WatchedPod) -> bool {
    pod.is_ready() && pod.metadata.deletion_timestamp.is_none()
}

fn short_name(name: &str) -> String {
    match name
        .get(..NAME_BYTES_KEPT)
        .filter(|kept| kept.len() < name.len())
    {
        Some(kept) => format!("{kept}-{}", &content_hash(&name)[..8]),
        None => name.to_owned(),
    }
}

/// The name of its Deployment and its Service.
fn object_name(gateway: &CustomObject) -> String {
    format!(
        "weft-{}",
        short_name(&gateway.metadata.name).replace('.', "-")
    )
}

fn pods_and_service(gateway: &CustomObject, ports: &BTreeSet<u16>, image: &str) -> [Value; 2] {
    let (own, infrastructure) = (&gateway.metadata, &gateway.spec["infrastructure"]);
    let selector = json!({GATEWAY_LABEL: own.uid});
    let mut labels = infrastructure["labels"]
        .as_object()
        .cloned()
        .unwrap_or_default();
    labels.extend([
        (GATEWAY_LABEL.to_owned(), json!(own.uid)),
        (
            format!("{GATEWAY_GROUP}/gateway-name"),
            json!(short_name(&own.name)),
        ),
    ]);
    let of_pods = json!({"labels": labels, "annotations": infrastructure["annotations"].as_object().cloned().unwrap_or_default()});
    let mut metadata = of_pods.clone();
    metadata["name"] = object_name(gateway).into();
    metadata["ownerReferences"] = json!([{"apiVersion": gateway.api_version, "kind": "Gateway", "name": own.name, "uid": own.uid}]);
    let container = json!({
        "name": "gateway", "image": image, "command": ["/weft-kubernetes", "sleep"],
        "readinessProbe": {"tcpSocket": {"port": ports.first()}, "periodSeconds": 2, "timeoutSeconds": 2},
        // Until the load balancers have stopped sending requests.
        "lifecycle": {"preStop": {"sleep": {"seconds": 10}}},
        "securityContext": {"allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}},
    });
    // The proxy has no capability for low ports.
    let context = json!({"runAsNonRoot": true, "runAsUser": 65_532, "seccompProfile": {"type": "RuntimeDefault"}, "sysctls": [{"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}]});
    let pod = json!({"metadata": of_pods, "spec": {"automountServiceAccountToken": false, "securityContext": context, "containers": [container]}});
    let ports: Vec<_> = ports
        .iter()
        .map(|port| json!({"name": format!("port-{port}"), "port": port}))
        .collect();
    let kind = own
        .annotations
        .get(SERVICE_TYPE_ANNOTATION)
        .map_or("LoadBalancer", String::as_str);
    [
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": {"selector": {"matchLabels": selector}, "template": pod}}),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"type": kind, "selector": selector, "ports": ports}}),
    ]
}
