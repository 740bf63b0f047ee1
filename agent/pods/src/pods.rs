//! Assigns a network namespace to each pod, and computes the proxies and rules for mesh pods.
//!
//! Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use weft_capture::{CALLERS_PORT, CaptureRules, HostPorts, NamespaceAddresses, PodRules};
use weft_config::definition::{
    ContainerNetwork, ContainerOrigin, ContainerProject, PodOrigin, RegistrationSource,
    ServiceDefinition, UnknownKeys,
};
use weft_local::{LocalService, NodePods};
use weft_pod_records::node_files::PodSandbox;
use weft_pod_records::routing::ClusterRouting;
use weft_pod_records::{
    ClusterAddresses, ClusterSettings, GATEWAY_PORT, GatewayKind, MeshPod, NodeRevisions, POD_META,
    PodRecord, PodService,
};
use weft_proto::service_name::ServiceName;

/// Placeholder port for a service name without ports. Such a name still needs a listener, which rejects the pod's other
/// callers or accepts them in permissive mode.
const NO_PORT: u16 = 1;

/// The known pods and settings of a node. Restored after an agent restart, so that no running proxy is removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct KnownPods {
    /// Cluster settings. `None` until they have been read.
    pub(crate) settings: Option<ClusterSettings>,
    pub(crate) addresses: Arc<ClusterAddresses>,
    pub(crate) routing: Arc<ClusterRouting>,
    /// The revision of `addresses` and `routing`.
    pub(crate) shared_revision: u64,
    /// Pod records, keyed by pod UID like `networks`.
    pub(crate) records: BTreeMap<String, PodRecord>,
    pub(crate) networks: BTreeMap<String, (PathBuf, IpAddr)>,
    /// IPv6 addresses of dual-stack pods.
    pub(crate) second_addresses: BTreeMap<String, IpAddr>,
}

impl KnownPods {
    /// Assigns a network namespace to each pod. Matches by IP address only if the CNI plugin has no record of the pod,
    /// because the Kubernetes API may report an address that has since been reassigned.
    pub(crate) fn assign_networks(
        &mut self,
        sandboxes: &BTreeMap<String, PodSandbox>,
        namespaces: Option<&NamespaceAddresses>,
    ) {
        let mut taken: BTreeSet<PathBuf> = sandboxes
            .values()
            .map(|sandbox| sandbox.namespace.clone())
            .collect();
        let before = std::mem::take(&mut self.networks);
        self.second_addresses.clear();
        for (uid, pod) in &self.records {
            let by_address = || {
                let address = pod.address?;
                let kept = before
                    .get(uid)
                    .filter(|(_, was)| *was == address)
                    .map(|(namespace, _)| namespace);
                let Some(namespaces) = namespaces else {
                    return Some((kept?.clone(), address));
                };
                let with_address = namespaces
                    .iter()
                    .filter(|(_, own)| own.contains(&address))
                    .map(|(namespace, _)| namespace);
                let is_claimed = |namespace: &PathBuf| {
                    before
                        .iter()
                        .any(|(other, (was, _))| other != uid && was == namespace)
                };
                // A terminating pod's address may already have been reassigned. However, a pod that was terminating
                // before weft started must still be protected.
                let is_reused = || {
                    self.records
                        .iter()
                        .any(|(other, record)| other != uid && record.address == pod.address)
                };
                let may_have_ended = pod.is_terminating && (!before.is_empty() || is_reused());
                let mut possible = with_address.filter(|namespace| {
                    kept == Some(namespace) || !(may_have_ended || is_claimed(namespace))
                });
                possible
                    .next()
                    .map(|namespace| (namespace.clone(), address))
            };
            let network = match sandboxes.get(uid) {
                Some(sandbox) => sandbox
                    .address
                    .or(sandbox.addresses.first().copied())
                    .or(pod.address)
                    .map(|address| (sandbox.namespace.clone(), address)),
                None => by_address().filter(|(namespace, _)| taken.insert(namespace.clone())),
            };
            let of_sandbox = sandboxes
                .get(uid)
                .filter(|sandbox| sandbox.address.is_some());
            let second = of_sandbox
                .and_then(|sandbox| sandbox.addresses.iter().copied().find(IpAddr::is_ipv6));
            self.second_addresses.extend(
                second
                    .or(pod.second_address)
                    .map(|address| (uid.clone(), address)),
            );
            self.networks
                .extend(network.map(|network| (uid.clone(), network)));
        }
    }

    fn revisions(&self) -> NodeRevisions {
        // A pod without a network has no proxies yet, so nothing can serve its record.
        let changing = (self.records.iter())
            .filter(|(uid, pod)| pod.revision != 0 && self.networks.contains_key(*uid));
        NodeRevisions {
            shared: self.shared_revision,
            pods: changing
                .map(|(uid, pod)| (uid.clone(), pod.revision))
                .collect(),
        }
    }

    /// Builds the proxy registrations of all pods. `helper` is the socket path of `weft capture`.
    pub(crate) fn proxies(&self, helper: &Path, token: &str) -> NodePods {
        let mut pods = NodePods {
            addresses: self.addresses.clone(),
            routing: self.routing.clone(),
            revisions: self.revisions(),
            ..NodePods::default()
        };
        let Some(settings) = &self.settings else {
            return pods;
        };
        for (uid, (namespace, address)) in &self.networks {
            let Some((record, mesh)) = self.records.get(uid).and_then(|record| {
                Some((
                    record,
                    record.mesh.as_ref().filter(|mesh| mesh.refusal.is_none())?,
                ))
            }) else {
                continue;
            };
            for (at, service) in mesh.services.iter().enumerate() {
                let pod = PodOrigin {
                    address: *address,
                    second_address: self.second_addresses.get(uid).copied(),
                    name: service.clone(),
                    is_caller: at == 0,
                    is_permissive: mesh.is_permissive,
                };
                let network = ContainerNetwork {
                    helper: helper.to_owned(),
                    namespace: namespace.clone(),
                    resolver: settings.resolver,
                    project: (!mesh.project.is_empty()).then(|| ContainerProject {
                        name: mesh.project.clone(),
                        namespace: mesh.namespace.clone(),
                        ..ContainerProject::default()
                    }),
                    pod: Some(pod.clone()),
                    ..ContainerNetwork::default()
                };
                let container = Some(Arc::new(ContainerOrigin {
                    id: uid.clone(),
                    network: Some(network),
                    is_one_off: false,
                }));
                for body in registrations(&record.name, mesh, service, &pod) {
                    match ServiceDefinition::parse(&body, UnknownKeys::Ignore) {
                        Ok(ServiceDefinition { service, .. }) => {
                            let local = LocalService {
                                service,
                                token: token.to_owned(),
                                source: RegistrationSource::Api,
                                is_sidecar: false,
                                container: container.clone(),
                            };
                            pods.services
                                .insert(local.service.id.clone(), Arc::new(local));
                        }
                        Err(error) => {
                            tracing::warn!(reason = "container.problem", container.name = %record.name, %error, "cannot create the proxy of a pod")
                        }
                    }
                }
            }
        }
        pods
    }
}

pub(crate) fn capture_rules(mesh: &MeshPod, settings: &ClusterSettings) -> CaptureRules {
    let exceptions = mesh.exceptions.clone();
    CaptureRules {
        resolver: settings.resolver.filter(|_| !mesh.is_draining),
        public_ports: exceptions.inbound_ports,
        excluded_ports: exceptions.outbound_ports,
        excluded_networks: exceptions
            .outbound_networks
            .into_iter()
            .chain(
                settings
                    .api_addresses
                    .iter()
                    .map(|address| (*address).into()),
            )
            .collect(),
        mesh_addresses: Vec::new(),
        host_ports: HostPorts::default(),
        pod: Some(PodRules {
            probe_ports: exceptions.probe_ports,
            excluded_users: exceptions.users,
            refuses_closed_ports: mesh.is_permissive,
            is_draining: mesh.is_draining,
        }),
    }
}

/// Builds the JSON bodies that would register one of a pod's service names and its proxy.
fn registrations(name: &str, mesh: &MeshPod, service: &PodService, pod: &PodOrigin) -> Vec<Value> {
    let key = ServiceName::parse(&service.name);
    let namespace = key.namespace();
    let own = key.name();
    if mesh.is_gateway {
        let (bind, port) = match mesh.gateway_kind {
            GatewayKind::Api => (Ipv4Addr::UNSPECIFIED.into(), CALLERS_PORT),
            GatewayKind::Mesh | GatewayKind::Terminating => (pod.address, GATEWAY_PORT),
        };
        let config = json!({"builtin_proxy": true, "bind_address": bind});
        let kind = mesh.gateway_kind.service_kind();
        return vec![
            json!({"Kind": kind, "Namespace": namespace, "ID": service.id, "Name": own, "Address": pod.address, "Port": port, "Proxy": {"Config": config}}),
        ];
    }
    let ports: Vec<_> = service
        .ports
        .iter()
        .enumerate()
        .map(|(at, port)| json!({"Name": port.name, "Port": port.port, "Default": at == 0}))
        .collect();
    let mut proxy = json!({
        "DestinationServiceName": own, "DestinationServiceID": service.id, "Mode": "transparent", "Config": {"builtin_proxy": true},
        "LocalServiceAddress": pod.address, "LocalServicePort": service.ports.first().map_or(NO_PORT, |port| port.port),
    });
    if pod.is_caller {
        let upstreams = mesh.upstreams.iter().map(|upstream| {
            let mut body = json!(upstream);
            let called = ServiceName::parse(&upstream.destination_name);
            // Set the namespace explicitly, because it would otherwise default to the pod's namespace.
            if !(called.is_in_default() && key.is_in_default()) {
                body["DestinationName"] = called.name().into();
                body["DestinationNamespace"] = called.namespace().into();
            }
            body
        });
        proxy["Upstreams"] = upstreams.collect();
    }
    vec![
        json!({"Namespace": namespace, "ID": service.id, "Name": own, "Address": pod.address, "Ports": ports}),
        json!({
            "Kind": "connect-proxy", "Namespace": namespace, "ID": format!("{}-sidecar-proxy", service.id), "Name": format!("{own}-sidecar-proxy"),
            "Address": pod.address, "Port": CALLERS_PORT, "Meta": {POD_META: name}, "Proxy": proxy,
        }),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 244, 1, 7);

    fn known(uids: &[&str]) -> KnownPods {
        let record = PodRecord {
            address: Some(ADDRESS.into()),
            ..PodRecord::default()
        };
        KnownPods {
            records: uids
                .iter()
                .map(|uid| ((*uid).to_owned(), record.clone()))
                .collect(),
            ..KnownPods::default()
        }
    }

    fn owners(known: &KnownPods) -> Vec<&str> {
        known.networks.keys().map(String::as_str).collect()
    }

    #[test]
    fn stale_pod_address_does_not_match_other_pod_network() {
        let mut known = known(&["before", "now"]);
        let sandbox = PodSandbox {
            namespace: "a".into(),
            address: Some(ADDRESS.into()),
            ..PodSandbox::default()
        };
        known.assign_networks(
            &[("now".to_owned(), sandbox)].into(),
            Some(&vec![("a".into(), vec![ADDRESS.into()])]),
        );
        assert_eq!(owners(&known), ["now"]);
    }

    #[test]
    fn ipv6_address_is_read_from_sandbox_before_api_reports_address() {
        let ipv6: IpAddr = "fd00::7".parse().unwrap();
        let mut known = known(&["both", "only"]);
        let sandbox = |ipv4: Option<IpAddr>| PodSandbox {
            address: ipv4,
            addresses: [ipv6].into_iter().chain(ipv4).collect(),
            ..PodSandbox::default()
        };
        known.assign_networks(
            &[
                ("both".to_owned(), sandbox(Some(ADDRESS.into()))),
                ("only".to_owned(), sandbox(None)),
            ]
            .into(),
            None,
        );
        assert_eq!(
            [known.networks["both"].1, known.networks["only"].1],
            [ADDRESS.into(), ipv6]
        );
        assert_eq!(known.second_addresses, [("both".to_owned(), ipv6)].into());
    }

    #[test]
    fn already_terminating_pod_is_matched_unless_address_is_reused() {
        for (uids, owner) in [(&["ending"][..], "ending"), (&["ending", "new"], "new")] {
            let mut known = known(uids);
            known.records.get_mut("ending").unwrap().is_terminating = true;
            known.assign_networks(
                &BTreeMap::new(),
                Some(&vec![("a".into(), vec![ADDRESS.into()])]),
            );
            assert_eq!(owners(&known), [owner]);
        }
    }

    #[test]
    fn terminating_pod_keeps_network_but_is_never_reassigned() {
        let mut known = known(&["old"]);
        let mut assign = |namespace: Option<&str>| {
            known.assign_networks(
                &BTreeMap::new(),
                namespace
                    .map(|path| vec![(path.into(), vec![ADDRESS.into()])])
                    .as_ref(),
            );
            known
                .records
                .values_mut()
                .for_each(|pod| pod.is_terminating = true);
            owners(&known).len()
        };
        assert_eq!(
            [
                assign(Some("a")),
                assign(Some("a")),
                assign(None),
                assign(Some("b"))
            ],
            [1, 1, 1, 0]
        );
    }

    #[test]
    fn pod_services_and_upstreams_preserve_namespaces() {
        let services = ["staging/web", "front"].map(|name| json!({"Id": "pod", "Name": name}));
        let upstreams = ["ledger", "staging/db"]
            .map(|name| json!({"DestinationName": name, "LocalBindPort": name.len()}));
        let mesh = json!({"Services": services, "Upstreams": upstreams});
        let known = json!({"Settings": {}, "Records": {"pod": {"NamespacedMesh": mesh}}, "Networks": {"pod": ["a", ADDRESS]}});
        let pods = serde_json::from_value::<KnownPods>(known)
            .unwrap()
            .proxies(Path::new(""), "");
        let ids = [
            "pod",
            "pod-sidecar-proxy",
            "staging/pod",
            "staging/pod-sidecar-proxy",
        ];
        assert!(pods.services.keys().eq(ids));
        let proxy: Value = serde_json::from_str(&pods.services[ids[3]].service.proxy_json).unwrap();
        let called = |at: usize| &proxy["Upstreams"][at]["DestinationName"];
        assert_eq!(
            [&proxy["DestinationServiceName"], called(0), called(1)],
            ["staging/web", "ledger", "staging/db"]
        );
    }

    #[test]
    fn pod_has_one_proxy_per_name_unless_rejected() {
        let mut known = KnownPods {
            settings: Some(ClusterSettings::default()),
            ..known(&["pod"])
        };
        known
            .networks
            .insert("pod".to_owned(), ("a".into(), ADDRESS.into()));
        let services = ["account", "web"].map(|name| PodService {
            id: format!("pod-{name}"),
            name: name.to_owned(),
            ..PodService::default()
        });
        let mut ids = |refusal: Option<&str>| {
            let mesh = MeshPod {
                services: services.to_vec(),
                refusal: refusal.map(str::to_owned),
                ..MeshPod::default()
            };
            known.records.get_mut("pod").unwrap().mesh = Some(mesh);
            known
                .proxies(Path::new(""), "")
                .services
                .into_keys()
                .filter(|id| id.ends_with("proxy"))
                .collect::<Vec<_>>()
        };
        assert_eq!(
            ids(None),
            ["pod-account-sidecar-proxy", "pod-web-sidecar-proxy"]
        );
        assert!(ids(Some("the name is taken")).is_empty());
    }
}
