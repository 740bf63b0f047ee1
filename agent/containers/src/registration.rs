//! Builds the registration for a container's service: its ID, address, ports and checks.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use weft_config::definition::CONTAINER_META;
use weft_proto::service_name::key_in;
use weft_proto::v1;

use crate::container::{Container, RunningContainer};
use crate::labels::LabelledService;

/// TTL of the container health check. An instance becomes critical if the engine reports no status for this long.
const HEALTH_TTL: &str = "1m";
const CHECK_INTERVAL: &str = "2s";

/// Returns the ID of the check that mirrors the container health reported by the engine.
pub(crate) fn health_check_id(instance: &v1::Service) -> String {
    key_in(
        &instance.namespace,
        &format!("container:{}", instance.short_id()),
    )
}

/// Returns the ID of the TCP check for a port that the image does not expose.
pub(crate) fn port_check_id(instance: &v1::Service) -> String {
    format!("{}:port", health_check_id(instance))
}

/// Returns the instance ID for `service`. `all` contains every service of the container.
pub(crate) fn instance_id(
    container: &Container,
    service: &LabelledService,
    all: &[LabelledService],
) -> String {
    let id = service
        .id
        .clone()
        .unwrap_or_else(|| format!("docker-{}", container.name));
    let has_other_tcp = all.iter().filter(|one| !one.is_udp).count() > 1;
    match service.port {
        Some(port) if service.is_udp && all.len() > 1 => format!("{id}-{port}-udp"),
        Some(port) if service.id.is_none() && has_other_tcp => format!("{id}-{port}"),
        _ => id,
    }
}

/// Builds the JSON body that would register the instance through the HTTP API.
pub(crate) fn registration(
    id: &str,
    service: &LabelledService,
    state: &RunningContainer,
    token: &str,
) -> Value {
    let exposed = if service.is_udp {
        &state.udp_ports
    } else {
        &state.ports
    };
    let published = exposed
        .iter()
        .find(|(_, outer)| outer.is_some())
        .map(|(port, _)| port);
    let own = service
        .port
        .or(published.or(exposed.keys().next()).copied())
        .unwrap_or_default();
    let outer = exposed
        .get(&own)
        .copied()
        .flatten()
        .filter(|outer| service.mesh.is_none() && !outer.ip().is_loopback());
    let address = match outer {
        Some(outer) => Some(outer.ip()).filter(|ip| !ip.is_unspecified()),
        None => state.addresses.first().copied(),
    };
    let port = outer.map_or(own, |outer| outer.port());
    let target = std::net::SocketAddr::new(address.unwrap_or([127, 0, 0, 1].into()), port);
    let wanted = &service.checks;
    let interval = wanted.interval.as_deref().unwrap_or(CHECK_INTERVAL);
    let mut checks =
        vec![json!({"CheckID": format!("container:{id}"), "Name": "Container", "TTL": HEALTH_TTL})];
    for (scheme, path) in [("http", &wanted.http_path), ("https", &wanted.https_path)] {
        let Some(path) = path else { continue };
        let url = format!("{scheme}://{target}/{}", path.trim_start_matches('/'));
        checks.push(json!({"CheckID": format!("container:{id}:{scheme}"), "Name": scheme.to_ascii_uppercase(), "TLSSkipVerify": wanted.skips_verification, "HTTP": url, "Interval": interval, "Timeout": wanted.timeout}));
    }
    if wanted.has_tcp || (service.port.is_some() && !exposed.contains_key(&own)) {
        checks.push(json!({"CheckID": format!("container:{id}:port"), "Name": "Port", "TCP": target.to_string(), "Interval": interval, "Timeout": wanted.timeout}));
    }
    let address = address
        .map(|address| address.to_string())
        .unwrap_or_default();
    let mut body = json!({"ID": id, "Name": service.name, "Address": address, "Port": port, "Tags": service.tags, "Meta": service.meta, "Checks": checks, "Token": token});
    if service.mesh.is_some() {
        body["Meta"][CONTAINER_META] = "true".into();
        // Connect to the container's network address rather than loopback, because programs such as PostgreSQL trust
        // loopback clients.
        body["Connect"] = json!({"SidecarService": {"Proxy": {"Mode": "transparent", "LocalServiceAddress": address, "Config": {"builtin_proxy": true}}}});
        let ports: BTreeSet<_> = exposed.keys().chain([&own]).collect();
        if ports.len() > 1 {
            body["Port"] = 0.into();
            let named_ports = ports.into_iter().map(|port| {
                let name = format!("port-{port}");
                json!({"Name": name, "Port": port, "Default": *port == own})
            });
            body["Ports"] = named_ports.collect();
        }
    }
    body
}
