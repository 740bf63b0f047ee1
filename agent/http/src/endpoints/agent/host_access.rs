//! Authorizes the local paths and ports that a proxy registration uses.
//!
//! Proxies run as the weft user. Without these checks, a token for one service could be used to reach the agent's
//! sockets, or to connect to another service's application and bypass its intentions.
//!
//! The checks do not apply to configuration files, which are written by an operator, or to Nomad jobs, which run in
//! separate networks.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use serde_json::Value;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::mesh;
use weft_proto::v1;

use crate::config::AgentPlaces;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;

/// System paths that contain privileged files or sockets.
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
    // Docker socket path on macOS, which has no `/run`.
    "/var/run/docker.sock",
];

/// Checks that the caller may use the paths and ports that the proxy `service` listens on or connects to. `application`
/// is the service that is registered together with the proxy.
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
                &other.qualified_name(),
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

/// Returns the local ports that a proxy forwards traffic to.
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

/// Returns `true` if `address` may refer to this machine. Host names are conservatively treated as local.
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

/// Resolves symbolic links in the longest existing prefix of `path`.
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
    fn reserved_paths_are_detected_through_symlinks_and_parent_dirs() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        std::fs::create_dir(&data).unwrap();
        weft_base::platform::create_symlink(&data, &dir.path().join("link")).unwrap();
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
