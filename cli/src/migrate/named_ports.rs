//! The named ports of services (`Ports`) in copies for the other cluster.
//!
//! Both clusters may list a service with `Ports` and with its default port in `Port`, but Consul documents the two fields as
//! mutually exclusive in a registration.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::responses::ListedMember;

/// First version of Consul with named ports.
const CONSUL_VERSION_MIN: (u32, u32) = (1, 22);

/// The fields `Port` and `Ports` of a service.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct CopiedPorts {
    #[serde(skip_serializing_if = "Option::is_none")]
    port: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ports: Option<Vec<CopiedNamedPort>>,
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct CopiedNamedPort {
    #[serde(skip_serializing_if = "Option::is_none")]
    port: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    default: Option<bool>,
    #[serde(flatten)]
    other_fields: Map<String, Value>,
}

/// The services for which a cluster accepts named ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NamedPortSupport {
    /// weft.
    AllServices,
    /// Consul from 1.22 on, whose community edition has no named ports in the mesh.
    OutsideMesh,
    /// Earlier versions of Consul.
    NoServices,
}

impl NamedPortSupport {
    /// The oldest member decides: an old server refuses `Ports`, and an old client agent would see port 0.
    pub(super) fn of_consul(members: &[ListedMember]) -> Self {
        let present = members.iter().filter(|member| !member.has_left());
        match present.map(ListedMember::consul_version).min().flatten() {
            Some(oldest) if oldest >= CONSUL_VERSION_MIN => Self::OutsideMesh,
            _ => Self::NoServices,
        }
    }

    /// Replaces the named ports of a [normalized](normalize) service by its default port, unless the cluster accepts them.
    pub(super) fn adapt(self, service: &mut CopiedPorts, is_in_mesh: bool) {
        let is_accepted = match self {
            Self::AllServices => true,
            Self::OutsideMesh => !is_in_mesh,
            Self::NoServices => false,
        };
        let Some(default) = default_port(service) else {
            return;
        };
        // `Port` is left only if it is not the default port. Callers use it, so it has priority.
        if !is_accepted || service.port.is_some() {
            service.ports = None;
            service.port.get_or_insert(default);
        }
    }
}

/// Gives a listed service the form in which both clusters accept it: one of its `Ports` is the default, and `Port` does not
/// repeat that port. A copy then compares equal to its original, however its cluster lists it.
pub(super) fn normalize(service: &mut CopiedPorts) {
    let Some(ports) = &mut service.ports else {
        return;
    };
    if !ports.iter().any(is_default)
        && let Some(first) = ports.first_mut()
    {
        first.default = Some(true);
    }
    if default_port(service) == service.port {
        service.port = None;
    }
}

fn default_port(service: &CopiedPorts) -> Option<i64> {
    let mut ports = service.ports.iter().flatten();
    ports.find(|port| is_default(port))?.port
}

fn is_default(port: &CopiedNamedPort) -> bool {
    port.default == Some(true)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::NamedPortSupport::{AllServices, NoServices, OutsideMesh};
    use super::*;
    use crate::migrate::node_records::{CopiedService, DumpedService};

    #[test]
    fn a_copy_has_either_named_ports_or_the_default_port() {
        let ports =
            json!([{"Name": "admin", "Port": 81}, {"Name": "http", "Port": 80, "Default": true}]);
        let native = json!({"Native": true});
        for (support, service, mut expected) in [
            (
                AllServices,
                json!({"Ports": ports}),
                json!({"Ports": ports}),
            ),
            (
                OutsideMesh,
                json!({"Port": 80, "Ports": ports}),
                json!({"Ports": ports}),
            ),
            (
                NoServices,
                json!({"Port": 80, "Ports": ports}),
                json!({"Port": 80}),
            ),
            (
                OutsideMesh,
                json!({"Ports": ports, "Connect": native}),
                json!({"Port": 80, "Connect": native}),
            ),
            (
                AllServices,
                json!({"Port": 70, "Ports": ports}),
                json!({"Port": 70}),
            ),
            (AllServices, json!({"Port": 80}), json!({"Port": 80})),
            (
                OutsideMesh,
                json!({"Port": 81, "Ports": [{"Name": "admin", "Port": 81}]}),
                json!({"Ports": [{"Name": "admin", "Port": 81, "Default": true}]}),
            ),
        ] {
            let listed: DumpedService = serde_json::from_value(service).unwrap();
            let copy = json!(CopiedService::from(listed).for_callers(support));
            let fields = expected.as_object_mut().unwrap();
            for always_present in ["Connect", "Meta", "Proxy", "TaggedAddresses"] {
                fields.entry(always_present).or_insert(json!({}));
            }
            assert_eq!(copy, expected, "{support:?}");
        }
    }

    #[test]
    fn consul_gets_named_ports_if_all_its_members_support_them() {
        let member = |build: &str, status: u8| {
            serde_json::from_value(json!({"Status": status, "Tags": {"build": build}})).unwrap()
        };
        let alive = 1;
        let left = 3;
        for (build, status, expected) in [
            ("2.0.1+ent:0a1b2c3d", alive, OutsideMesh),
            ("1.8.7:", alive, NoServices),
            ("1.8.7:", left, OutsideMesh),
            ("", alive, NoServices),
        ] {
            let members = [member("1.22.0:0a1b2c3d", alive), member(build, status)];
            assert_eq!(NamedPortSupport::of_consul(&members), expected, "{build}");
        }
    }
}
