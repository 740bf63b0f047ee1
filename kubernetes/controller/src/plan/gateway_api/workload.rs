//! Builds the Deployment and the Service of a Gateway. The Gateway's pods only provide a network namespace, in which
//! the node's proxy listens.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec};
use k8s_openapi::api::core::v1::{
    Capabilities, Container, Lifecycle, LifecycleHandler, PodSecurityContext, PodSpec,
    PodTemplateSpec, Probe, SeccompProfile, SecurityContext, Service, ServicePort, ServiceSpec,
    SleepAction, Sysctl, TCPSocketAction,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta, OwnerReference};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::{GATEWAY_GROUP, GATEWAY_LABEL};
use crate::objects::TextMap;
use crate::objects::gateway_api::WatchedGateway;
use crate::plan::content_hash;

const SERVICE_TYPE_ANNOTATION: &str = "weft/service-type";
/// Length to which long names are truncated. This leaves room for a hash within Kubernetes' limit of 63 bytes.
const NAME_BYTES_KEPT: usize = 40;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct GatewayWorkload {
    pub(crate) deployment: Deployment,
    pub(crate) service: Service,
}

impl GatewayWorkload {
    pub(super) fn new(gateway: &WatchedGateway, ports: &BTreeSet<u16>, image: &str) -> Self {
        let own = &gateway.metadata;
        let selector = TextMap::from([(GATEWAY_LABEL.to_owned(), own.uid.clone())]);
        let mut labels = gateway.spec.infrastructure.labels.clone();
        labels.extend(selector.clone());
        labels.insert(
            format!("{GATEWAY_GROUP}/gateway-name"),
            short_name(&own.name),
        );
        let pod_metadata = ObjectMeta {
            labels: Some(labels),
            annotations: Some(gateway.spec.infrastructure.annotations.clone()),
            ..Default::default()
        };
        let metadata = ObjectMeta {
            name: Some(object_name(gateway)),
            owner_references: Some(vec![OwnerReference {
                api_version: gateway.api_version.clone(),
                kind: gateway.kind.clone(),
                name: own.name.clone(),
                uid: own.uid.clone(),
                ..Default::default()
            }]),
            ..pod_metadata.clone()
        };
        let deployment = DeploymentSpec {
            selector: LabelSelector {
                match_labels: Some(selector.clone()),
                ..Default::default()
            },
            template: PodTemplateSpec {
                metadata: Some(pod_metadata),
                spec: Some(pod(image, ports.first().copied().unwrap_or_default())),
            },
            ..Default::default()
        };
        let ports = ports.iter().map(|&port| ServicePort {
            name: Some(format!("port-{port}")),
            port: port.into(),
            ..Default::default()
        });
        let kind = own.annotations.get(SERVICE_TYPE_ANNOTATION);
        let service = ServiceSpec {
            type_: Some(kind.map_or("LoadBalancer", String::as_str).to_owned()),
            selector: Some(selector),
            ports: Some(ports.collect()),
            ..Default::default()
        };
        Self {
            deployment: Deployment {
                metadata: metadata.clone(),
                spec: Some(deployment),
                status: None,
            },
            service: Service {
                metadata,
                spec: Some(service),
                status: None,
            },
        }
    }
}

fn pod(image: &str, probe_port: u16) -> PodSpec {
    let container = Container {
        name: "gateway".to_owned(),
        image: Some(image.to_owned()),
        command: Some(vec!["/weft-kubernetes".to_owned(), "sleep".to_owned()]),
        readiness_probe: Some(Probe {
            tcp_socket: Some(TCPSocketAction {
                port: IntOrString::Int(probe_port.into()),
                host: None,
            }),
            period_seconds: Some(2),
            timeout_seconds: Some(2),
            ..Default::default()
        }),
        // Delay termination until load balancers have stopped sending requests to the pod.
        lifecycle: Some(Lifecycle {
            pre_stop: Some(LifecycleHandler {
                sleep: Some(SleepAction { seconds: 10 }),
                ..Default::default()
            }),
            ..Default::default()
        }),
        security_context: Some(SecurityContext {
            allow_privilege_escalation: Some(false),
            read_only_root_filesystem: Some(true),
            capabilities: Some(Capabilities {
                drop: Some(vec!["ALL".to_owned()]),
                add: None,
            }),
            ..Default::default()
        }),
        ..Default::default()
    };
    PodSpec {
        automount_service_account_token: Some(false),
        containers: vec![container],
        security_context: Some(PodSecurityContext {
            run_as_non_root: Some(true),
            run_as_user: Some(65_532),
            seccomp_profile: Some(SeccompProfile {
                type_: "RuntimeDefault".to_owned(),
                ..Default::default()
            }),
            // Allow unprivileged binding of ports below 1024, because the proxy lacks `CAP_NET_BIND_SERVICE`.
            sysctls: Some(vec![Sysctl {
                name: "net.ipv4.ip_unprivileged_port_start".to_owned(),
                value: "0".to_owned(),
            }]),
            ..Default::default()
        }),
        ..Default::default()
    }
}

pub(super) fn short_name(name: &str) -> String {
    match name
        .get(..NAME_BYTES_KEPT)
        .filter(|kept| kept.len() < name.len())
    {
        Some(kept) => format!("{kept}-{}", &content_hash(&name)[..8]),
        None => name.to_owned(),
    }
}

/// Returns the name of a Gateway's Deployment and Service.
pub(super) fn object_name(gateway: &WatchedGateway) -> String {
    format!(
        "weft-{}",
        short_name(&gateway.metadata.name).replace('.', "-")
    )
}
