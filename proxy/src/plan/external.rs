//! Configuration that a terminating gateway needs to call services outside the mesh: their instances and TLS settings.
//!
//! The control plane resolves host names and reads files before sending the plan, so this module performs no I/O.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use weft_identity::Secret;

use super::upstream::POLICIES;
use crate::balance::BalancingPolicy;
use crate::control::{self, socket};
use crate::http::route::RequestHashPolicy;
use crate::plan::{ProxySnapshot, ServicePlan};

/// A service outside the mesh that a terminating gateway of this node is linked to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalServicePlan {
    /// Id of the gateway's registration.
    pub gateway: Arc<str>,
    /// Addresses on which the gateway accepts connections. They are shared by all services of the gateway, and the
    /// server name (SNI) selects the service.
    pub ports: Vec<SocketAddr>,
    pub instances: Vec<ExternalInstancePlan>,
    /// TLS settings for connecting to the service. If `None`, bytes are forwarded without adding TLS.
    pub tls: Option<ExternalTlsPlan>,
    /// Whether to rewrite the request's host to the instance's host name.
    pub rewrites_host: bool,
    /// Name of the subset that `instances` belong to, which callers select through the SNI. Empty if `instances`
    /// contains all instances of the service.
    pub subset: String,
    pub policy: BalancingPolicy,
    /// Parts of a request that are hashed to choose an instance.
    pub hash: Vec<RequestHashPolicy>,
}

/// An instance of a service outside the mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalInstancePlan {
    pub address: SocketAddr,
    /// Relative weight, usually 1. Instances with weight 0 are never selected.
    pub weight: u32,
    /// Host name that resolved to `address`. Empty if the instance was registered with an IP address.
    pub hostname: String,
}

/// TLS settings for connections from a gateway to an external service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalTlsPlan {
    /// PEM-encoded certificates of the trusted CAs.
    pub authorities: Arc<str>,
    /// Client certificate that the gateway presents to the service, if any.
    pub certificate: Option<ClientCertificatePlan>,
    /// Expected name in the service's certificate. If empty, the instance's host name or address is expected.
    pub server_name: String,
}

/// A client certificate with its private key, both PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificatePlan {
    pub chain: String,
    pub key: Secret<String>,
}

impl From<&ExternalServicePlan> for control::ExternalServiceMessage {
    fn from(plan: &ExternalServicePlan) -> Self {
        let policy = POLICIES.iter().find(|(_, policy)| *policy == plan.policy);
        let instances = plan.instances.iter();
        let instances = instances.map(|instance| control::ExternalInstanceMessage {
            address: instance.address.to_string(),
            weight: instance.weight,
            hostname: instance.hostname.clone(),
        });
        Self {
            gateway: plan.gateway.to_string(),
            ports: plan.ports.iter().map(ToString::to_string).collect(),
            instances: instances.collect(),
            tls: plan.tls.as_ref().map(control::ExternalTlsMessage::from),
            rewrites_host: plan.rewrites_host,
            subset: plan.subset.clone(),
            hash: plan.hash.iter().map(Into::into).collect(),
            policy: policy.map_or("", |(word, _)| word).to_owned(),
        }
    }
}

impl TryFrom<control::ExternalServiceMessage> for ExternalServicePlan {
    type Error = io::Error;

    fn try_from(message: control::ExternalServiceMessage) -> io::Result<Self> {
        let policy = POLICIES.iter().find(|(word, _)| *word == message.policy);
        let ports = message.ports.iter().map(|port| socket(port));
        let instances = message.instances.into_iter().map(|instance| {
            Ok::<_, io::Error>(ExternalInstancePlan {
                address: socket(&instance.address)?,
                weight: instance.weight,
                hostname: instance.hostname,
            })
        });
        Ok(Self {
            gateway: message.gateway.into(),
            ports: ports.collect::<io::Result<_>>()?,
            instances: instances.collect::<io::Result<_>>()?,
            tls: message.tls.map(ExternalTlsPlan::from),
            rewrites_host: message.rewrites_host,
            subset: message.subset,
            hash: message.hash.into_iter().map(Into::into).collect(),
            policy: policy.map(|(_, policy)| *policy).unwrap_or_default(),
        })
    }
}

impl From<&ExternalTlsPlan> for control::ExternalTlsMessage {
    fn from(plan: &ExternalTlsPlan) -> Self {
        let own = plan.certificate.as_ref();
        Self {
            // The index is filled in later by `list_authorities`.
            authorities: 0,
            chain: own.map(|own| own.chain.clone()).unwrap_or_default(),
            key: own.map(|own| own.key.reveal().clone()).unwrap_or_default(),
            server_name: plan.server_name.clone(),
        }
    }
}

impl From<control::ExternalTlsMessage> for ExternalTlsPlan {
    fn from(message: control::ExternalTlsMessage) -> Self {
        Self {
            // The CA certificates are filled in later by `set_authorities`.
            authorities: Arc::default(),
            certificate: (!message.chain.is_empty()).then(|| ClientCertificatePlan {
                chain: message.chain,
                key: Secret::new(message.key),
            }),
            server_name: message.server_name,
        }
    }
}

/// Returns the deduplicated CA bundles of all services, and stores the index of each service's bundle in its message.
pub(super) fn list_authorities(
    snapshot: &ProxySnapshot,
    messages: &mut [control::ServiceMessage],
) -> Vec<String> {
    let mut listed: Vec<Arc<str>> = Vec::new();
    for (plan, message) in snapshot.services.iter().zip(messages) {
        let plan = plan.inbound.as_ref().and_then(|one| one.external.as_ref());
        let message = message.inbound.as_mut();
        let message = message.and_then(|inbound| inbound.external.as_mut()?.tls.as_mut());
        if let (Some(tls), Some(message)) = (plan.and_then(|plan| plan.tls.as_ref()), message) {
            let known = listed.iter().position(|known| *known == tls.authorities);
            let index = known.unwrap_or_else(|| {
                listed.push(tls.authorities.clone());
                listed.len() - 1
            });
            message.authorities = u32::try_from(index).unwrap_or(u32::MAX);
        }
    }
    listed.iter().map(ToString::to_string).collect()
}

/// Looks up a service's CA bundle in `listed`. Returns `None` if the service has no bundle.
pub(super) fn listed_authorities(
    message: &control::ServiceMessage,
    listed: &[Arc<str>],
) -> Option<Arc<str>> {
    let external = message.inbound.as_ref()?.external.as_ref()?;
    let index = usize::try_from(external.tls.as_ref()?.authorities).ok()?;
    listed.get(index).cloned()
}

/// Stores the CA bundle in the service's TLS settings. If the bundle is missing, the service cannot be called.
pub(super) fn set_authorities(plan: &mut ServicePlan, authorities: Option<Arc<str>>) {
    let inbound = plan.inbound.as_mut();
    let tls = inbound.and_then(|inbound| inbound.external.as_mut()?.tls.as_mut());
    if let (Some(tls), Some(authorities)) = (tls, authorities) {
        tls.authorities = authorities;
    }
}
