//! The fields of Kubernetes objects that the controller uses. Others are dropped when an object is read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;

use crate::weft_api::{items, text};

pub(crate) type TextMap = BTreeMap<String, String>;

/// Declares a struct whose fields may all be missing.
macro_rules! fields {
    ($name:ident { $($(#[$attribute:meta])* $field:ident: $kind:ty),* $(,)? }) => {
        #[derive(Clone, Debug, Default, PartialEq, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        pub(crate) struct $name { $($(#[$attribute])* pub(crate) $field: $kind),* }
    };
}

fields!(ObjectMetadata { name: String, namespace: String, uid: String, generation: u64, labels: TextMap, annotations: TextMap, creation_timestamp: String, deletion_timestamp: Option<String> });

impl ObjectMetadata {
    /// An annotation of consul-k8s.
    pub(crate) fn annotation(&self, name: &str) -> Option<&str> {
        self.annotations
            .get(&format!("{CONSUL_GROUP}/{name}"))
            .map(|value| value.trim())
    }

    /// `NAMESPACE/NAME`.
    pub(crate) fn path(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }
}

pub(crate) const CONSUL_GROUP: &str = "consul.hashicorp.com";

// A namespace or a node.
fields!(NamedObject {
    metadata: ObjectMetadata
});
// A custom resource.
fields!(CustomObject {
    api_version: String,
    kind: String,
    metadata: ObjectMetadata,
    spec: Value,
    status: Value
});

fields!(WatchedPod {
    metadata: ObjectMetadata,
    spec: WatchedPodSpec,
    status: WatchedPodStatus
});
fields!(WatchedPodSpec { node_name: String, host_network: bool, service_account_name: String, containers: Vec<WatchedContainer>, init_containers: Vec<WatchedContainer> });
fields!(WatchedContainer { ports: Vec<DeclaredPort>, liveness_probe: ProbeAction, readiness_probe: ProbeAction, startup_probe: ProbeAction, lifecycle: LifecycleHooks });
fields!(DeclaredPort {
    name: String,
    container_port: u16,
    protocol: String
});
fields!(LifecycleHooks {
    post_start: ProbeAction,
    pre_stop: ProbeAction
});
fields!(ProbeAction { http_get: Option<ProbeTarget>, tcp_socket: Option<ProbeTarget>, grpc: Option<ProbeTarget> });
fields!(ProbeTarget { port: Value });
fields!(WatchedPodStatus { phase: String, #[serde(rename = "hostIP")] host_ip: String, #[serde(rename = "podIPs")] pod_ips: Vec<ListedAddress>, conditions: Vec<StatusCondition> });
fields!(ListedAddress {
    ip: String,
    hostname: String
});
fields!(StatusCondition {
    r#type: String,
    status: String
});

impl WatchedPod {
    pub(crate) fn containers(&self) -> impl Iterator<Item = &WatchedContainer> {
        self.spec
            .containers
            .iter()
            .chain(&self.spec.init_containers)
    }

    pub(crate) fn tcp_ports(&self) -> impl Iterator<Item = &DeclaredPort> {
        self.containers()
            .flat_map(|container| &container.ports)
            .filter(|port| is_tcp(&port.protocol))
    }

    /// A port that is given by its number or its name.
    pub(crate) fn port(&self, port: &Value) -> Option<u16> {
        match port {
            Value::String(name) => name.parse().ok().or_else(|| {
                Some(
                    self.tcp_ports()
                        .find(|port| port.name == *name)?
                        .container_port,
                )
            }),
            number => number.as_u64()?.try_into().ok(),
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.status
            .conditions
            .iter()
            .any(|condition| condition.r#type == "Ready" && condition.status == "True")
    }
}

fields!(WatchedService {
    metadata: ObjectMetadata,
    spec: WatchedServiceSpec,
    status: WatchedServiceStatus
});
fields!(WatchedServiceSpec { r#type: String, selector: TextMap, #[serde(rename = "clusterIPs")] cluster_ips: Vec<String>, ports: Vec<OfferedPort>, publish_not_ready_addresses: bool, #[serde(skip)] listed_addresses: BTreeSet<String> });
fields!(OfferedPort {
    name: String,
    protocol: String,
    app_protocol: String,
    port: u16,
    target_port: Value,
    node_port: u16
});
fields!(WatchedServiceStatus {
    load_balancer: LoadBalancerStatus
});
fields!(LoadBalancerStatus { ingress: Vec<ListedAddress> });

impl WatchedService {
    pub(crate) fn selects(&self, pod: &WatchedPod) -> bool {
        match self.has_selector() {
            true => self
                .spec
                .selector
                .iter()
                .all(|(key, value)| pod.metadata.labels.get(key) == Some(value)),
            false => {
                !pod.spec.host_network
                    && pod
                        .status
                        .pod_ips
                        .iter()
                        .any(|address| self.spec.listed_addresses.contains(&address.ip))
            }
        }
    }

    /// A Service without a selector has the addresses and ports of the EndpointSlices that its owner writes.
    pub(crate) fn with_slices(self: &Arc<Self>, slices: &[Arc<WatchedSlice>]) -> Arc<Self> {
        let is_own = |slice: &&Arc<WatchedSlice>| {
            slice.metadata.namespace == self.metadata.namespace
                && slice.metadata.labels.get("kubernetes.io/service-name")
                    == Some(&self.metadata.name)
        };
        let mut service = self.clone();
        for slice in slices
            .iter()
            .filter(|_| !self.has_selector())
            .filter(is_own)
        {
            let spec = &mut Arc::make_mut(&mut service).spec;
            spec.listed_addresses.extend(
                items(&slice.endpoints)
                    .flat_map(|one| items(&one["addresses"]))
                    .map(|address| text(address).to_owned()),
            );
            for port in &mut spec.ports {
                if let Some(listed) =
                    items(&slice.ports).find(|listed| text(&listed["name"]) == port.name)
                {
                    port.target_port = listed["port"].clone();
                }
            }
        }
        service
    }

    pub(crate) fn has_selector(&self) -> bool {
        !self.spec.selector.is_empty() && self.spec.r#type != "ExternalName"
    }

    pub(crate) fn tcp_ports(&self) -> impl Iterator<Item = &OfferedPort> {
        self.spec.ports.iter().filter(|port| is_tcp(&port.protocol))
    }
}

fields!(WatchedSlice {
    metadata: ObjectMetadata,
    endpoints: Value,
    ports: Value
});
fields!(WatchedSecret {
    metadata: ObjectMetadata,
    data: TextMap
});

fn is_tcp(protocol: &str) -> bool {
    matches!(protocol, "" | "TCP")
}

/// Everything that is watched, each kind with the oldest object first.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterObjects {
    pub(crate) namespaces: Vec<Arc<NamedObject>>,
    pub(crate) nodes: Vec<Arc<NamedObject>>,
    pub(crate) pods: Vec<Arc<WatchedPod>>,
    pub(crate) services: Vec<Arc<WatchedService>>,
    pub(crate) resources: Vec<Arc<CustomObject>>,
    /// Classes, Gateways, routes and ReferenceGrants.
    pub(crate) gateway_api: Vec<Arc<CustomObject>>,
    pub(crate) tls_secrets: Vec<Arc<WatchedSecret>>,
}
