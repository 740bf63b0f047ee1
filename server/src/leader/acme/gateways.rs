//! Selects the ACME challenge type based on the registered gateways.
//!
//! An order is started only if a gateway can respond to the challenge, because failed validations count against the
//! CA's rate limits. The proxies serve the challenge responses.

use std::sync::Arc;

use instant_acme::ChallengeType;
use weft_catalog::StateReader;
use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};

/// The ACME challenge type used to validate host names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HostnameCheck {
    /// HTTP request to port 80 (`http-01`).
    Http,
    /// TLS handshake on port 443 (`tls-alpn-01`).
    Tls,
}

impl HostnameCheck {
    pub(super) const fn challenge(self) -> ChallengeType {
        match self {
            Self::Http => ChallengeType::Http01,
            Self::Tls => ChallengeType::TlsAlpn01,
        }
    }
}

/// Returns a challenge type that a registered gateway can serve for the named `acme-certificate`, or `None` if there is
/// no such gateway. `failures` is the number of failed attempts since the last certificate was issued.
pub(super) fn possible_check(
    reader: &StateReader<'_>,
    certificate: &str,
    failures: u32,
) -> Option<HostnameCheck> {
    let kinds = [Kind::ApiGateway, Kind::IngressGateway].into_iter();
    let gateways = kinds.flat_map(|kind| reader.config_entries(kind).rows);
    let gateways = gateways.filter(|gateway| {
        let instances = reader.service_instances(&gateway.name).rows;
        let mut kinds = instances.iter().map(|one| one.service.kind.as_str());
        kinds.any(|kind| kind == gateway.kind.as_str())
    });
    let gateways: Vec<_> = gateways.collect();
    let (serving, others): (Vec<_>, Vec<_>) = gateways
        .into_iter()
        .partition(|gateway| serves_certificate(gateway, certificate));
    let is_plain = |gateways: &[&Arc<ParsedConfigEntry>]| {
        gateways.iter().any(|gateway| has_plain_listener(gateway))
    };
    // Prefer the gateway that serves the certificate, because the host name resolves to it. Another gateway may run on
    // the same machine, but may also be internal.
    let checks = [
        (is_plain(&serving), HostnameCheck::Http),
        (!serving.is_empty(), HostnameCheck::Tls),
        (
            !is_plain(&serving) && is_plain(&others),
            HostnameCheck::Http,
        ),
    ];
    let possible: Vec<_> = checks
        .into_iter()
        .filter_map(|(is_possible, check)| is_possible.then_some(check))
        .collect();
    // It is unknown which ports the CA can reach, so switch to the next challenge type after each failure.
    possible
        .get(failures as usize % possible.len().max(1))
        .copied()
}

fn serves_certificate(gateway: &ParsedConfigEntry, certificate: &str) -> bool {
    let ConfigEntryBody::ApiGateway(body) = &gateway.body else {
        return false;
    };
    let listeners = body.listeners.iter();
    let mut references = listeners.flat_map(|listener| &listener.tls.certificates);
    references.any(|reference| {
        let is_kind = reference.kind == Kind::AcmeCertificate.as_str();
        is_kind && reference.name.eq_ignore_ascii_case(certificate)
    })
}

fn has_plain_listener(gateway: &ParsedConfigEntry) -> bool {
    match &gateway.body {
        ConfigEntryBody::ApiGateway(body) => {
            let mut listeners = body.listeners.iter();
            listeners.any(|listener| listener.protocol != "tcp" && !body.has_tls(listener))
        }
        ConfigEntryBody::IngressGateway(body) => {
            let mut listeners = body.listeners.iter();
            let is_plain = !body.tls.enabled;
            listeners
                .any(|listener| is_plain && listener.protocol != "tcp" && listener.tls.is_none())
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use weft_catalog::{Catalog, ReadTrace};
    use weft_proto::v1::{self, stamped::Command};

    use super::*;

    #[test]
    fn challenge_prefers_gateway_serving_certificate_over_internal_gateway() {
        let mut catalog = Catalog::new();
        let version = weft_catalog::CLUSTER_VERSION_MAX;
        catalog.apply_accepted(Command::ClusterVersion(v1::ClusterVersion { version }));
        catalog.write_config_entry(
            &json!({"Kind": "acme-certificate", "Name": "shop", "Hostnames": ["shop.example"]}),
        );
        let tls = json!({"Certificates": [{"Kind": "acme-certificate", "Name": "shop"}]});
        for (name, tls) in [("public", tls), ("internal", json!({}))] {
            catalog.write_config_entry(&json!({"Kind": "api-gateway", "Name": name, "Listeners": [{"Name": "a", "Port": 443, "Protocol": "http", "TLS": tls}]}));
            catalog.apply_accepted(Command::Register(v1::Register {
                node: Some(v1::Node {
                    name: name.into(),
                    address: "10.0.0.1".into(),
                    ..Default::default()
                }),
                service: Some(v1::Service {
                    id: name.into(),
                    name: name.into(),
                    kind: "api-gateway".into(),
                    ..Default::default()
                }),
                ..Default::default()
            }));
        }
        let trace = ReadTrace::off();
        let checks = [0, 1, 2].map(|failures| {
            possible_check(&catalog.state().read(&trace), "shop", failures).unwrap()
        });
        assert!(matches!(
            checks,
            [HostnameCheck::Tls, HostnameCheck::Http, HostnameCheck::Tls]
        ));
    }
}
