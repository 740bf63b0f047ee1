//! Reads the settings in a gateway's registration: its bind addresses and the load balancers in front of it.
//!
//! Applies defaults and reports invalid values. Ports are defined by the gateway's config entry instead.
//!
//! See the Consul docs, "Envoy proxy configuration", gateway options (such as `envoy_gateway_bind_addresses`).

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::{Map, Value};
use weft_catalog::config_entry::filters::parse_network;
use weft_proto::v1;
use weft_proxy::plan::gateway::ClientAddressPlan;

use crate::chain::cluster_place::GatewayMode;
use crate::compile::opaque_settings::proxy_config;
use crate::compile::proxy::OpaqueSettings;
use crate::problem::ProxyProblem;

/// The `proxy_protocol` value that requires connections to start with a PROXY protocol header.
const REQUIRED: &str = "require";

/// The settings of a gateway's registration.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct GatewaySettings {
    /// Addresses at which each listener accepts connections.
    pub(super) addresses: Vec<IpAddr>,
    pub(super) client_addresses: ClientAddressPlan,
    /// The `Config` object.
    pub(super) config: Map<String, Value>,
    /// Region and zone of the gateway.
    pub(super) locality: Option<v1::Locality>,
    /// The mesh gateway mode for traffic to other clusters.
    pub(super) mesh_gateways: Option<GatewayMode>,
}

impl GatewaySettings {
    /// Reads the settings. Invalid settings are ignored and reported. `bind` is the default bind address of proxies.
    pub(super) fn read(
        service: &v1::Service,
        bind: IpAddr,
        problems: &mut Vec<ProxyProblem>,
    ) -> Self {
        let config = proxy_config(service);
        let settings = OpaqueSettings(&config);
        let mut report = |reason, what| problems.push(ProxyProblem::new(reason, what));
        let addresses = addresses(service, settings, bind, &mut report);
        let client_addresses = client_addresses(settings, &mut report);
        let proxy: Value = serde_json::from_str(&service.proxy_json).unwrap_or_default();
        let mode = proxy["MeshGateway"]["Mode"].as_str();
        Self {
            addresses,
            client_addresses,
            config,
            locality: service.locality.clone(),
            mesh_gateways: GatewayMode::parse(mode.unwrap_or_default()),
        }
    }
}

/// Returns the gateway's bind addresses. `bind_address` takes precedence over Consul's `envoy_gateway_*` settings. The
/// default is the service address.
fn addresses(
    service: &v1::Service,
    settings: OpaqueSettings<'_>,
    bind: IpAddr,
    report: &mut dyn FnMut(&'static str, String),
) -> Vec<IpAddr> {
    let mut written: Vec<(String, &str)> = Vec::new();
    let is_on = |name: &str| {
        let value = settings.find(name);
        value.is_some_and(|value| *value == true || *value == "true")
    };
    let mut found = BTreeSet::new();
    if let Some(own) = settings.text("bind_address").filter(|own| !own.is_empty()) {
        written.push(("bind_address".to_owned(), own));
    } else {
        if !is_on("envoy_gateway_no_default_bind") {
            found.insert(service.address.parse().unwrap_or(bind));
        }
        if is_on("envoy_gateway_bind_tagged_addresses") {
            let tagged = service.tagged_addresses.iter();
            written.extend(tagged.map(|(name, at)| {
                let name = format!("the tagged address {name}");
                (name, at.address.as_str())
            }));
        }
        let named = settings.member("envoy_gateway_bind_addresses");
        written.extend(named.into_iter().flatten().map(|(name, at)| {
            let name = format!("envoy_gateway_bind_addresses.{name}");
            let at = at.as_object().map(OpaqueSettings);
            (
                name,
                at.and_then(|at| at.text("address")).unwrap_or_default(),
            )
        }));
    }
    let mut has_fault = false;
    for (name, text) in written {
        if let Ok(ip) = text.parse::<IpAddr>() {
            found.insert(ip);
        } else {
            has_fault = true;
            let what = format!("{name} {text:?} is not an IP address");
            report("gateway.bind_address", what);
        }
    }
    // Drop specific addresses covered by a wildcard address, because both cannot be bound on the same port.
    let all: Vec<IpAddr> = found
        .iter()
        .copied()
        .filter(IpAddr::is_unspecified)
        .collect();
    let is_covered = |ip: &IpAddr| {
        let mut all = all.iter();
        !ip.is_unspecified() && all.any(|all| all.is_ipv4() == ip.is_ipv4())
    };
    let addresses: Vec<IpAddr> = found.into_iter().filter(|ip| !is_covered(ip)).collect();
    if addresses.is_empty() && !has_fault {
        let what = "no address to listen on: set bind_address to an address of this machine";
        report("gateway.bind_address", what.to_owned());
    }
    addresses
}

fn client_addresses(
    settings: OpaqueSettings<'_>,
    report: &mut dyn FnMut(&'static str, String),
) -> ClientAddressPlan {
    let written: Vec<&str> = match settings.find("trusted_proxies") {
        Some(Value::Array(items)) => items.iter().filter_map(Value::as_str).collect(),
        Some(Value::String(text)) => text.split(',').collect(),
        _ => Vec::new(),
    };
    let mut trusted_proxies = Vec::new();
    for network in written.into_iter().map(str::trim) {
        if parse_network(network).is_some() {
            trusted_proxies.push(network.to_owned())
        } else {
            report(
                "gateway.trusted_proxy",
                format!(
                    "trusted_proxies: {network:?} is neither an IP address nor a network such as 10.0.0.0/8"
                ),
            )
        }
    }
    let mode = settings.text("proxy_protocol").unwrap_or_default();
    let is_required = mode.eq_ignore_ascii_case(REQUIRED);
    if !is_required && !mode.is_empty() {
        let what = format!("proxy_protocol {mode:?} has no effect: the only value is {REQUIRED:?}");
        report("gateway.setting", what);
    }
    if is_required && trusted_proxies.is_empty() {
        let what = "proxy_protocol has no effect without trusted_proxies: only trusted proxies may send a client's address";
        report("gateway.setting", what.to_owned());
    }
    ClientAddressPlan {
        has_proxy_protocol: is_required && !trusted_proxies.is_empty(),
        trusted_proxies,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Reads `config` for a gateway at 10.0.0.9. Returns its bind addresses, trusted networks and problem reasons.
    fn read(config: Value) -> (String, String, Vec<&'static str>) {
        let at = |address: &str| v1::ServiceAddress {
            address: address.to_owned(),
            port: 8443,
        };
        let service = v1::Service {
            address: "10.0.0.9".to_owned(),
            tagged_addresses: [("wan".to_owned(), at("192.0.2.1"))].into(),
            proxy_json: json!({ "Config": config }).to_string(),
            ..v1::Service::default()
        };
        let mut problems = Vec::new();
        let read = GatewaySettings::read(&service, [0, 0, 0, 0].into(), &mut problems);
        let addresses: Vec<String> = read.addresses.iter().map(ToString::to_string).collect();
        let reasons = problems.iter().map(|problem| problem.reason);
        let trusted = read.client_addresses.trusted_proxies.join(" ");
        (addresses.join(" "), trusted, reasons.collect())
    }

    #[test]
    fn bind_addresses_are_read_from_registration() {
        let bad = "gateway.bind_address";
        let named = json!({"a": {"address": "10.0.0.7", "port": 1}, "b": {"address": "10.0.0.8"}});
        for (config, addresses, problems) in [
            (json!({}), "10.0.0.9", vec![]),
            (json!({"bind_address": "10.0.0.1"}), "10.0.0.1", vec![]),
            (json!({"bind_address": "edge"}), "", vec![bad]),
            (
                json!({"envoy_gateway_bind_addresses": named}),
                "10.0.0.7 10.0.0.8 10.0.0.9",
                vec![],
            ),
            (
                json!({"envoy_gateway_bind_addresses": named, "envoy_gateway_no_default_bind": true}),
                "10.0.0.7 10.0.0.8",
                vec![],
            ),
            (
                json!({"envoy_gateway_bind_tagged_addresses": "true"}),
                "10.0.0.9 192.0.2.1",
                vec![],
            ),
            (
                json!({"envoy_gateway_bind_addresses": {"all": {"address": "0.0.0.0"}}}),
                "0.0.0.0",
                vec![],
            ),
            (
                json!({"envoy_gateway_no_default_bind": true}),
                "",
                vec![bad],
            ),
        ] {
            let found = read(config.clone());
            assert_eq!(
                (found.0.as_str(), found.2),
                (addresses, problems),
                "{config}"
            );
        }
    }

    #[test]
    fn trusted_proxy_settings_are_parsed_and_validated() {
        for (config, trusted, problems) in [
            (
                json!({"trusted_proxies": ["10.0.0.0/8", "::1"], "proxy_protocol": "require"}),
                "10.0.0.0/8 ::1",
                vec![],
            ),
            (
                json!({"trusted_proxies": "10.0.0.1, 10.0.0.0/33"}),
                "10.0.0.1",
                vec!["gateway.trusted_proxy"],
            ),
            (
                json!({"proxy_protocol": "require"}),
                "",
                vec!["gateway.setting"],
            ),
            (json!({"proxy_protocol": "v2"}), "", vec!["gateway.setting"]),
        ] {
            let found = read(config.clone());
            assert_eq!((found.1.as_str(), found.2), (trusted, problems), "{config}");
        }
    }
}
