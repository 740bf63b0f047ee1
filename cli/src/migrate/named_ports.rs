//! Converts a service's named ports (`Ports`) when the service is copied to the other cluster.
//!
//! Both clusters may list a service with `Ports` and with its default port in `Port`, but Consul documents the two
//! fields as mutually exclusive in a registration.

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

/// The kinds of services for which a cluster accepts named ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NamedPortSupport {
    /// Named ports are accepted for all services. Applies to weft.
    AllServices,
    /// Named ports are accepted only for services outside the mesh. Applies to Consul community edition 1.22 and later.
    OutsideMesh,
    /// Named ports are not supported. Applies to Consul before 1.22.
    NoServices,
}

impl NamedPortSupport {
    /// Returns the support level of the oldest Consul member. An old server would reject `Ports`, and an old client
    /// agent would see port 0.
    pub(super) fn of_consul(members: &[ListedMember]) -> Self {
        let present = members.iter().filter(|member| !member.has_left());
        match present.map(ListedMember::consul_version).min().flatten() {
            Some(oldest) if oldest >= CONSUL_VERSION_MIN => Self::OutsideMesh,
            _ => Self::NoServices,
        }
    }

    /// Replaces the named ports of a [normalized](normalize) service with its default port if the target cluster does
    /// not accept named ports.
    pub(super) fn adapt(self, service: &mut CopiedPorts, is_in_mesh: bool) {
        let is_accepted = match self {
            Self::AllServices => true,
            Self::OutsideMesh => !is_in_mesh,
            Self::NoServices => false,
        };
        let Some(default) = default_port(service) else {
            return;
        };
        // After normalization, `Port` is set only if it differs from the default port. In that case it takes
        // precedence, because callers connect to it.
        if !is_accepted || service.port.is_some() {
            service.ports = None;
            service.port.get_or_insert(default);
        }
    }
}

/// Normalizes a service's ports to the form that both clusters accept: one entry of `Ports` is marked as the default,
/// and `Port` is cleared if it equals that default. A copy then compares equal to its original, regardless of which
/// cluster listed it.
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
    fn copied_service_has_either_named_ports_or_default_port() {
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
    fn named_ports_require_support_from_all_consul_members() {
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
