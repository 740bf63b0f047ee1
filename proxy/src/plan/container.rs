//! The container that a service runs in.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

use ipnet::IpNet;
use weft_pod_records::PodService;
use weft_proto::service_scope::ServiceScope;

use crate::control::{self, invalid_value};

/// The container network in which a proxy captures its application's connections and connects to the application (ADR
/// 55).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerPlan {
    /// Path of the socket of the `weft capture` helper.
    pub helper: PathBuf,
    pub namespace: PathBuf,
    /// IP addresses of the container. Empty for a pod.
    pub addresses: Vec<IpAddr>,
    /// Subnets of the container's networks. Empty if unknown.
    pub subnets: Vec<IpNet>,
    /// Addresses in `subnets` that belonged to containers that have exited. These addresses apply to all containers on
    /// the host.
    pub former_addresses: Vec<FormerAddress>,
    /// True if the container has been sent its stop signal.
    pub is_stopping: bool,
    /// True for a one-off container, which uses its service's identity but is not registered as an instance.
    pub is_one_off: bool,
    /// Compose service name under which the container engine's DNS resolves this container within its project. Empty if
    /// not set.
    pub compose_service: String,
    /// Virtual address of the service, or `None` if not known yet.
    pub virtual_address: Option<Ipv4Addr>,
    /// The hosts that calls to the container's address may reach.
    pub scope: Option<ServiceScope>,
    /// Maps each host address that Docker forwards to a TCP port of the container to that port. Omits public ports.
    pub published_ports: BTreeMap<SocketAddr, u16>,
    /// The container's own DNS server.
    pub resolver: Option<Ipv4Addr>,
    pub agent_dns: Option<SocketAddr>,
    /// DNS domain served by `agent_dns`, in lowercase and without leading or trailing dots.
    pub domain: String,
    /// Project that the container belongs to. If `None`, the container resolves service names in the `default`
    /// namespace.
    pub project: Option<ProjectPlan>,
    pub pod: Option<PodPlan>,
}

/// The address of an exited container, which callers may still have cached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormerAddress {
    pub address: IpAddr,
    /// Key of the service that the address routes to.
    pub service: String,
    pub virtual_address: Option<Ipv4Addr>,
    pub scope: Option<ServiceScope>,
}

/// The Compose project or Kubernetes namespace in which unqualified service names are resolved (ADR 64).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProjectPlan {
    /// Project name, as it appears in the metadata of the project's instances.
    pub name: String,
    /// Mesh namespace of the project, or empty if it has no namespace. Even if set, some or all of the project's
    /// services may be in `default`.
    pub namespace: String,
    /// Service names that belong to the project, even while they have no instances.
    pub services: BTreeSet<String>,
    /// If true, other projects may reach this container by its service name.
    pub is_shared: bool,
    /// The names and scopes of the project's services that have a container on this host, including stopped containers.
    pub host_services: BTreeMap<String, Option<ServiceScope>>,
    /// Scope that this host assumes for instances on other hosts that have no scope.
    pub default_scope: Option<ServiceScope>,
}

/// Settings of one proxy of a pod. A pod has one proxy per service name, and each proxy accepts connections in the
/// pod's network namespace on the pod's own ports (ADR 56).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodPlan {
    pub address: IpAddr,
    /// Address in the other IP family, for a dual-stack pod.
    pub second_address: Option<IpAddr>,
    /// The service name that this proxy serves, and its ports.
    pub name: PodService,
    /// True if the pod's outbound connections use this service name. The proxy for that name owns the sockets in the
    /// pod.
    pub is_caller: bool,
}

impl PodPlan {
    /// Instance label in a server name that marks a connection made directly to a pod's address and port, rather than
    /// to one of its Services.
    pub const ADDRESS_LABEL: &str = "0000000000000000";

    #[must_use]
    pub fn has_address(&self, address: IpAddr) -> bool {
        self.address == address || self.second_address == Some(address)
    }
}

impl ContainerPlan {
    /// Address to which the container's outbound connections are redirected.
    pub const CAPTURED: SocketAddr =
        SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), weft_capture::CALLS_PORT);
    /// Address to which inbound connections to a pod are redirected.
    pub(crate) const CALLERS: SocketAddr = SocketAddr::new(
        IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        weft_capture::CALLERS_PORT,
    );
    /// Address to which the container's DNS queries are redirected.
    pub(crate) const NAMES: SocketAddr =
        SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), weft_capture::DNS_PORT);

    /// Returns `true` if `address` is on one of the container's networks, or if the subnets are unknown.
    pub(crate) fn is_neighbour(&self, address: IpAddr) -> bool {
        self.subnets.is_empty() || self.subnets.iter().any(|subnet| subnet.contains(&address))
    }

    /// Returns `true` if the proxy can present `caller` as the source of a connection to the application's address
    /// `own`. This requires `own` to be the source address of the route to `caller`, so that the packet filter rules
    /// can swap the two addresses.
    pub(crate) fn can_show_caller(&self, caller: IpAddr, own: IpAddr) -> bool {
        match &self.pod {
            Some(pod) => {
                pod.has_address(own)
                    && !matches!(caller, IpAddr::V6(caller) if caller.is_unicast_link_local())
            }
            None => self
                .subnets
                .iter()
                .any(|subnet| subnet.contains(&caller) && subnet.contains(&own)),
        }
    }
}

impl From<&ContainerPlan> for control::ContainerMessage {
    fn from(plan: &ContainerPlan) -> Self {
        let pod = plan.pod.as_ref();
        Self {
            helper: plan.helper.to_string_lossy().into_owned(),
            namespace: plan.namespace.to_string_lossy().into_owned(),
            addresses: plan.addresses.iter().map(ToString::to_string).collect(),
            subnets: plan.subnets.iter().map(ToString::to_string).collect(),
            former_addresses: plan
                .former_addresses
                .iter()
                .map(|former| control::FormerAddressMessage {
                    address: former.address.to_string(),
                    service: former.service.clone(),
                    virtual_address: text_or_empty(former.virtual_address),
                    scope: scope_text(former.scope),
                })
                .collect(),
            is_stopping: plan.is_stopping,
            is_one_off: plan.is_one_off,
            compose_service: plan.compose_service.clone(),
            scope: scope_text(plan.scope),
            published_ports: plan
                .published_ports
                .iter()
                .map(|(outer, port)| (outer.to_string(), u32::from(*port)))
                .collect(),
            resolver: text_or_empty(plan.resolver),
            virtual_address: text_or_empty(plan.virtual_address),
            agent_dns: text_or_empty(plan.agent_dns),
            domain: plan.domain.clone(),
            project: plan.project.clone().map(|project| control::ProjectMessage {
                name: project.name,
                namespace: project.namespace,
                services: project.services.into_iter().collect(),
                is_shared: project.is_shared,
                host_services: project
                    .host_services
                    .into_iter()
                    .map(|(name, scope)| (name, scope_text(scope)))
                    .collect(),
                default_scope: scope_text(project.default_scope),
            }),
            pod_address: text_or_empty(pod.map(|pod| pod.address)),
            pod_second_address: text_or_empty(pod.and_then(|pod| pod.second_address)),
            pod_name_json: text_or_empty(pod.map(|pod| serde_json::json!(pod.name))),
            is_pod_caller: pod.is_some_and(|pod| pod.is_caller),
        }
    }
}

impl TryFrom<control::ContainerMessage> for ContainerPlan {
    type Error = io::Error;

    fn try_from(message: control::ContainerMessage) -> io::Result<Self> {
        let second_address = address(&message.pod_second_address)?;
        let name = match message.pod_name_json.as_str() {
            "" => PodService::default(),
            json => {
                serde_json::from_str(json).map_err(|why| invalid_value("name of a pod", &why))?
            }
        };
        Ok(Self {
            addresses: message
                .addresses
                .iter()
                .map(|text| parsed(text))
                .collect::<io::Result<_>>()?,
            subnets: message
                .subnets
                .iter()
                .map(|text| parsed(text))
                .collect::<io::Result<_>>()?,
            former_addresses: message
                .former_addresses
                .into_iter()
                .map(|former| {
                    Ok(FormerAddress {
                        address: parsed(&former.address)?,
                        virtual_address: address(&former.virtual_address)?,
                        service: former.service,
                        scope: scope(&former.scope)?,
                    })
                })
                .collect::<io::Result<_>>()?,
            is_stopping: message.is_stopping,
            is_one_off: message.is_one_off,
            compose_service: message.compose_service,
            scope: scope(&message.scope)?,
            published_ports: message
                .published_ports
                .iter()
                .map(|(outer, port)| {
                    let port = u16::try_from(*port)
                        .map_err(|why| invalid_value("published port", &why))?;
                    Ok((parsed(outer)?, port))
                })
                .collect::<io::Result<_>>()?,
            resolver: address(&message.resolver)?,
            virtual_address: address(&message.virtual_address)?,
            agent_dns: address(&message.agent_dns)?,
            pod: address(&message.pod_address)?.map(|address| PodPlan {
                address,
                second_address,
                name,
                is_caller: message.is_pod_caller,
            }),
            helper: message.helper.into(),
            namespace: message.namespace.into(),
            domain: message.domain,
            project: message.project.map(ProjectPlan::try_from).transpose()?,
        })
    }
}

impl TryFrom<control::ProjectMessage> for ProjectPlan {
    type Error = io::Error;

    fn try_from(message: control::ProjectMessage) -> io::Result<Self> {
        Ok(Self {
            name: message.name,
            namespace: message.namespace,
            services: message.services.into_iter().collect(),
            is_shared: message.is_shared,
            host_services: message
                .host_services
                .into_iter()
                .map(|(name, text)| Ok((name, scope(&text)?)))
                .collect::<io::Result<_>>()?,
            default_scope: scope(&message.default_scope)?,
        })
    }
}

fn scope_text(scope: Option<ServiceScope>) -> String {
    text_or_empty(scope.map(ServiceScope::as_str))
}

fn scope(text: &str) -> io::Result<Option<ServiceScope>> {
    let scope = (!text.is_empty()).then(|| text.parse::<ServiceScope>());
    scope
        .transpose()
        .map_err(|why| invalid_value("scope of a container", &why))
}

fn text_or_empty(address: Option<impl ToString>) -> String {
    address
        .map(|address| address.to_string())
        .unwrap_or_default()
}

fn address<T: FromStr<Err = std::net::AddrParseError>>(text: &str) -> io::Result<Option<T>> {
    (!text.is_empty()).then(|| parsed(text)).transpose()
}

fn parsed<T: FromStr<Err: std::fmt::Display>>(text: &str) -> io::Result<T> {
    text.parse()
        .map_err(|why| invalid_value("address of a container", &why))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::ServicePlan;

    #[test]
    fn captured_address_is_hidden_from_versions_without_container_support() {
        let container = ContainerPlan {
            helper: "/run/helper".into(),
            namespace: "/run/netns/web".into(),
            addresses: vec![[172, 18, 0, 2].into()],
            virtual_address: Some([240, 0, 0, 1].into()),
            subnets: vec!["172.18.0.0/16".parse().unwrap()],
            former_addresses: vec![FormerAddress {
                address: [172, 18, 0, 3].into(),
                service: "shop/db".to_owned(),
                virtual_address: None,
                scope: Some(ServiceScope::Host),
            }],
            scope: Some(ServiceScope::Cluster),
            published_ports: [(([0, 0, 0, 0], 8080).into(), 80)].into(),
            is_stopping: true,
            is_one_off: true,
            compose_service: "web".to_owned(),
            resolver: None,
            agent_dns: Some(([127, 0, 0, 1], 8600).into()),
            domain: "consul".to_owned(),
            project: Some(ProjectPlan {
                name: "shop".to_owned(),
                namespace: "shop".to_owned(),
                services: ["db".to_owned()].into(),
                is_shared: true,
                host_services: [
                    ("db".to_owned(), Some(ServiceScope::Failover)),
                    ("web".to_owned(), None),
                ]
                .into(),
                default_scope: Some(ServiceScope::Host),
            }),
            pod: Some(PodPlan {
                address: [10, 244, 1, 7].into(),
                second_address: "fd00::7".parse().ok(),
                name: PodService {
                    all_ports_except: Some(vec![80]),
                    ..PodService::default()
                },
                is_caller: true,
            }),
        };
        let plan = ServicePlan {
            captured: Some(ContainerPlan::CAPTURED),
            container: Some(container),
            ..ServicePlan::default()
        };
        let message = control::ServiceMessage::from(&plan);
        assert_eq!(message.captured, "");
        assert_eq!(ServicePlan::try_from(message).unwrap(), plan);
    }
}
