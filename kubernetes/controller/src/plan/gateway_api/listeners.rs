//! The listeners of a Gateway: whether they are valid, and which routes they take.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::Value;

use super::{GATEWAY_GROUP, GatewayApi};
use crate::objects::{ClusterObjects, CustomObject, TextMap};
use crate::plan::ObjectProblem;
use crate::weft_api::{items, text};

const ROUTE_KINDS: [&str; 2] = ["HTTPRoute", "GRPCRoute"];

pub(super) struct PlannedGateway<'a> {
    pub(super) gateway: &'a Arc<CustomObject>,
    pub(super) listeners: Vec<PlannedListener<'a>>,
}

pub(super) struct PlannedListener<'a> {
    pub(super) spec: &'a Value,
    /// The kinds of routes that it takes.
    pub(super) kinds: Vec<&'static str>,
    pub(super) refusal: Option<ObjectProblem>,
    /// A kind that it names and cannot take.
    pub(super) wrong_kind: Option<ObjectProblem>,
    /// The PEM texts of each certificate and its key.
    pub(super) certificates: Result<Vec<[String; 2]>, ObjectProblem>,
}

impl<'a> PlannedGateway<'a> {
    pub(super) fn read(
        gateway: &'a Arc<CustomObject>,
        api: &GatewayApi<'a>,
        objects: &ClusterObjects,
    ) -> Self {
        let mut listeners: Vec<PlannedListener<'_>> = Vec::new();
        for spec in items(&gateway.spec["listeners"]) {
            let is_supported = matches!(text(&spec["protocol"]), "HTTP" | "HTTPS")
                && spec["tls"]["mode"] != "Passthrough";
            let rival = listeners.iter().find(|other| {
                other.refusal.is_none()
                    && other.spec["port"] == spec["port"]
                    && other.spec["protocol"] != spec["protocol"]
            });
            let refusal = match rival {
                _ if !is_supported => Some((
                    "UnsupportedProtocol",
                    "weft has listeners for HTTP and HTTPS".to_owned(),
                )),
                // Clients would get in without the certificate that it demands.
                _ if spec["protocol"] == "HTTPS" && !gateway.spec["tls"]["frontend"].is_null() => {
                    Some((
                        "UnsupportedValue",
                        "tls.frontend is not supported".to_owned(),
                    ))
                }
                rival => rival.map(|rival| {
                    (
                        "PortUnavailable",
                        format!(
                            "the listener {} has this port, with another protocol",
                            rival.name()
                        ),
                    )
                }),
            };
            let named: Vec<_> = items(&spec["allowedRoutes"]["kinds"])
                .map(|one| {
                    (
                        one["group"].as_str().unwrap_or(GATEWAY_GROUP),
                        text(&one["kind"]),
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
            let certificates = match items(&spec["tls"]["certificateRefs"]).collect::<Vec<_>>() {
                _ if spec["protocol"] != "HTTPS" => Ok(Vec::new()),
                references if references.is_empty() => Err((
                    "InvalidCertificateRef",
                    "HTTPS needs tls.certificateRefs".to_owned(),
                )),
                references => references
                    .into_iter()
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
                        format!("weft has no routes of the kind {kind}"),
                    )
                }),
                certificates,
            });
        }
        Self { gateway, listeners }
    }
}

fn certificate<'a>(
    gateway: &'a CustomObject,
    reference: &'a Value,
    api: &GatewayApi<'a>,
    objects: &ClusterObjects,
) -> Result<[String; 2], ObjectProblem> {
    const INVALID: &str = "InvalidCertificateRef";
    let (namespace, name) = api
        .resolve(gateway, reference, "Secret")
        .map_err(|(reason, why)| (reason.unwrap_or(INVALID), why))?;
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
    match CertificateDer::from_pem_slice(chain.as_bytes()).is_ok()
        && PrivateKeyDer::from_pem_slice(key.as_bytes()).is_ok()
    {
        true => Ok([chain, key]),
        false => Err((
            INVALID,
            format!("the Secret {namespace}/{name} has no certificate with a key in PEM"),
        )),
    }
}

impl PlannedListener<'_> {
    pub(super) fn name(&self) -> &str {
        text(&self.spec["name"])
    }

    pub(super) fn port(&self) -> u16 {
        self.spec["port"]
            .as_u64()
            .and_then(|port| port.try_into().ok())
            .unwrap_or_default()
    }

    /// Why it does not listen.
    pub(super) fn fault(&self) -> Option<&ObjectProblem> {
        self.refusal.as_ref().or(self.certificates.as_ref().err())
    }

    /// `own`: the Gateway's namespace. `labels`: those of the route's.
    pub(super) fn allows(&self, route: &CustomObject, own: &str, labels: &TextMap) -> bool {
        let namespaces = &self.spec["allowedRoutes"]["namespaces"];
        self.kinds.contains(&route.kind.as_str())
            && match text(&namespaces["from"]) {
                "All" => true,
                "Selector" => selects(&namespaces["selector"], labels),
                "" | "Same" => route.metadata.namespace == own,
                _ => false,
            }
    }

    pub(super) fn shares_host(&self, route: &CustomObject) -> bool {
        let (own, mut hosts) = (
            text(&self.spec["hostname"]),
            items(&route.spec["hostnames"]).map(text).peekable(),
        );
        let covers = |wide: &str, narrow: &str| {
            wide == narrow
                || wide
                    .strip_prefix('*')
                    .is_some_and(|suffix| narrow.ends_with(suffix))
        };
        own.is_empty()
            || hosts.peek().is_none()
            || hosts.any(|host| covers(own, host) || covers(host, own))
    }
}

/// Source: Kubernetes API, `LabelSelector`.
fn selects(selector: &Value, labels: &TextMap) -> bool {
    let holds = |expression: &Value| {
        let value = labels.get(text(&expression["key"]));
        let is_listed =
            value.is_some_and(|value| items(&expression["values"]).any(|listed| listed == value));
        match text(&expression["operator"]) {
            "In" => is_listed,
            "NotIn" => !is_listed,
            "Exists" => value.is_some(),
            "DoesNotExist" => value.is_none(),
            _ => false,
        }
    };
    let mut wanted = selector["matchLabels"].as_object().into_iter().flatten();
    selector.is_object()
        && wanted.all(|(key, value)| labels.get(key).is_some_and(|own| value == own))
        && items(&selector["matchExpressions"]).all(holds)
}
