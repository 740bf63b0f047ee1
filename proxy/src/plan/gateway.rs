//! Gateway listener configuration sent by the control plane: ports, certificates, and the upstream that serves each
//! host.
//!
//! Routes are part of the gateway's upstreams ([`UpstreamPlan`](crate::plan::UpstreamPlan)). They are bound to
//! listeners by `weft_catalog::gateway`.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use weft_identity::Secret;

use crate::control::{self, socket};
use crate::http::settings::HttpSettings;
use crate::jwt::JwtProviderPlan;

/// A port at which a gateway accepts connections from outside the mesh.
#[derive(Clone, Debug, PartialEq)]
pub struct GatewayPortPlan {
    pub bind: SocketAddr,
    pub acme: AcmeAnswersPlan,
    /// Listeners that share this port, distinguished by host name. With TLS, the server name (SNI) selects the
    /// listener.
    pub listeners: Vec<GatewayListenerPlan>,
    /// HTTP settings. If `None`, connections are forwarded as TCP to the first host of the first listener.
    pub http: Option<HttpSettings>,
    pub client_addresses: ClientAddressPlan,
    /// Maximum size of a request head in bytes. Zero selects the default.
    pub head_bytes_max: u32,
    /// Issuers of the tokens that the gateway's routes require.
    pub jwt_providers: Vec<JwtProviderPlan>,
}

/// A listener of a gateway's config entry.
#[derive(Clone, Debug, PartialEq)]
pub struct GatewayListenerPlan {
    /// Name of the listener in the config entry. Ingress gateways use the port number as the name.
    pub name: Arc<str>,
    /// Host name pattern: `*`, `*.example.com` or `api.example.com`.
    pub hostname: String,
    /// TLS settings, or `None` for a plaintext listener.
    pub tls: Option<GatewayTlsPlan>,
    /// Virtual hosts, ordered from the most specific host name to the least specific.
    pub hosts: Vec<GatewayHostPlan>,
    /// Whether to redirect requests to HTTPS (status 308) when a TLS listener serves the same host.
    pub redirects_to_https: bool,
    /// Enables TLS passthrough: connections are routed by SNI without terminating TLS. In this mode `tls` contains no
    /// certificate.
    pub passes_tls: bool,
}

/// Maps a host name to the upstream that serves its requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewayHostPlan {
    /// Host name pattern without a port: `*`, `*.example.com` or `api.example.com`.
    pub hostname: String,
    /// Name of one of the gateway's upstreams.
    pub upstream: Arc<str>,
}

/// TLS settings of a listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GatewayTlsPlan {
    /// Server certificates, selected by SNI. An exact match is preferred, then the longest wildcard match. The first
    /// certificate is the fallback.
    pub certificates: Vec<GatewayCertificatePlan>,
    /// CA certificates (without a key) for verifying clients. If set, clients must present a certificate issued by one
    /// of these CAs. If `None`, no client certificate is required.
    pub client_authority: Option<GatewayCertificatePlan>,
    /// Whether TLS 1.2 is accepted too.
    pub accepts_tls12: bool,
    /// Whether TLS 1.3 is accepted.
    pub accepts_tls13: bool,
    /// Accepted cipher suites, using Consul's names (`TLS_ECDHE_…`). If empty, all secure suites are accepted.
    pub cipher_suites: Vec<String>,
}

/// A certificate chain and key loaded from a config entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewayCertificatePlan {
    /// Kind and name of the config entry, used in log and error messages.
    pub source: String,
    /// PEM-encoded certificate, followed by the intermediates.
    pub chain: String,
    /// PEM-encoded private key.
    pub key: Secret<String>,
}

/// Settings for determining the real client address behind load balancers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientAddressPlan {
    /// Networks (e.g. `10.0.0.0/8`) from which `x-forwarded-…` headers and PROXY protocol headers are trusted.
    pub trusted_proxies: Vec<String>,
    /// Whether connections from `trusted_proxies` begin with a PROXY protocol header (version 1 or 2).
    pub has_proxy_protocol: bool,
}

/// ACME challenge responses with which a gateway proves to a CA that it serves a host. Both maps are keyed by host
/// name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AcmeAnswersPlan {
    /// Account key thumbprints for HTTP-01 challenges (RFC 8555 §8.3).
    pub accounts: BTreeMap<String, String>,
    /// SHA-256 digests of the responses to TLS-ALPN-01 challenges (RFC 8737).
    pub tls_answers: BTreeMap<String, Vec<u8>>,
}

impl From<&GatewayPortPlan> for control::GatewayPortMessage {
    fn from(plan: &GatewayPortPlan) -> Self {
        Self {
            bind: plan.bind.to_string(),
            acme_accounts: plan.acme.accounts.clone(),
            acme_tls_answers: plan.acme.tls_answers.clone(),
            listeners: plan
                .listeners
                .iter()
                .map(control::GatewayListenerMessage::from)
                .collect(),
            http: plan.http.map(control::HttpMessage::from),
            trusted_proxies: plan.client_addresses.trusted_proxies.clone(),
            has_proxy_protocol: plan.client_addresses.has_proxy_protocol,
            head_bytes_max: plan.head_bytes_max,
            jwt_providers: plan
                .jwt_providers
                .iter()
                .map(control::JwtProviderMessage::from)
                .collect(),
        }
    }
}

impl TryFrom<control::GatewayPortMessage> for GatewayPortPlan {
    type Error = io::Error;

    fn try_from(message: control::GatewayPortMessage) -> io::Result<Self> {
        Ok(Self {
            bind: socket(&message.bind)?,
            acme: AcmeAnswersPlan {
                accounts: message.acme_accounts,
                tls_answers: message.acme_tls_answers,
            },
            listeners: message
                .listeners
                .into_iter()
                .map(GatewayListenerPlan::from)
                .collect(),
            http: message.http.map(HttpSettings::from),
            client_addresses: ClientAddressPlan {
                trusted_proxies: message.trusted_proxies,
                has_proxy_protocol: message.has_proxy_protocol,
            },
            head_bytes_max: message.head_bytes_max,
            jwt_providers: message
                .jwt_providers
                .into_iter()
                .map(JwtProviderPlan::from)
                .collect(),
        })
    }
}

impl From<&GatewayListenerPlan> for control::GatewayListenerMessage {
    fn from(plan: &GatewayListenerPlan) -> Self {
        let hosts = plan.hosts.iter().map(|host| control::GatewayHostMessage {
            hostname: host.hostname.clone(),
            upstream: host.upstream.to_string(),
        });
        Self {
            name: plan.name.to_string(),
            hostname: plan.hostname.clone(),
            tls: plan.tls.as_ref().map(control::GatewayTlsMessage::from),
            hosts: hosts.collect(),
            redirects_to_https: plan.redirects_to_https,
            passes_tls: plan.passes_tls,
        }
    }
}

impl From<control::GatewayListenerMessage> for GatewayListenerPlan {
    fn from(message: control::GatewayListenerMessage) -> Self {
        let hosts = message.hosts.into_iter().map(|host| GatewayHostPlan {
            hostname: host.hostname,
            upstream: host.upstream.into(),
        });
        Self {
            name: message.name.into(),
            hostname: message.hostname,
            tls: message.tls.map(GatewayTlsPlan::from),
            hosts: hosts.collect(),
            redirects_to_https: message.redirects_to_https,
            passes_tls: message.passes_tls,
        }
    }
}

impl From<&GatewayCertificatePlan> for control::GatewayCertificateMessage {
    fn from(plan: &GatewayCertificatePlan) -> Self {
        Self {
            source: plan.source.clone(),
            chain: plan.chain.clone(),
            key: plan.key.reveal().clone(),
        }
    }
}

impl From<control::GatewayCertificateMessage> for GatewayCertificatePlan {
    fn from(message: control::GatewayCertificateMessage) -> Self {
        Self {
            source: message.source,
            chain: message.chain,
            key: Secret::new(message.key),
        }
    }
}

impl From<&GatewayTlsPlan> for control::GatewayTlsMessage {
    fn from(plan: &GatewayTlsPlan) -> Self {
        let all = plan
            .certificates
            .iter()
            .map(control::GatewayCertificateMessage::from)
            .collect();
        let (certificates, guarded_certificates) = match &plan.client_authority {
            None => (all, Vec::new()),
            Some(_) => (Vec::new(), all),
        };
        Self {
            certificates,
            client_authority: plan
                .client_authority
                .as_ref()
                .map(control::GatewayCertificateMessage::from),
            guarded_certificates,
            accepts_tls12: plan.accepts_tls12,
            accepts_tls13: plan.accepts_tls13,
            cipher_suites: plan.cipher_suites.clone(),
        }
    }
}

impl From<control::GatewayTlsMessage> for GatewayTlsPlan {
    fn from(message: control::GatewayTlsMessage) -> Self {
        let certificates = match message.client_authority {
            None => message.certificates,
            Some(_) => message.guarded_certificates,
        };
        Self {
            certificates: certificates
                .into_iter()
                .map(GatewayCertificatePlan::from)
                .collect(),
            client_authority: message.client_authority.map(GatewayCertificatePlan::from),
            accepts_tls12: message.accepts_tls12,
            accepts_tls13: message.accepts_tls13,
            cipher_suites: message.cipher_suites,
        }
    }
}
