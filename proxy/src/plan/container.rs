//! The container that a service runs in.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

use crate::control::{self, invalid_value};

/// The network in which a proxy receives the calls of its application, and connects to it (ADR 55).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerPlan {
    /// Socket of `weft capture`.
    pub helper: PathBuf,
    pub namespace: PathBuf,
    /// Calls of other containers to these addresses go to `virtual_address`.
    pub addresses: Vec<IpAddr>,
    /// Virtual address of the service; `None`: not known yet.
    pub virtual_address: Option<Ipv4Addr>,
    /// The container's own DNS server.
    pub resolver: Option<Ipv4Addr>,
    pub agent_dns: Option<SocketAddr>,
    /// The domain that `agent_dns` answers, in lowercase and without dots at its ends.
    pub domain: String,
    /// `None`: the names that it looks up are those of `default`.
    pub project: Option<ProjectPlan>,
    pub pod: Option<PodPlan>,
}

/// The Compose project or Kubernetes namespace whose services a name without a namespace means (ADR 64).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProjectPlan {
    /// As in the metadata of its instances.
    pub name: String,
    /// Empty: it has none. Some or all of its services may be in `default` nevertheless.
    pub namespace: String,
    /// Names that the project has even while they have no instance.
    pub services: BTreeSet<String>,
    /// Whether other projects may call this container by the name of its service.
    pub is_shared: bool,
}

/// A pod has a proxy for each of its names. They accept callers in its network, at its own ports (ADR 56).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PodPlan {
    pub address: IpAddr,
    /// Whether the pod makes its calls under this name. The sockets in the pod belong to that proxy.
    pub is_caller: bool,
}

impl ContainerPlan {
    /// Where its connections are redirected to.
    pub const CAPTURED: SocketAddr =
        SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), weft_capture::CALLS_PORT);
    /// Where the connections of a pod's callers are redirected to.
    pub(crate) const CALLERS: SocketAddr = SocketAddr::new(
        IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        weft_capture::CALLERS_PORT,
    );
    /// Where its DNS queries are redirected to.
    pub(crate) const NAMES: SocketAddr =
        SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), weft_capture::DNS_PORT);
}

impl From<&ContainerPlan> for control::ContainerMessage {
    fn from(plan: &ContainerPlan) -> Self {
        Self {
            helper: plan.helper.to_string_lossy().into_owned(),
            namespace: plan.namespace.to_string_lossy().into_owned(),
            addresses: plan.addresses.iter().map(ToString::to_string).collect(),
            resolver: text_or_empty(plan.resolver),
            virtual_address: text_or_empty(plan.virtual_address),
            agent_dns: text_or_empty(plan.agent_dns),
            domain: plan.domain.clone(),
            project: plan.project.clone().map(|project| control::ProjectMessage {
                name: project.name,
                namespace: project.namespace,
                services: project.services.into_iter().collect(),
                is_shared: project.is_shared,
            }),
            pod_address: text_or_empty(plan.pod.map(|pod| pod.address)),
            is_pod_caller: plan.pod.is_some_and(|pod| pod.is_caller),
        }
    }
}

impl TryFrom<control::ContainerMessage> for ContainerPlan {
    type Error = io::Error;

    fn try_from(message: control::ContainerMessage) -> io::Result<Self> {
        Ok(Self {
            addresses: message
                .addresses
                .iter()
                .filter_map(|text| address(text).transpose())
                .collect::<io::Result<_>>()?,
            resolver: address(&message.resolver)?,
            virtual_address: address(&message.virtual_address)?,
            agent_dns: address(&message.agent_dns)?,
            pod: address(&message.pod_address)?.map(|address| PodPlan {
                address,
                is_caller: message.is_pod_caller,
            }),
            helper: message.helper.into(),
            namespace: message.namespace.into(),
            domain: message.domain,
            project: message.project.map(|project| ProjectPlan {
                name: project.name,
                namespace: project.namespace,
                services: project.services.into_iter().collect(),
                is_shared: project.is_shared,
            }),
        })
    }
}

fn text_or_empty(address: Option<impl ToString>) -> String {
    address
        .map(|address| address.to_string())
        .unwrap_or_default()
}

fn address<T: FromStr<Err = std::net::AddrParseError>>(text: &str) -> io::Result<Option<T>> {
    (!text.is_empty())
        .then(|| {
            text.parse()
                .map_err(|why| invalid_value("address of a container", &why))
        })
        .transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::ServicePlan;

    #[test]
    fn a_process_that_does_not_know_containers_captures_nothing_for_them() {
        let container = ContainerPlan {
            helper: "/run/helper".into(),
            namespace: "/run/netns/web".into(),
            addresses: vec![[172, 18, 0, 2].into()],
            virtual_address: Some([240, 0, 0, 1].into()),
            resolver: None,
            agent_dns: Some(([127, 0, 0, 1], 8600).into()),
            domain: "consul".to_owned(),
            project: Some(ProjectPlan {
                name: "shop".to_owned(),
                namespace: "shop".to_owned(),
                services: ["db".to_owned()].into(),
                is_shared: true,
            }),
            pod: Some(PodPlan {
                address: [10, 244, 1, 7].into(),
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
