//! Determines how a service is reachable in the mesh: through sidecar proxies, natively integrated instances or
//! gateways.
//!
//! This module derives that information from service instances and gateway config entries. The `rows` module stores it.
//!
//! See the Consul docs, "Connect", "Ingress gateway" and "Terminating gateway".

pub(crate) mod address;
pub mod registration;
pub mod server_name;

pub use crate::config_entry::namespaces::is_wildcard;
pub use address::{imported_address, is_imported_address};

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde_json::Value;
use weft_proto::service_name::ServiceName;
use weft_proto::v1;

use crate::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use crate::keys::{self, FoldedName};

/// Service kind of sidecar proxies.
pub const CONNECT_PROXY: &str = "connect-proxy";
/// Watch scope key for the instances that expose a service to the mesh. Gateway scopes use the gateway kind as their
/// key instead.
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

/// Returns the name of the service behind a sidecar proxy, or `None` if the instance is not a proxy.
#[must_use]
pub fn destination(service: &v1::Service) -> Option<String> {
    if service.kind != CONNECT_PROXY {
        return None;
    }
    let proxy = parsed(&service.proxy_json);
    let name = member(&proxy, "DestinationServiceName")?.as_str()?;
    (!name.is_empty()).then(|| name.to_owned())
}

/// Returns the ID of the service instance behind a sidecar proxy, or an empty string if the registration does not
/// specify an ID.
#[must_use]
pub fn destination_id(service: &v1::Service) -> String {
    let proxy = parsed(&service.proxy_json);
    let id = member(&proxy, "DestinationServiceID").and_then(Value::as_str);
    id.unwrap_or_default().to_owned()
}

/// Returns the named port to use when a caller of a multi-port service does not specify a port.
#[must_use]
pub fn default_port(service: &v1::Service) -> Option<&v1::NamedPort> {
    let mut ports = service.ports.iter();
    ports.find(|port| port.default).or(service.ports.first())
}

/// Returns `true` if the instance is a transparent proxy, which intercepts its service's traffic.
#[must_use]
pub fn is_transparent(service: &v1::Service) -> bool {
    service.kind == CONNECT_PROXY
        && member(&parsed(&service.proxy_json), "Mode")
            .is_some_and(|mode| mode.as_str() == Some("transparent"))
}

/// Returns `true` if the instance is natively integrated, meaning that it handles mesh TLS without a proxy.
#[must_use]
pub fn is_native(service: &v1::Service) -> bool {
    member(&parsed(&service.connect_json), "Native") == Some(&Value::Bool(true))
}

/// Returns the case-folded name of the service that an instance exposes to the mesh.
pub(crate) fn offered_service(service: &v1::Service) -> Option<FoldedName> {
    if service.kind == CONNECT_PROXY {
        return destination(service).map(|name| keys::name(&name));
    }
    is_native(service).then(|| keys::name(&service.name))
}

/// Returns `true` if `written`, a name or wildcard from a config entry, matches `service`. Both arguments are service
/// keys.
#[must_use]
pub fn stands_for(written: &str, service: &str) -> bool {
    ServiceName::parse(written).covers(ServiceName::parse(service))
}

/// Returns `true` if `caller` can use `destination`, a service that represents hosts outside the mesh. Both arguments
/// are service keys.
///
/// A `Destination` in `default` applies to all namespaces. Any other `Destination` applies only to its own namespace.
#[must_use]
pub fn is_destination_for(destination: &str, caller: &str) -> bool {
    let destination = ServiceName::parse(destination);
    destination.is_in_default() || destination.is_in(ServiceName::parse(caller).namespace())
}

/// Returns the case-folded service names in a gateway's config entry, including wildcards. Returns an empty set for
/// other entry kinds.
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
    /// True if the service is matched by a wildcard instead of being listed in the config entry.
    pub from_wildcard: bool,
    /// Create index of the config entry, not of the service.
    pub create_index: u64,
    /// Modify index of the config entry, not of the service.
    pub modify_index: u64,
}

/// Returns `true` if a registration requires `mesh:write` in addition to write permission on the service name.
///
/// Any instance of kind `mesh-gateway` receives traffic from proxies in this and other clusters, so registering one is
/// privileged. The extra permission is not required if the service has the conventional name `mesh-gateway`, or if
/// `stored`, the instance being replaced, is already a mesh gateway.
#[must_use]
pub fn needs_mesh_write(service: &v1::Service, stored: Option<&v1::Service>) -> bool {
    const MESH_GATEWAY: &str = "mesh-gateway";
    service.kind == MESH_GATEWAY
        && service.name != MESH_GATEWAY
        && stored.is_none_or(|stored| stored.kind != MESH_GATEWAY)
}

/// Returns `true` if the service ID was registered by Nomad. The proxy of such a service runs as a task of the Nomad
/// job, usually in a separate network.
#[must_use]
pub fn is_of_nomad(id: &str) -> bool {
    ServiceName::parse(id).name().starts_with("_nomad-task-")
}

/// Returns `true` if a proxy or gateway runs in its Nomad job's network instead of the agent's network. A job can opt
/// out by setting `builtin_proxy` in its registration; global proxy defaults are ignored.
#[must_use]
pub fn runs_in_nomad_job(proxy: &v1::Service) -> bool {
    let is_builtin = |settings: serde_json::Value| settings["Config"]["builtin_proxy"] == true;
    is_of_nomad(&proxy.id) && !serde_json::from_str(&proxy.proxy_json).is_ok_and(is_builtin)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_proxies_and_native_instances_expose_mesh_service() {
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
