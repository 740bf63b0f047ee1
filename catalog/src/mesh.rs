//! How the mesh reaches a service: through sidecar proxies, natively integrated instances, and gateways.
//!
//! Owns: finding that out from an instance or a gateway's config entry.
//! Never: stores it; `rows` does.
//! Source: Consul docs, "Connect", "Ingress gateway", "Terminating gateway".

pub(crate) mod address;
pub mod registration;
pub mod server_name;

pub use address::{imported_address, is_imported_address};

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde_json::Value;
use weft_proto::service_name::{ServiceName, WILDCARD};
use weft_proto::v1;

use crate::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use crate::keys::{self, FoldedName};

/// Service kind of sidecar proxies.
pub const CONNECT_PROXY: &str = "connect-proxy";
/// Key of the scope "instances that offer a service to the mesh"; the scopes of gateways use the kind of gateway
/// instead.
pub(crate) const CONNECT_SCOPE: &str = "connect";

fn member<'v>(json: &'v Value, name: &str) -> Option<&'v Value> {
    json.as_object()?.get(name)
}

fn parsed(json: &str) -> Value {
    if json.is_empty() {
        return Value::Null;
    }
    // Stored JSON was validated when it was written. Unreadable JSON is treated as empty.
    serde_json::from_str(json).unwrap_or_default()
}

/// The service that a sidecar proxy belongs to; `None` if the instance is not a proxy.
#[must_use]
pub fn destination(service: &v1::Service) -> Option<String> {
    if service.kind != CONNECT_PROXY {
        return None;
    }
    let proxy = parsed(&service.proxy_json);
    let name = member(&proxy, "DestinationServiceName")?.as_str()?;
    (!name.is_empty()).then(|| name.to_owned())
}

/// Id of the service instance that a sidecar proxy belongs to; empty if its registration does not name one.
#[must_use]
pub fn destination_id(service: &v1::Service) -> String {
    let proxy = parsed(&service.proxy_json);
    let id = member(&proxy, "DestinationServiceID").and_then(Value::as_str);
    id.unwrap_or_default().to_owned()
}

/// The port of a service with several named ports that is used if no port is specified.
#[must_use]
pub fn default_port(service: &v1::Service) -> Option<&v1::NamedPort> {
    let mut ports = service.ports.iter();
    ports.find(|port| port.default).or(service.ports.first())
}

/// Whether the instance is a transparent proxy, which captures its service's traffic.
#[must_use]
pub fn is_transparent(service: &v1::Service) -> bool {
    service.kind == CONNECT_PROXY
        && member(&parsed(&service.proxy_json), "Mode")
            .is_some_and(|mode| mode.as_str() == Some("transparent"))
}

/// Whether the instance supports the mesh's TLS by itself (native integration).
#[must_use]
pub fn is_native(service: &v1::Service) -> bool {
    member(&parsed(&service.connect_json), "Native") == Some(&Value::Bool(true))
}

/// Folded name of the service that an instance offers to the mesh.
pub(crate) fn offered_service(service: &v1::Service) -> Option<FoldedName> {
    if service.kind == CONNECT_PROXY {
        return destination(service).map(|name| keys::name(&name));
    }
    is_native(service).then(|| keys::name(&service.name))
}

/// Whether a name in a config entry stands for all services of a namespace: `*` for those of `default`, or `shop/*`.
#[must_use]
pub fn is_wildcard(key: &str) -> bool {
    ServiceName::parse(key).name() == WILDCARD
}

/// Whether a name in a config entry is that of this service, or a wildcard for it. Both are keys.
#[must_use]
pub fn stands_for(written: &str, service: &str) -> bool {
    ServiceName::parse(written).covers(ServiceName::parse(service))
}

/// Whether `caller` reaches hosts outside the mesh through `destination`, which stands for them. Both are keys. A
/// `Destination` applies in its own namespace, and one in `default` in all.
#[must_use]
pub fn is_destination_for(destination: &str, caller: &str) -> bool {
    let destination = ServiceName::parse(destination);
    destination.is_in_default() || destination.is_in(ServiceName::parse(caller).namespace())
}

/// Folded names of the services in a gateway's config entry, including wildcards. Empty for other kinds.
pub(crate) fn linked_services(entry: &ParsedConfigEntry) -> BTreeSet<FoldedName> {
    let names: Vec<&str> = match &entry.body {
        ConfigEntryBody::TerminatingGateway(gateway) => gateway
            .services
            .iter()
            .map(|service| service.name.as_str())
            .collect(),
        ConfigEntryBody::IngressGateway(gateway) => gateway
            .listeners
            .iter()
            .flat_map(|listener| &listener.services)
            .map(|service| service.name.as_str())
            .collect(),
        _ => Vec::new(),
    };
    names.into_iter().map(keys::name).collect()
}

/// A link between a gateway and a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewayService<'a> {
    /// Name of the gateway, as written in its config entry.
    pub gateway: &'a str,
    pub service: Cow<'a, str>,
    /// [`Kind::IngressGateway`] or [`Kind::TerminatingGateway`].
    pub kind: Kind,
    /// Port of the listener; 0 for a terminating gateway.
    pub port: u32,
    /// Protocol of the listener; empty for a terminating gateway.
    pub protocol: &'a str,
    /// Host names for which an ingress gateway accepts requests to the service.
    pub hosts: &'a [String],
    /// CA file, certificate file, key file and SNI of a terminating gateway.
    pub tls: [&'a str; 4],
    /// Whether the config entry has the wildcard instead of this service.
    pub from_wildcard: bool,
    /// Create index of the config entry, not of the service.
    pub create_index: u64,
    /// Modify index of the config entry, not of the service.
    pub modify_index: u64,
}

/// Whether a registration needs `mesh:write` besides the right on its name: every proxy of this and other clusters uses
/// any instance of the kind `mesh-gateway`. A token for the usual name is meant for that, and so was that of `stored`,
/// the instance that it replaces.
#[must_use]
pub fn needs_mesh_write(service: &v1::Service, stored: Option<&v1::Service>) -> bool {
    const MESH_GATEWAY: &str = "mesh-gateway";
    service.kind == MESH_GATEWAY
        && service.name != MESH_GATEWAY
        && stored.is_none_or(|stored| stored.kind != MESH_GATEWAY)
}

/// Whether Nomad has registered the service with this id. Its proxy is a task of the job, usually in a network of its own.
#[must_use]
pub fn is_of_nomad(id: &str) -> bool {
    ServiceName::parse(id).name().starts_with("_nomad-task-")
}

/// Whether a proxy or gateway runs in the network of its Nomad job, and never in the agent's. Only the job itself can give
/// that up, not a default for all proxies.
#[must_use]
pub fn runs_in_nomad_job(proxy: &v1::Service) -> bool {
    let is_builtin = |settings: serde_json::Value| settings["Config"]["builtin_proxy"] == true;
    is_of_nomad(&proxy.id) && !serde_json::from_str(&proxy.proxy_json).is_ok_and(is_builtin)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_offers_its_destination_or_itself() {
        let service = |kind: &str, proxy: &str, connect: &str| v1::Service {
            name: "Web-Proxy".to_owned(),
            kind: kind.to_owned(),
            proxy_json: proxy.to_owned(),
            connect_json: connect.to_owned(),
            ..v1::Service::default()
        };
        let to_web = r#"{"DestinationServiceName":"Web","Mode":"transparent"}"#;
        for (service, offers) in [
            (service(CONNECT_PROXY, to_web, ""), Some("web")),
            (service("", to_web, ""), None),
            (service("", "", r#"{"Native":true}"#), Some("web-proxy")),
            (service("", "", r#"{"Native":false}"#), None),
            (service(CONNECT_PROXY, "", r#"{"Native":true}"#), None),
            (service(CONNECT_PROXY, "no JSON", ""), None),
            (service("mesh-gateway", "", ""), None),
        ] {
            assert_eq!(offered_service(&service).as_deref(), offers, "{service:?}");
        }
        assert!(is_transparent(&service(CONNECT_PROXY, to_web, "")));
        assert!(!is_transparent(&service(CONNECT_PROXY, "{}", "")));
    }
}
