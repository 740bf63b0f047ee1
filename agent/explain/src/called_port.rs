//! Resolves a Kubernetes Service or pod destination to its mesh name, its port, and the names used to evaluate
//! intentions.
//!
//! Parses the supported destination formats and filters observations by port. Uses only the controller's records and
//! never queries Kubernetes or DNS.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use weft_catalog::StateReader;
use weft_pod_records::routing::{ClusterRouting, RoutedPod};
use weft_pod_records::{ClusterAddresses, ClusterKeys, MeshPod, PodRecord, PortProtocol};
use weft_proto::service_name::ServiceName;
use weft_proto::v1;

use crate::explanation::{ExplainStep, Explanation};
use crate::step_kind::DESTINATION;

/// A port of a Kubernetes Service or pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CalledPort {
    /// Catalog key of the service that the caller's proxy connects to.
    pub service: String,
    /// For a direct call to a pod address, the catalog keys of the services used to evaluate intentions. Empty for a
    /// Service.
    pub guards: Vec<String>,
    /// Human-readable description, such as `port 80 of the Service shop/db`.
    pub(crate) label: String,
    /// The pods' addresses, with the target port.
    pub(crate) endpoints: BTreeSet<SocketAddr>,
    /// True if the port is proxied as TCP, even if its service uses an HTTP protocol.
    pub(crate) is_tcp: bool,
    /// Number of the Service's endpoints that are reached without a proxy.
    pub(crate) outside_pods: usize,
}

/// The result of resolving a Kubernetes destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KubernetesTarget {
    Port(CalledPort),
    /// Calls to this destination do not reach a proxy. The step explains why.
    NoProxy(ExplainStep),
}

impl KubernetesTarget {
    /// Resolves `NAMESPACE/POD`, `NAMESPACE/SERVICE`, a DNS name or an IP address, each with an optional `:PORT`. Short
    /// names are resolved in the namespace of the caller's pods. Returns `None` if `text` is a catalog service or
    /// matches nothing in Kubernetes.
    #[must_use]
    pub fn read(reader: StateReader<'_>, caller: &str, text: &str) -> Option<Self> {
        if !text.contains(['/', '.', ':']) || reader.health_rows(text).next().is_some() {
            return None;
        }
        let mut clusters = BTreeMap::<&str, ClusterRecords>::new();
        for entry in reader.kv_list(ClusterKeys::ALL.as_bytes()).rows {
            let key = std::str::from_utf8(&entry.key).unwrap_or_default();
            if let Some((name, _)) = key.trim_start_matches(ClusterKeys::ALL).split_once('/') {
                clusters
                    .entry(name)
                    .or_default()
                    .add(ClusterKeys(name), key, &entry.value);
            }
        }
        // Clusters may use the same names and addresses, so search the caller's cluster first.
        let own = clusters
            .values()
            .find(|cluster| cluster.namespace_of(caller).is_some());
        own.into_iter()
            .chain(clusters.values())
            .find_map(|cluster| cluster.find(caller, text))
    }

    fn failed(text: String) -> Self {
        Self::NoProxy(DESTINATION.failed(text))
    }

    fn unknown(text: String) -> Self {
        Self::NoProxy(DESTINATION.unknown(text))
    }
}

/// Builds the explanation for [`KubernetesTarget::NoProxy`].
#[must_use]
pub fn explain_without_proxy(question: String, step: ExplainStep) -> Explanation {
    let summary = step.text.clone();
    Explanation::conclude(question, vec![step], false, String::new())
        .require_success(false, || summary)
}

impl CalledPort {
    /// Removes observations of calls from `caller` to other ports and pods that share this service name.
    pub fn narrow(&self, caller: &str, seen: &mut v1::ObserveReply) {
        let is_elsewhere = |request: &v1::ObservedRequest| {
            request.source.eq_ignore_ascii_case(caller)
                && request.destination.eq_ignore_ascii_case(&self.service)
                && request
                    .upstream
                    .parse::<SocketAddr>()
                    .is_ok_and(|address| !self.endpoints.contains(&address))
        };
        let mut is_reached = false;
        let mut fails_elsewhere = false;
        for report in &mut seen.reports {
            fails_elsewhere |= report.refusals.iter().any(is_elsewhere);
            report.refusals.retain(|request| !is_elsewhere(request));
            report.tapped.retain(|request| !is_elsewhere(request));
            for probe in &mut report.probes {
                probe.attempts.retain(|attempt| !is_elsewhere(attempt));
                probe.uses_http &= !self.is_tcp;
                is_reached |= probe
                    .attempts
                    .iter()
                    .any(|attempt| attempt.reason.is_empty());
            }
        }
        // Requests are counted per service name, so discard counts that may belong to another port.
        if fails_elsewhere || !is_reached {
            seen.calls.clear();
        }
    }
}

/// Records written by the controller of one Kubernetes cluster.
#[derive(Default)]
struct ClusterRecords {
    pods: Vec<PodRecord>,
    addresses: ClusterAddresses,
    routing: ClusterRouting,
}

impl ClusterRecords {
    /// Adds a KV entry to the records. Unparsable values are skipped, because the agents already report them.
    fn add(&mut self, keys: ClusterKeys<'_>, key: &str, value: &[u8]) {
        if key.starts_with(&keys.routing("")) {
            self.routing
                .append(serde_json::from_slice(value).unwrap_or_default());
        } else if key.starts_with(&keys.addresses("")) {
            self.addresses
                .append(&mut serde_json::from_slice(value).unwrap_or_default());
        } else if !key.starts_with(&keys.shared()) {
            self.pods.extend(serde_json::from_slice::<PodRecord>(value));
        }
    }

    /// Returns the Kubernetes namespace of a pod that uses `caller` as its mesh identity.
    fn namespace_of(&self, caller: &str) -> Option<&str> {
        self.pods.iter().find_map(|pod| {
            let own = pod.mesh.as_ref()?.services.first()?;
            let (namespace, _) = pod.name.split_once('/')?;
            own.name.eq_ignore_ascii_case(caller).then_some(namespace)
        })
    }

    fn find(&self, caller: &str, text: &str) -> Option<KubernetesTarget> {
        let text = text.to_ascii_lowercase();
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if text.parse::<IpAddr>().is_err() => {
                (host, Some(port.parse::<u16>().ok()?))
            }
            _ => (text.as_str(), None),
        };
        if let Ok(address) = host.trim_matches(['[', ']']).parse() {
            return self.at_address(address, port);
        }
        if let Some(pod) = self.pods.iter().find(|pod| pod.name == host) {
            return Some(self.at_pod(pod, port));
        }
        // Without a port, treat `shop/db` as a mesh service name, even if it has no instances.
        if port.is_none() && host.contains('/') {
            return None;
        }
        let by_mesh_name = || {
            let mut services = self.routing.services.iter();
            let (path, _) = services
                .find(|(_, service)| service.ports.iter().any(|own| own.service == host))?;
            self.at_service(path, port)
        };
        self.at_gateway_backend(caller, host, port)
            .or_else(|| self.at_service(host, port))
            .or_else(|| self.at_dns_name(&format!("{host}.{}", self.namespace_of(caller)?), port))
            .or_else(|| self.at_dns_name(host, port))
            .or_else(by_mesh_name)
    }

    /// Resolves a backend that only Gateways call under a name of its own, because the backend is outside the mesh or
    /// has a BackendTLSPolicy.
    fn at_gateway_backend(
        &self,
        caller: &str,
        host: &str,
        port: Option<u16>,
    ) -> Option<KubernetesTarget> {
        let is_caller = |mesh: &MeshPod| {
            mesh.is_gateway
                && mesh
                    .services
                    .iter()
                    .any(|own| own.name.eq_ignore_ascii_case(caller))
        };
        let gateway = self
            .pods
            .iter()
            .find(|pod| pod.mesh.as_ref().is_some_and(is_caller))?;
        let (namespace, _) = gateway.name.split_once('/')?;
        self.routing.services.iter().find_map(|(key, service)| {
            let (path, _) = key.split_once(':')?;
            let own = service.ports.first()?;
            let is_named = path == host || path == format!("{namespace}/{host}");
            let is_called = own.service == host || (is_named && port == Some(own.port));
            let how = match (&own.mesh_service, &own.tls) {
                (Some(name), _) => {
                    format!("with a BackendTLSPolicy, and needs an intention for {name}")
                }
                (None, Some(_)) => "outside the mesh, with a BackendTLSPolicy".to_owned(),
                (None, None) => "outside the mesh, without TLS".to_owned(),
            };
            is_called.then(|| {
                KubernetesTarget::unknown(format!(
                    "{caller} calls port {} of the Service {path} {how}. This command \
                     does not test such a backend: see the conditions of the route \
                     and of the policy",
                    own.port
                ))
            })
        })
    }

    /// Resolves a DNS name of the form `[POD.]SERVICE.NAMESPACE`, optionally followed by `.svc` and the cluster domain.
    fn at_dns_name(&self, name: &str, port: Option<u16>) -> Option<KubernetesTarget> {
        let labels: Vec<&str> = name
            .split('.')
            .take_while(|label| *label != "svc")
            .collect();
        match labels[..] {
            [service, namespace] => self.at_service(&format!("{namespace}/{service}"), port),
            [pod, service, namespace] => {
                let name = format!("{namespace}/{pod}");
                let pod = self.pods.iter().find(|pod| pod.name == name)?;
                self.selects(&format!("{namespace}/{service}"), pod)
                    .then(|| self.at_pod(pod, port))
            }
            _ => None,
        }
    }

    /// Returns `true` if the Service at `path` (`NAMESPACE/NAME`) selects `pod`.
    fn selects(&self, path: &str, pod: &PodRecord) -> bool {
        let namespace = pod.name.split('/').next().unwrap_or_default();
        let Some((_, service)) = path.split_once('/').filter(|(own, _)| *own == namespace) else {
            return false;
        };
        let mut names = pod.mesh.iter().flat_map(|mesh| &mesh.services);
        names.any(|own| ServiceName::parse(&own.name).name() == service)
            || pod
                .address
                .and_then(|address| self.routed_pod(address))
                .is_some_and(|routed| routed.services.contains_key(path))
    }

    fn routed_pod(&self, address: IpAddr) -> Option<&RoutedPod> {
        self.routing
            .pods
            .iter()
            .find(|pod| pod.addresses.contains(&address))
    }

    /// Returns all addresses of the pod that owns `address`.
    fn pod_addresses(&self, address: IpAddr) -> Vec<IpAddr> {
        self.routed_pod(address)
            .map_or_else(|| vec![address], |pod| pod.addresses.clone())
    }

    fn at_address(&self, address: IpAddr, port: Option<u16>) -> Option<KubernetesTarget> {
        let of_service = || {
            let (path, _) = self.routing.services.iter().find(|(_, service)| {
                // Services can share an external address, so the port must also match.
                let has_port = || {
                    let mut ports = service.ports.iter();
                    ports.any(|own| port.is_none_or(|port| port == own.port))
                };
                service.cluster_addresses.contains(&address)
                    || (service.external_addresses.contains(&address) && has_port())
            })?;
            self.at_service(path, port)
        };
        self.at_pod_address(address, port)
            .or_else(of_service)
            .or_else(|| self.at_node(address, port?))
    }

    fn at_pod_address(&self, address: IpAddr, port: Option<u16>) -> Option<KubernetesTarget> {
        let addresses = self.pod_addresses(address);
        let pods = self.pods.iter().filter(|pod| {
            pod.mesh.is_some() && pod.address.is_some_and(|own| addresses.contains(&own))
        });
        Some(self.at_pod(pods.min_by_key(|pod| pod.is_terminating)?, port))
    }

    /// Resolves a `nodePort` or `hostPort` on a node address.
    fn at_node(&self, address: IpAddr, port: u16) -> Option<KubernetesTarget> {
        let (node, _) = self
            .routing
            .nodes
            .iter()
            .find(|(_, node)| node.addresses.contains(&address))?;
        let of_service = self.routing.services.iter().find_map(|(path, service)| {
            let own = service
                .ports
                .iter()
                .find(|own| own.node_port == Some(port))?;
            self.at_service(path, Some(own.port))
        });
        of_service.or_else(|| {
            self.routing
                .pods
                .iter()
                .filter(|pod| pod.node == *node)
                .find_map(|pod| {
                    let own = pod.host_ports.iter().find(|own| {
                        own.port == port && own.address.is_none_or(|own| own == address)
                    })?;
                    self.at_pod_address(*pod.addresses.first()?, Some(own.container_port))
                })
        })
    }

    /// Resolves a port of the Service at `path` (`NAMESPACE/NAME`). Defaults to the Service's first port.
    fn at_service(&self, path: &str, port: Option<u16>) -> Option<KubernetesTarget> {
        let Some(service) = self
            .routing
            .services
            .get(path)
            .filter(|service| !service.cluster_addresses.is_empty())
        else {
            let pod = self.pods.iter().find(|pod| self.selects(path, pod))?;
            if self.routing == ClusterRouting::default() {
                return Some(KubernetesTarget::unknown(format!(
                    "the ports of the Service {path} are not known until weft-controller and all nodes are upgraded"
                )));
            }
            // A headless Service resolves directly to the addresses of its pods.
            return Some(self.at_pod(pod, port));
        };
        let Some(called) = service
            .ports
            .iter()
            .find(|own| port.is_none_or(|port| port == own.port))
        else {
            let ports: Vec<u16> = service.ports.iter().map(|own| own.port).collect();
            return Some(KubernetesTarget::failed(format!(
                "the Service {path} has only the TCP ports {ports:?}"
            )));
        };
        let mut endpoints = BTreeSet::new();
        let mut pods = 0;
        let mut outside_pods = 0;
        for pod in &self.routing.pods {
            if let Some(target) = pod
                .services
                .get(path)
                .and_then(|endpoint| endpoint.ports.get(&called.port))
            {
                pods += 1;
                outside_pods += usize::from(pod.name.is_none() || pod.open_ports.contains(target));
                endpoints.extend(
                    pod.addresses
                        .iter()
                        .map(|address| SocketAddr::new(*address, *target)),
                );
            }
        }
        if pods > 0 && pods == outside_pods {
            return Some(KubernetesTarget::unknown(format!(
                "all endpoints of port {} of the Service {path} are outside the mesh, so no intention applies",
                called.port
            )));
        }
        Some(KubernetesTarget::Port(CalledPort {
            outside_pods,
            service: called.service.clone(),
            guards: Vec::new(),
            label: format!("port {} of the Service {path}", called.port),
            endpoints,
            is_tcp: called.protocol == PortProtocol::Tcp,
        }))
    }

    /// Resolves a port of `pod`. Defaults to the first port of one of its Services, or else to the first port that the
    /// pod declares.
    fn at_pod(&self, pod: &PodRecord, port: Option<u16>) -> KubernetesTarget {
        let name = &pod.name;
        let Some(mesh) = &pod.mesh else {
            return KubernetesTarget::unknown(format!(
                "the pod {name} is outside the mesh, so no intention applies"
            ));
        };
        if let Some(refusal) = &mesh.refusal {
            return KubernetesTarget::failed(format!("the pod {name} is closed: {refusal}"));
        }
        let Some(address) = pod.address else {
            return KubernetesTarget::failed(format!("the pod {name} has no address yet"));
        };
        let mut names = mesh.services.iter().skip(1).chain(mesh.services.first());
        let Some(port) = port.or_else(|| names.find_map(|own| Some(own.ports.first()?.port)))
        else {
            return KubernetesTarget::unknown(format!(
                "the pod {name} declares no port: write {name}:PORT"
            ));
        };
        let label = format!("port {port} of the pod {name}");
        if mesh.is_gateway || mesh.exceptions.inbound_ports.contains(&port) {
            return KubernetesTarget::unknown(format!(
                "{label} is open to all callers, so no intention applies"
            ));
        }
        let Some(first) = mesh.names_at(port).next() else {
            return KubernetesTarget::failed(format!("{label} has no name in the mesh"));
        };
        let listed = self
            .addresses
            .get(&address)
            .and_then(|ports| ports.iter().find(|own| own.port == port));
        let counted_as = listed
            .map(|own| &own.service)
            .or_else(|| self.routed_pod(address)?.name.as_ref());
        let called = mesh
            .names_at(port)
            .find(|own| Some(&own.name) == counted_as)
            .unwrap_or(first);
        KubernetesTarget::Port(CalledPort {
            service: called.name.clone(),
            outside_pods: 0,
            guards: mesh.names_at(port).map(|own| own.name.clone()).collect(),
            label,
            endpoints: self
                .pod_addresses(address)
                .into_iter()
                .map(|address| SocketAddr::new(address, port))
                .collect(),
            is_tcp: called
                .port(port)
                .is_none_or(|own| own.protocol == PortProtocol::Tcp),
        })
    }
}
