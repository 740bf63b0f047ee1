//! How a certificate authority can check host names at the gateways.
//!
//! Owns: finding a gateway that can answer before an order is begun, because failed checks count against the limits of the
//! authority.
//! Never: answers a check; the proxies do.

use std::sync::Arc;

use instant_acme::ChallengeType;
use weft_catalog::StateReader;
use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};

/// How host names are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HostnameCheck {
    /// By a request to port 80 (`http-01`).
    Http,
    /// In a TLS handshake at port 443 (`tls-alpn-01`).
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

/// The check that a registered gateway can answer for the `acme-certificate` with this name; `None`: there is no such
/// gateway. `failures`: of the attempts since the last certificate.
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
    // The host name leads to the gateway that serves the certificate. Another one may be on its machine, or internal.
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
    // Which ports the authority can reach is not known here, so they take turns.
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
    fn an_internal_gateway_does_not_take_the_check_from_the_one_with_the_certificate() {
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
