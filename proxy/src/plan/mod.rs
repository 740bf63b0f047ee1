//! Configuration that a control plane sends to the proxies.
//!
//! These types are plain data without sockets, TLS state or counters, so they can be compared with the previous version
//! and sent to another process. [`data_plane`](crate::data_plane) builds the runtime [`config`](crate::config) from
//! them.

mod backend;
mod container;
mod endpoint;
mod exposed;
pub mod external;
pub mod gateway;
mod gateway_pods;
pub mod passthrough;
mod upstream;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_catalog::config_entry::authorization::ExtAuthz;
use weft_catalog::config_entry::filters::RouteFilters;
use weft_catalog::intention::{DefaultPolicy, without_namespaces};
use weft_identity::Secret;
use weft_identity::ca::{SpiffeId, TrustDomain};
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use self::external::{list_authorities, listed_authorities, set_authorities};
use crate::address::{TcpOrUnixAddress, address_from_message};
use crate::control::{self, invalid_value, nanos, socket, spiffe};
use crate::control::{filters, filters_json};
use crate::egress::EgressPlan;
use crate::filter::rate::RateLimitPlan;
use crate::http::settings::HttpSettings;
use crate::intentions::DestinationIntentions;
use crate::jwt::JwtProviderPlan;
use crate::observe::access_log::AccessLogPlan;
use crate::observe::trace::TracePlan;
use crate::plan::external::ExternalServicePlan;
use crate::plan::gateway::GatewayPortPlan;
use crate::plan::passthrough::PassthroughPlan;

pub use self::backend::{BackendPlan, BackendTlsPlan};
pub use self::container::{ContainerPlan, FormerAddress, PodPlan, ProjectPlan};
pub use self::endpoint::{EndpointPlan, EndpointSet};
pub use self::exposed::ExposedPathPlan;
pub use self::gateway_pods::{GatewayPodPlan, GatewayPodsPlan};
pub use self::upstream::{BranchLimits, BranchPlan, TargetPlan, UpstreamPlan, is_server_name};
pub use crate::filter::redirect::RouteResponse;
pub use crate::http::route::{RoutePlan, SplitPlan};

/// Configuration of all proxies on a node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProxySnapshot {
    /// Highest catalog index of any data in this snapshot.
    pub index: u64,
    /// CA roots. `None` until they are available; no service is started before then.
    pub trust: Option<Arc<MeshTrust>>,
    /// One plan for each proxy registered on this node.
    pub services: Vec<Arc<ServicePlan>>,
    /// Filters that select which requests to record. Changing the taps does not affect any connection.
    pub taps: Arc<[v1::RequestTap]>,
    /// Policy for calls to hosts outside the mesh. `None` if no proxy needs the policy or it has not been loaded yet.
    pub egress: Option<Arc<EgressPlan>>,
    /// Peered clusters that this node's services call or are called by.
    pub peers: Vec<Arc<PeerTrustPlan>>,
    pub gateway_pods: GatewayPodsPlan,
}

impl ProxySnapshot {
    /// Serializes the snapshot for another process. The output contains private keys.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        control::SnapshotMessage::from(self).encode_to_vec()
    }

    /// Deserializes a snapshot produced by [`Self::encode`].
    ///
    /// # Errors
    /// Returns an error if the bytes are not a snapshot or contain an invalid value.
    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        control::SnapshotMessage::decode(bytes)
            .map_err(io::Error::other)?
            .try_into()
    }
}

/// Trust bundle of a peered cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerTrustPlan {
    /// Local name of the peer.
    pub name: Arc<str>,
    /// Roots and trust domain of the peer's mesh.
    pub trust: Arc<MeshTrust>,
}

/// Certificates that the proxies of a mesh trust.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MeshTrust {
    /// The trust domain of the mesh that the roots belong to.
    pub domain: TrustDomain,
    /// Root certificates, as PEM.
    pub roots: Vec<String>,
    /// Revocations. A certificate is rejected if it has the given SPIFFE id and was issued before the given time.
    pub cut_offs: Vec<(SpiffeId, UnixMillis)>,
}

/// A service of this node with its proxy.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ServicePlan {
    /// Id of the proxy's registration.
    pub id: String,
    /// Name of the service, not of its proxy.
    pub name: Arc<str>,
    /// Leaf certificate. `None` until it is issued; the service is not started before then.
    pub leaf: Option<LeafPlan>,
    /// Inbound listener, or `None` if the service only makes outbound calls.
    pub inbound: Option<InboundPlan>,
    /// Upstreams of the service. An upstream bound to port 0 has no listener, and receives its traffic through
    /// `captured` or `gateway_ports` instead.
    pub upstreams: Vec<UpstreamPlan>,
    /// Listener address for captured connections, or `None` if transparent capture is disabled.
    pub captured: Option<SocketAddr>,
    /// Container in whose network namespace the application and the `captured` listener run. If `None`, they use this
    /// process's namespace.
    pub container: Option<ContainerPlan>,
    /// Ports on which a gateway accepts connections from outside the mesh.
    pub gateway_ports: Vec<GatewayPortPlan>,
    /// Rate limits for all requests to a gateway. The first matching limit applies.
    pub gateway_rates: Vec<RateLimitPlan>,
    pub exposed: Vec<ExposedPathPlan>,
    /// Listener of a mesh gateway. A mesh gateway only needs a leaf certificate and upstreams if it routes requests
    /// from peers.
    pub passthrough: Option<PassthroughPlan>,
    /// Access log settings, or `None` if access logging is disabled.
    pub log: Option<AccessLogPlan>,
    /// Tracing settings, or `None` if tracing is disabled.
    pub tracing: Option<TracePlan>,
    /// Longest network outage that tunneled connections survive. Zero selects the default.
    pub outage_timeout: Duration,
}

impl ServicePlan {
    /// Returns the address at which the node can reach `port`. For a gateway in a pod this uses the pod's IP, because
    /// the pod has a separate network namespace.
    #[must_use]
    pub fn gateway_address(&self, port: &GatewayPortPlan) -> SocketAddr {
        let pod = self
            .container
            .as_ref()
            .and_then(|container| container.pod.as_ref());
        pod.map_or(port.bind, |pod| {
            SocketAddr::new(pod.address, port.bind.port())
        })
    }

    /// Returns the id of the registration that this plan belongs to. For an external service, this is the terminating
    /// gateway's id.
    #[must_use]
    pub fn registration(&self) -> &str {
        let external = self.inbound.as_ref();
        let external = external.and_then(|inbound| inbound.external.as_ref());
        external.map_or(self.id.as_str(), |external| &*external.gateway)
    }

    /// Returns `true` if this plan has gateway listeners.
    #[must_use]
    pub fn is_gateway(&self) -> bool {
        !self.gateway_ports.is_empty() || self.passthrough.is_some()
    }
}

/// A leaf certificate and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeafPlan {
    /// SPIFFE id in the certificate.
    pub spiffe: SpiffeId,
    /// Serial number as hexadecimal bytes (`aa:bb:…`).
    pub serial: String,
    /// PEM-encoded leaf certificate, followed by the intermediates.
    pub chain: String,
    /// Private key, as PEM.
    pub key: Secret<String>,
}

/// Policy for connections without a client certificate that the OS redirects to the proxy from the application's port.
/// Corresponds to Consul's `MutualTLSMode`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PlaintextPolicy {
    /// Transparent capture is disabled.
    #[default]
    NotCaptured,
    Reject,
    /// Plaintext connections are accepted and counted (permissive mode).
    Accept,
}

/// A service's inbound listener and the policies applied to inbound traffic.
#[derive(Clone, Debug, PartialEq)]
pub struct InboundPlan {
    /// Public address of the proxy.
    pub bind: SocketAddr,
    /// Address on which the application listens.
    pub application: TcpOrUnixAddress,
    /// Named ports of the application; includes the default port if that has a name.
    pub ports: BTreeMap<String, TcpOrUnixAddress>,
    /// Timeout for connecting to the application.
    pub connect_timeout: Duration,
    /// Timeout for the caller's TLS handshake.
    pub handshake_timeout: Duration,
    /// Timeout after which idle connections are closed. Zero disables the timeout.
    pub idle_timeout: Duration,
    pub max_connections: u32,
    pub intentions: DestinationIntentions,
    /// HTTP settings for services that use an HTTP protocol. If `None`, connections are forwarded as TCP.
    pub http: Option<HttpSettings>,
    /// Request rate limits. The first matching limit applies.
    pub rates: Vec<RateLimitPlan>,
    /// Policy for connections to the application's port that have no client certificate.
    pub plaintext: PlaintextPolicy,
    /// Issuers of the tokens that the intentions require.
    pub jwt_providers: Vec<JwtProviderPlan>,
    /// Set if this is an external service linked to a terminating gateway on this node. Traffic is then accepted on the
    /// gateway's ports instead of `bind`, and forwarded to the external instances instead of `application`.
    pub external: Option<ExternalServicePlan>,
    /// Names of the peered clusters that the service is exported to, and that may therefore call it.
    pub peers: Vec<Arc<str>>,
    /// External authorization services that must allow each request or connection. They are checked after the
    /// intentions.
    pub authorizers: Vec<ExtAuthz>,
}

impl From<&MeshTrust> for control::TrustMessage {
    fn from(trust: &MeshTrust) -> Self {
        let revocations = |of_default: bool| {
            let cut_offs = trust
                .cut_offs
                .iter()
                .filter(|(id, _)| control::is_in_default(id) == of_default);
            let cut_offs = cut_offs.map(|(id, at)| control::RevocationMessage {
                spiffe: id.to_string(),
                at_millis: at.get(),
            });
            cut_offs.collect()
        };
        Self {
            domain: trust.domain.to_string(),
            roots: trust.roots.clone(),
            revocations: revocations(true),
            namespaced_revocations: revocations(false),
        }
    }
}

impl TryFrom<control::TrustMessage> for MeshTrust {
    type Error = io::Error;

    fn try_from(message: control::TrustMessage) -> io::Result<Self> {
        let cut_offs = message
            .revocations
            .iter()
            .chain(&message.namespaced_revocations);
        let cut_offs = cut_offs.map(|cut| Ok((spiffe(&cut.spiffe)?, UnixMillis(cut.at_millis))));
        Ok(Self {
            domain: TrustDomain::parse(&message.domain)
                .map_err(|why| invalid_value("trust domain", &why))?,
            roots: message.roots,
            cut_offs: cut_offs.collect::<io::Result<_>>()?,
        })
    }
}

impl From<&PeerTrustPlan> for control::PeerTrustMessage {
    fn from(peer: &PeerTrustPlan) -> Self {
        Self {
            name: peer.name.to_string(),
            trust: Some(control::TrustMessage::from(&*peer.trust)),
        }
    }
}

impl TryFrom<control::PeerTrustMessage> for PeerTrustPlan {
    type Error = io::Error;

    fn try_from(message: control::PeerTrustMessage) -> io::Result<Self> {
        Ok(Self {
            name: message.name.into(),
            trust: Arc::new(MeshTrust::try_from(message.trust.unwrap_or_default())?),
        })
    }
}

impl From<&ServicePlan> for control::ServiceMessage {
    fn from(plan: &ServicePlan) -> Self {
        let leaf = |of_default: bool| {
            let leaf = plan
                .leaf
                .as_ref()
                .filter(|leaf| control::is_in_default(&leaf.spiffe) == of_default);
            leaf.map(|leaf| control::LeafMessage {
                spiffe: leaf.spiffe.to_string(),
                serial: leaf.serial.clone(),
                chain: leaf.chain.clone(),
                key: leaf.key.reveal().clone(),
            })
        };
        Self {
            id: plan.id.clone(),
            name: plan.name.to_string(),
            leaf: leaf(true),
            namespaced_leaf: leaf(false),
            inbound: plan.inbound.as_ref().map(control::InboundMessage::from),
            upstreams: plan
                .upstreams
                .iter()
                .map(control::UpstreamMessage::from)
                .collect(),
            log: plan.log.as_ref().map(control::AccessLogMessage::from),
            tracing: plan.tracing.as_ref().map(control::TracingMessage::from),
            outage_timeout_nanos: nanos(plan.outage_timeout),
            captured: plan
                .captured
                .filter(|_| plan.container.is_none())
                .map(|at| at.to_string())
                .unwrap_or_default(),
            container: plan.container.as_ref().map(Into::into),
            gateway_ports: plan
                .gateway_ports
                .iter()
                .map(control::GatewayPortMessage::from)
                .collect(),
            gateway_rates: plan.gateway_rates.iter().map(Into::into).collect(),
            exposed: plan.exposed.iter().map(Into::into).collect(),
            passthrough: plan
                .passthrough
                .as_ref()
                .map(control::PassthroughMessage::from),
        }
    }
}

impl TryFrom<control::ServiceMessage> for ServicePlan {
    type Error = io::Error;

    fn try_from(message: control::ServiceMessage) -> io::Result<Self> {
        let leaf = message.leaf.or(message.namespaced_leaf).map(|leaf| {
            Ok::<_, io::Error>(LeafPlan {
                spiffe: spiffe(&leaf.spiffe)?,
                serial: leaf.serial,
                chain: leaf.chain,
                key: Secret::new(leaf.key),
            })
        });
        let upstreams = message.upstreams.into_iter().map(UpstreamPlan::try_from);
        Ok(Self {
            id: message.id,
            name: message.name.into(),
            leaf: leaf.transpose()?,
            inbound: message.inbound.map(InboundPlan::try_from).transpose()?,
            upstreams: upstreams.collect::<io::Result<_>>()?,
            log: message.log.map(AccessLogPlan::from),
            tracing: message.tracing.map(TracePlan::from),
            outage_timeout: Duration::from_nanos(message.outage_timeout_nanos),
            captured: match &*message.captured {
                "" => message.container.as_ref().map(|_| ContainerPlan::CAPTURED),
                at => Some(socket(at)?),
            },
            container: message.container.map(TryInto::try_into).transpose()?,
            gateway_ports: message
                .gateway_ports
                .into_iter()
                .map(GatewayPortPlan::try_from)
                .collect::<io::Result<_>>()?,
            gateway_rates: message
                .gateway_rates
                .into_iter()
                .map(TryInto::try_into)
                .collect::<io::Result<_>>()?,
            exposed: message
                .exposed
                .into_iter()
                .map(TryInto::try_into)
                .collect::<io::Result<_>>()?,
            passthrough: message
                .passthrough
                .map(PassthroughPlan::try_from)
                .transpose()?,
        })
    }
}

impl From<&InboundPlan> for control::InboundMessage {
    fn from(plan: &InboundPlan) -> Self {
        let (intentions, namespaced_intentions) = intentions_messages(&plan.intentions);
        let (intentions, guarded_intentions) = if plan.authorizers.is_empty() {
            (intentions, None)
        } else {
            (None, intentions)
        };
        Self {
            bind: plan.bind.to_string(),
            application: Some((&plan.application).into()),
            connect_timeout_nanos: nanos(plan.connect_timeout),
            handshake_timeout_nanos: nanos(plan.handshake_timeout),
            idle_timeout_nanos: nanos(plan.idle_timeout),
            max_connections: plan.max_connections,
            intentions,
            guarded_intentions,
            namespaced_intentions,
            filters_json: filters_json(&RouteFilters {
                authorizers: plan.authorizers.clone(),
                ..RouteFilters::default()
            }),
            http: plan.http.map(control::HttpMessage::from),
            rates: plan
                .rates
                .iter()
                .map(control::RateLimitMessage::from)
                .collect(),
            plaintext: match plan.plaintext {
                PlaintextPolicy::NotCaptured => 0,
                PlaintextPolicy::Reject => 1,
                PlaintextPolicy::Accept => 2,
            },
            ports: plan
                .ports
                .iter()
                .map(|(name, address)| (name.clone(), address.into()))
                .collect(),
            jwt_providers: plan
                .jwt_providers
                .iter()
                .map(control::JwtProviderMessage::from)
                .collect(),
            external: plan
                .external
                .as_ref()
                .map(control::ExternalServiceMessage::from),
            peers: plan.peers.iter().map(ToString::to_string).collect(),
        }
    }
}

impl TryFrom<control::InboundMessage> for InboundPlan {
    type Error = io::Error;

    fn try_from(message: control::InboundMessage) -> io::Result<Self> {
        let intentions = message
            .namespaced_intentions
            .or(message.guarded_intentions)
            .or(message.intentions)
            .unwrap_or_default();
        Ok(Self {
            bind: socket(&message.bind)?,
            application: address_from_message(message.application)?,
            connect_timeout: Duration::from_nanos(message.connect_timeout_nanos),
            handshake_timeout: Duration::from_nanos(message.handshake_timeout_nanos),
            idle_timeout: Duration::from_nanos(message.idle_timeout_nanos),
            max_connections: message.max_connections,
            intentions: DestinationIntentions {
                entries: [
                    entry(intentions.exact)?,
                    entry(intentions.any)?,
                    entry(intentions.every)?,
                ],
                default: if intentions.allow_by_default {
                    DefaultPolicy::Allow
                } else {
                    DefaultPolicy::Deny
                },
                index: intentions.index,
                audits_all: intentions.audits_all,
            },
            http: message.http.map(HttpSettings::from),
            rates: message
                .rates
                .into_iter()
                .map(RateLimitPlan::try_from)
                .collect::<io::Result<_>>()?,
            plaintext: match message.plaintext {
                0 => PlaintextPolicy::NotCaptured,
                2 => PlaintextPolicy::Accept,
                _ => PlaintextPolicy::Reject,
            },
            ports: message
                .ports
                .into_iter()
                .map(|(name, at)| Ok((name, address_from_message(Some(at))?)))
                .collect::<io::Result<_>>()?,
            jwt_providers: message
                .jwt_providers
                .into_iter()
                .map(JwtProviderPlan::from)
                .collect(),
            external: message
                .external
                .map(ExternalServicePlan::try_from)
                .transpose()?,
            peers: message.peers.into_iter().map(Arc::from).collect(),
            authorizers: filters(&message.filters_json)?.authorizers,
        })
    }
}

impl From<&ProxySnapshot> for control::SnapshotMessage {
    fn from(snapshot: &ProxySnapshot) -> Self {
        let services = snapshot.services.iter();
        let mut services: Vec<_> = services
            .map(|plan| control::ServiceMessage::from(&**plan))
            .collect();
        let GatewayPodsPlan { pods, draining } = &snapshot.gateway_pods;
        Self {
            index: snapshot.index,
            gateway_pods: pods.iter().map(Into::into).collect(),
            draining_gateways: draining.iter().map(ToString::to_string).collect(),
            trust: snapshot.trust.as_deref().map(control::TrustMessage::from),
            external_authorities: list_authorities(snapshot, &mut services),
            services,
            taps: snapshot.taps.to_vec(),
            egress: snapshot.egress.as_deref().map(control::EgressMessage::from),
            peers: snapshot
                .peers
                .iter()
                .map(|peer| control::PeerTrustMessage::from(&**peer))
                .collect(),
        }
    }
}

impl TryFrom<control::SnapshotMessage> for ProxySnapshot {
    type Error = io::Error;

    fn try_from(message: control::SnapshotMessage) -> io::Result<Self> {
        let authorities = message.external_authorities.into_iter().map(Arc::from);
        let authorities: Vec<Arc<str>> = authorities.collect();
        let services = message.services.into_iter().map(|one| {
            let listed = listed_authorities(&one, &authorities);
            let mut plan = ServicePlan::try_from(one)?;
            set_authorities(&mut plan, listed);
            Ok(Arc::new(plan))
        });
        Ok(Self {
            index: message.index,
            trust: message
                .trust
                .map(MeshTrust::try_from)
                .transpose()?
                .map(Arc::new),
            services: services.collect::<io::Result<_>>()?,
            taps: message.taps.into(),
            gateway_pods: GatewayPodsPlan::from_messages(
                message.gateway_pods,
                &message.draining_gateways,
            )?,
            egress: message
                .egress
                .map(EgressPlan::try_from)
                .transpose()?
                .map(Arc::new),
            peers: message
                .peers
                .into_iter()
                .map(|peer| peer.try_into().map(Arc::new))
                .collect::<io::Result<_>>()?,
        })
    }
}

/// Encodes the intentions as two messages. The first is for older versions without namespace support. The second
/// contains the complete intentions, and is omitted if it would equal the first.
fn intentions_messages(
    intentions: &DestinationIntentions,
) -> (
    Option<control::IntentionsMessage>,
    Option<control::IntentionsMessage>,
) {
    let message = |entries: &[Option<Arc<ParsedConfigEntry>>; 3]| {
        let [exact, any, every] = entries.each_ref().map(|entry| Some(entry.as_ref()?.row()));
        control::IntentionsMessage {
            exact,
            any,
            every,
            allow_by_default: intentions.default == DefaultPolicy::Allow,
            index: intentions.index,
            audits_all: intentions.audits_all,
        }
    };
    let whole = &intentions.entries;
    if !whole
        .iter()
        .flatten()
        .all(|entry| entry.service_name().is_in_default())
    {
        return (None, Some(message(whole)));
    }
    let of_default = whole
        .each_ref()
        .map(|entry| without_namespaces(entry.as_ref()?));
    (
        Some(message(&of_default)),
        (of_default != *whole).then(|| message(whole)),
    )
}

/// Parses a stored config entry. Unknown fields are rejected, because they might restrict what the entry allows.
fn entry(row: Option<v1::ConfigEntry>) -> io::Result<Option<Arc<ParsedConfigEntry>>> {
    let Some(row) = row else {
        return Ok(None);
    };
    let value =
        serde_json::from_str(&row.json).map_err(|why| invalid_value("config entry", &why))?;
    let mut entry =
        ParsedConfigEntry::parse(&value).map_err(|why| invalid_value("config entry", &why))?;
    entry.create_index = row.create_index;
    entry.modify_index = row.modify_index;
    Ok(Some(Arc::new(entry)))
}
