//! What a registration makes this agent's proxies do on its machine, and the rights that this needs.
//!
//! A proxy runs as weft's user. Without these rules, a token for one service could reach the agent's own sockets, or
//! the application of another service without its intentions.
//!
//! Owns: which paths and ports belong to the agent, to the system or to another service.
//! Never: applies to configuration files, which an operator writes, or to Nomad's jobs, which have networks of their own.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use serde_json::Value;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::mesh;
use weft_proto::v1;

use crate::config::AgentPlaces;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;

/// Directories whose sockets control the machine.
const SYSTEM_DIRECTORIES: [&str; 11] = [
    "/dev",
    "/etc",
    "/proc",
    "/sys",
    "/run/containerd",
    "/run/dbus",
    "/run/docker",
    "/run/docker.sock",
    "/run/podman",
    "/run/systemd",
    // macOS has no /run.
    "/var/run/docker.sock",
];

/// Requires the rights for what the proxy `service` listens at and connects to. `application`: the service that is
/// registered together with it.
pub(crate) fn authorize(
    call: &ApiCall,
    service: &v1::Service,
    application: &v1::Service,
) -> Result<(), ApiError> {
    if !call.guard.is_enforced() || service.kind.is_empty() || mesh::runs_in_nomad_job(service) {
        return Ok(());
    }
    let deps = &call.api.deps;
    let proxy = serde_json::from_str::<Value>(&service.proxy_json).unwrap_or_default();
    let upstreams = || proxy["Upstreams"].as_array().into_iter().flatten();
    let paths = upstreams()
        .map(|upstream| &upstream["LocalBindSocketPath"])
        .chain([&proxy["LocalServiceSocketPath"]]);
    let mut paths = paths
        .filter_map(Value::as_str)
        .chain([service.socket_path.as_str()])
        .filter(|path| !path.is_empty());
    let ports = dialed_ports(&proxy, application, &deps.local.node().address);
    let places = &deps.info.places;
    if paths.any(|path| is_reserved(Path::new(path), places)) || !ports.is_disjoint(&places.ports) {
        let required = call.guard.require(
            AclResource::Agent,
            deps.info.node_name.as_bytes(),
            AclAccess::Write,
        );
        required.map_err(|refusal| {
            refusal.with_hint("the proxy would use a path or port of the agent or of the system")
        })?;
    }
    let services = deps.local.services();
    let is_protected = |other: &v1::Service| {
        services.values().any(|proxy| {
            mesh::destination(&proxy.service)
                .is_some_and(|name| name.eq_ignore_ascii_case(&other.name))
                && !mesh::runs_in_nomad_job(&proxy.service)
        })
    };
    for other in services
        .values()
        .map(|local| &local.service)
        .filter(|other| other.kind.is_empty())
    {
        if is_on_machine(&other.address, &deps.local.node().address)
            && let Some(port) = ports_of(other).find(|port| ports.contains(port))
            && is_protected(other)
        {
            let required = call.guard.require_for_id(
                AclResource::Service,
                &other.name,
                &format!("port {port}"),
                AclAccess::Write,
            );
            required.map_err(|refusal| {
                refusal.with_hint(
                    "the proxy would connect to the port of another service, bypassing its \
                     intentions",
                )
            })?;
        }
    }
    Ok(())
}

/// The ports on this machine to which a proxy forwards.
fn dialed_ports(proxy: &Value, application: &v1::Service, node_address: &str) -> BTreeSet<u16> {
    if !is_on_machine(
        proxy["LocalServiceAddress"].as_str().unwrap_or_default(),
        node_address,
    ) {
        return BTreeSet::new();
    }
    let exposed = proxy["Expose"]["Paths"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|path| &path["LocalPathPort"]);
    let given = exposed
        .chain([&proxy["LocalServicePort"]])
        .filter_map(|port| u16::try_from(port.as_u64()?).ok());
    let named = application
        .ports
        .iter()
        .filter_map(|port| u16::try_from(port.port).ok());
    given.chain(named).filter(|port| *port != 0).collect()
}

fn ports_of(service: &v1::Service) -> impl Iterator<Item = u16> {
    let ports = service
        .ports
        .iter()
        .map(|port| port.port)
        .chain([service.port]);
    ports.filter_map(|port| u16::try_from(port).ok())
}

/// Whether an address may lead to this machine. A name may.
fn is_on_machine(address: &str, node_address: &str) -> bool {
    let ip = address
        .parse::<std::net::IpAddr>()
        .map(|ip| ip.to_canonical());
    address == node_address || ip.map_or(true, |ip| ip.is_loopback() || ip.is_unspecified())
}

fn is_reserved(path: &Path, places: &AgentPlaces) -> bool {
    if path.starts_with("/proc") || path.components().any(|part| part == Component::ParentDir) {
        return true;
    }
    let path = resolved(path);
    let system = SYSTEM_DIRECTORIES.iter().map(Path::new);
    !path.starts_with("/dev/shm")
        && system
            .chain(places.paths.iter().map(PathBuf::as_path))
            .any(|reserved| path.starts_with(resolved(reserved)))
}

/// The path without symbolic links, as far as it exists.
fn resolved(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let existing = path.ancestors().find_map(|ancestor| {
        Some(
            ancestor
                .canonicalize()
                .ok()?
                .join(path.strip_prefix(ancestor).ok()?),
        )
    });
    existing.unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_the_agent_and_the_system_are_reserved_under_every_name() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        std::fs::create_dir(&data).unwrap();
        std::os::unix::fs::symlink(&data, dir.path().join("link")).unwrap();
        let places = AgentPlaces {
            paths: vec![data],
            ..AgentPlaces::default()
        };
        for (path, expected) in [
            ("data/node-id", true),
            ("link/new/socket", true),
            ("other/../data/x", true),
            ("/run/docker.sock", true),
            ("/proc/self/root/x", true),
            ("data.sock", false),
            ("/dev/shm/db.sock", false),
        ] {
            let path = dir.path().join(path);
            assert_eq!(is_reserved(&path, &places), expected, "{}", path.display());
        }
    }
}
