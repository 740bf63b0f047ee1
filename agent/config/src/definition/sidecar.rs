//! Sidecar proxies that are registered as part of a service (`Connect.SidecarService`).
//!
//! Applies the sidecar defaults and rejects settings that a sidecar may not have. Ports are assigned by `weft_local`.
//!
//! See "Deploy sidecar services" in the Consul docs.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use serde_json::{Map, Value, json};
use weft_proto::v1;

use super::fields::{ObjectReader, UnknownKeys};
use super::service::{DefinitionError, ServiceDefinition};
use super::{
    AliasCheck, CheckDefinition, CheckKind, CheckSchedule, CheckThresholds, TargetTls, TcpCheck,
    service_parse,
};

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// Interval of the default TCP check of a sidecar, as in Consul.
const TCP_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the ID of the sidecar for the service with the ID `parent`.
pub fn id_of(parent: &str) -> String {
    format!("{parent}-sidecar-proxy")
}

/// Returns the ID of the service to which the sidecar `id` belongs. The inverse of [`id_of`].
#[must_use]
pub fn parent_id_of(id: &str) -> Option<&str> {
    id.strip_suffix("-sidecar-proxy")
}

/// Parses the sidecar definition of `parent`. A port of 0 in the result means that a port must still be assigned.
pub fn parse(
    parent: &ServiceDefinition,
    value: &Value,
    unknown: UnknownKeys,
) -> Result<ServiceDefinition, DefinitionError> {
    let mut fields = ObjectReader::open("Connect.SidecarService", value, unknown)?;
    let default_name = format!("{}-sidecar-proxy", parent.service.name);
    let (mut service, nested) = service_parse::record(&mut fields, unknown, &default_name)?;
    let refuse = |reason, message: &str| Err(DefinitionError::invalid(reason, message));
    if !service.id.is_empty() {
        let message = "A SidecarService cannot specify an ID as this is managed by the agent";
        return refuse("service.sidecar.id", message);
    }
    if nested.is_some() {
        let message = "A SidecarService cannot have a nested SidecarService";
        return refuse("service.sidecar.nested", message);
    }
    inherit(&mut service, &parent.service);
    let mut sidecar = service_parse::complete(fields, service, unknown).map_err(in_sidecar)?;
    sidecar.is_sidecar = true;
    if sidecar.checks.is_empty() {
        sidecar.checks = default_checks(&sidecar.service, &parent.service.id);
    }
    if sidecar.token.is_empty() {
        sidecar.token.clone_from(&parent.token);
    }
    Ok(sidecar)
}

/// Rewrites an "Invalid check" error message to indicate that the check belongs to the sidecar rather than the service.
fn in_sidecar(error: DefinitionError) -> DefinitionError {
    match error {
        DefinitionError::Invalid { reason, message } => {
            let message =
                message.replacen("Invalid check:", "Invalid check in sidecar_service:", 1);
            DefinitionError::Invalid { reason, message }
        }
        other => other,
    }
}

/// Fills in the sidecar's unset fields from its parent service.
fn inherit(sidecar: &mut v1::Service, parent: &v1::Service) {
    sidecar.id = id_of(&parent.id);
    if sidecar.kind.is_empty() {
        "connect-proxy".clone_into(&mut sidecar.kind);
    }
    if sidecar.address.is_empty() {
        sidecar.address.clone_from(&parent.address);
    }
    if sidecar.tags.is_empty() {
        sidecar.tags.clone_from(&parent.tags);
        sidecar.enable_tag_override |= parent.enable_tag_override;
    }
    if sidecar.meta.is_empty() {
        sidecar.meta.clone_from(&parent.meta);
    }
    if sidecar.weights.is_none() {
        sidecar.weights = parent.weights;
    }
    if sidecar.locality.is_none() {
        sidecar.locality.clone_from(&parent.locality);
    }
    let mut proxy = serde_json::from_str(&sidecar.proxy_json).unwrap_or_else(|_| json!({}));
    if let Some(proxy) = proxy.as_object_mut() {
        set_destination(proxy, parent);
    }
    sidecar.proxy_json = proxy.to_string();
}

/// Sets the proxy's destination service and local application address from `parent`, unless they are already set.
fn set_destination(proxy: &mut Map<String, Value>, parent: &v1::Service) {
    let is_set = |proxy: &Map<String, Value>, name: &str| {
        let value = proxy.get(name);
        value.is_some_and(|value| *value != json!("") && *value != json!(0))
    };
    let mut default = |name: &str, value: Value| {
        if !is_set(proxy, name) {
            proxy.insert(name.to_owned(), value);
        }
    };
    default("DestinationServiceName", json!(parent.name));
    default("DestinationServiceID", json!(parent.id));
    if is_set(proxy, "LocalServiceSocketPath") {
        return;
    }
    let address = "LocalServiceAddress";
    let port = "LocalServicePort";
    let has_address = is_set(proxy, address) || is_set(proxy, port);
    if !has_address && !parent.socket_path.is_empty() {
        let path = json!(parent.socket_path);
        proxy.insert("LocalServiceSocketPath".to_owned(), path);
        return;
    }
    if !is_set(proxy, address) {
        proxy.insert(address.to_owned(), json!(LOOPBACK));
    }
    if !is_set(proxy, port) && parent.port != 0 {
        proxy.insert(port.to_owned(), json!(parent.port));
    }
}

/// Returns `true` if the sidecar has no port or socket path, so that a port must be assigned.
pub fn needs_port(sidecar: &v1::Service) -> bool {
    sidecar.port == 0 && sidecar.ports.is_empty() && sidecar.socket_path.is_empty()
}

/// Returns a copy of the sidecar definition that uses `port`, and points its default TCP check at that port. `bind` is
/// the default listen address for proxies.
pub fn on_port(sidecar: &ServiceDefinition, port: u16, bind: IpAddr) -> ServiceDefinition {
    let mut sidecar = sidecar.clone();
    sidecar.service.port = u32::from(port);
    sidecar.service = service_parse::with_tagged_address(sidecar.service);
    let address = listen_address(&sidecar.service, port, bind);
    for check in &mut sidecar.checks {
        if let CheckKind::Tcp(tcp) = &mut check.kind
            && tcp.address.is_empty()
        {
            tcp.address = address.to_string();
        }
    }
    sidecar
}

/// Returns Consul's default sidecar checks: a TCP check of the proxy's listener, and an alias check of the parent
/// service. [`on_port`] sets the address of the TCP check later.
fn default_checks(sidecar: &v1::Service, parent: &str) -> Vec<CheckDefinition> {
    let listening = CheckKind::Tcp(TcpCheck {
        address: String::new(),
        schedule: CheckSchedule {
            interval: TCP_CHECK_INTERVAL,
            timeout: Duration::ZERO,
        },
        use_tls: false,
        tls: TargetTls::default(),
    });
    let aliasing = CheckKind::Alias(AliasCheck {
        node: String::new(),
        service_id: parent.to_owned(),
    });
    let has_port = sidecar.port != 0 || needs_port(sidecar);
    let listening = has_port.then(|| ("Connect Sidecar Listening".to_owned(), listening));
    let aliasing = (format!("Connect Sidecar Aliasing {parent}"), aliasing);
    let check = |(n, (name, kind)): (usize, (String, CheckKind))| CheckDefinition {
        id: format!("service:{}:{}", sidecar.id, n + 1),
        name,
        notes: String::new(),
        service_id: sidecar.id.clone(),
        token: String::new(),
        status: None,
        kind,
        thresholds: CheckThresholds::default(),
        output_max_size: None,
        deregister_critical_service_after: None,
    };
    let all = listening.into_iter().chain([aliasing]);
    all.enumerate().map(check).collect()
}

/// Returns the address at which this host can connect to the proxy. Must match the listen address that `mesh::compile`
/// configures.
fn listen_address(sidecar: &v1::Service, port: u16, bind: IpAddr) -> SocketAddr {
    let proxy: Value = serde_json::from_str(&sidecar.proxy_json).unwrap_or_default();
    let own = proxy["Config"]["bind_address"].as_str().unwrap_or_default();
    let own = own.parse().or_else(|_| sidecar.address.parse());
    let bound: IpAddr = own.unwrap_or(bind);
    // With port mapping, the proxy listens on `bind_port` rather than on the registered port.
    let own_port = proxy["Config"]["bind_port"].as_u64();
    let own_port = own_port.and_then(|port| u16::try_from(port).ok());
    let port = own_port.filter(|port| *port != 0).unwrap_or(port);
    let address = if bound.is_unspecified() {
        LOOPBACK
    } else {
        bound
    };
    SocketAddr::new(address, port)
}
