//! Validates the listeners of a Gateway, and determines which routes may attach to them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kube::core::{Selector, SelectorExt as _};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use weft_catalog::config_entry::gateway_certificate::GatewayCertificate;

use super::{GATEWAY_GROUP, GatewayApi};
use crate::objects::gateway_api::{
    CoreReference, GatewayListenerSpec, WatchedGateway, WatchedRoute,
};
use crate::objects::{ClusterObjects, TextMap};
use crate::plan::ObjectProblem;

const ROUTE_KINDS: [&str; 2] = ["HTTPRoute", "GRPCRoute"];

pub(super) struct PlannedGateway<'a> {
    pub(super) gateway: &'a WatchedGateway,
    pub(super) listeners: Vec<PlannedListener<'a>>,
}

pub(super) struct PlannedListener<'a> {
    pub(super) spec: &'a GatewayListenerSpec,
    /// The route kinds that the listener accepts.
    pub(super) kinds: Vec<&'static str>,
    pub(super) refusal: Option<ObjectProblem>,
    /// The problem to report if `allowedRoutes` lists an unsupported route kind.
    pub(super) wrong_kind: Option<ObjectProblem>,
    pub(super) certificates: Result<Vec<GatewayCertificate>, ObjectProblem>,
}

impl<'a> PlannedGateway<'a> {
    pub(super) fn read(
        gateway: &'a WatchedGateway,
        api: &GatewayApi<'a>,
        objects: &ClusterObjects,
    ) -> Self {
        let mut listeners: Vec<PlannedListener<'_>> = Vec::new();
        for spec in &gateway.spec.listeners {
            let is_supported = matches!(spec.protocol.as_str(), "HTTP" | "HTTPS")
                && spec.tls.mode != "Passthrough";
            let conflicting = listeners.iter().find(|other| {
                other.refusal.is_none()
                    && other.spec.port == spec.port
                    && other.spec.protocol != spec.protocol
            });
            let refusal = match conflicting {
                _ if !is_supported => Some((
                    "UnsupportedProtocol",
                    "weft supports only HTTP and HTTPS listeners".to_owned(),
                )),
                // Ignoring `tls.frontend` would admit clients without the required client certificate.
                _ if spec.protocol == "HTTPS" && gateway.spec.tls.frontend.is_some() => Some((
                    "UnsupportedValue",
                    "tls.frontend is not supported".to_owned(),
                )),
                conflicting => conflicting.map(|conflicting| {
                    (
                        "PortUnavailable",
                        format!(
                            "the listener {} has this port, with another protocol",
                            conflicting.spec.name
                        ),
                    )
                }),
            };
            let named: Vec<_> = spec
                .allowed_routes
                .kinds
                .iter()
                .map(|one| {
                    (
                        one.group.as_deref().unwrap_or(GATEWAY_GROUP),
                        one.kind.as_str(),
                    )
                })
                .collect();
            let kinds = ROUTE_KINDS
                .into_iter()
                .filter(|kind| {
                    is_supported && (named.is_empty() || named.contains(&(GATEWAY_GROUP, kind)))
                })
                .collect();
            let wrong = named
                .iter()
                .find(|(group, kind)| *group != GATEWAY_GROUP || !ROUTE_KINDS.contains(kind));
            let certificates = match spec.tls.certificate_refs.as_slice() {
                _ if spec.protocol != "HTTPS" => Ok(Vec::new()),
                [] => Err((
                    "InvalidCertificateRef",
                    "HTTPS needs tls.certificateRefs".to_owned(),
                )),
                references => references
                    .iter()
                    .map(|reference| certificate(gateway, reference, api, objects))
                    .collect(),
            };
            listeners.push(PlannedListener {
                spec,
                kinds,
                refusal,
                wrong_kind: wrong.map(|(_, kind)| {
                    (
                        "InvalidRouteKinds",
                        format!("weft does not support routes of the kind {kind}"),
                    )
                }),
                certificates,
            });
        }
        Self { gateway, listeners }
    }
}

fn certificate<'a>(
    gateway: &'a WatchedGateway,
    reference: &'a CoreReference,
    api: &GatewayApi<'a>,
    objects: &ClusterObjects,
) -> Result<GatewayCertificate, ObjectProblem> {
    const INVALID: &str = "InvalidCertificateRef";
    let (namespace, name) = api.resolve(gateway, reference, "Secret", INVALID)?;
    let secret = objects
        .tls_secrets
        .iter()
        .find(|secret| secret.metadata.namespace == namespace && secret.metadata.name == name);
    let secret = secret.ok_or_else(|| {
        (
            INVALID,
            format!("there is no Secret {namespace}/{name} of the type kubernetes.io/tls"),
        )
    })?;
    let [chain, key] = ["tls.crt", "tls.key"].map(|key| {
        secret
            .data
            .get(key)
            .and_then(|data| String::from_utf8(STANDARD.decode(data).ok()?).ok())
            .unwrap_or_default()
    });
    if CertificateDer::from_pem_slice(chain.as_bytes()).is_err()
        || PrivateKeyDer::from_pem_slice(key.as_bytes()).is_err()
    {
        let why = format!("the Secret {namespace}/{name} has no certificate with a key in PEM");
        return Err((INVALID, why));
    }
    Ok(GatewayCertificate {
        certificate: chain,
        private_key: key,
        ..GatewayCertificate::default()
    })
}

impl PlannedListener<'_> {
    /// Returns the problem that prevents the listener from accepting connections, if any.
    pub(super) fn problem(&self) -> Option<&ObjectProblem> {
        self.refusal.as_ref().or(self.certificates.as_ref().err())
    }

    /// Returns whether the route may attach to this listener. `own` is the Gateway's namespace, and `labels` are the
    /// labels of the route's namespace.
    pub(super) fn allows(&self, route: &WatchedRoute, own: &str, labels: &TextMap) -> bool {
        let namespaces = &self.spec.allowed_routes.namespaces;
        self.kinds.contains(&route.kind.as_str())
            && match namespaces.from.as_str() {
                "All" => true,
                "Selector" => namespaces
                    .selector
                    .clone()
                    .and_then(|selector| Selector::try_from(selector).ok())
                    .is_some_and(|selector| selector.matches(labels)),
                "" | "Same" => route.metadata.namespace == own,
                _ => false,
            }
    }

    pub(super) fn shares_host(&self, route: &WatchedRoute) -> bool {
        let own = &self.spec.hostname;
        let hosts = &route.spec.hostnames;
        let covers = |wide: &str, narrow: &str| {
            wide == narrow
                || wide
                    .strip_prefix('*')
                    .is_some_and(|suffix| narrow.ends_with(suffix))
        };
        own.is_empty()
            || hosts.is_empty()
            || hosts
                .iter()
                .any(|host| covers(own, host) || covers(host, own))
    }
}
