//! Finds the settings of services and checks that some platforms do not support.

use serde::Deserialize;
use weft_base::platform::PlatformFeature;
use weft_catalog::mesh::is_transparent;

use super::{CheckDefinition, CheckKind, ServiceDefinition};

/// A setting that needs a platform feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlatformNeed {
    /// The setting as it is written in a configuration file.
    pub setting: &'static str,
    /// The field in the HTTP API.
    pub field: &'static str,
    pub feature: PlatformFeature,
}

const TRANSPARENT_MODE: PlatformNeed = PlatformNeed {
    setting: "proxy.mode = \"transparent\"",
    field: "Proxy.Mode",
    feature: PlatformFeature::TransparentCapture,
};
const SERVICE_SOCKET: PlatformNeed = PlatformNeed {
    setting: "proxy.local_service_socket_path",
    field: "Proxy.LocalServiceSocketPath",
    feature: PlatformFeature::UnixSockets,
};
const UPSTREAM_SOCKET: PlatformNeed = PlatformNeed {
    setting: "proxy.upstreams.local_bind_socket_path",
    field: "Proxy.Upstreams.LocalBindSocketPath",
    feature: PlatformFeature::UnixSockets,
};
const DOCKER_CHECK: PlatformNeed = PlatformNeed {
    setting: "docker_container_id",
    field: "DockerContainerID",
    feature: PlatformFeature::DockerChecks,
};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ProxySockets {
    local_service_socket_path: String,
    upstreams: Option<Vec<UpstreamSocket>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct UpstreamSocket {
    local_bind_socket_path: String,
}

impl ServiceDefinition {
    /// Returns the needs of the service, its sidecar and their checks.
    #[must_use]
    pub fn platform_needs(&self) -> Vec<PlatformNeed> {
        let mut needs = Vec::new();
        for part in [self].into_iter().chain(self.sidecar.as_deref()) {
            let proxy: ProxySockets =
                serde_json::from_str(&part.service.proxy_json).unwrap_or_default();
            let mut upstreams = proxy.upstreams.iter().flatten();
            let binds_socket = upstreams.any(|one| !one.local_bind_socket_path.is_empty());
            needs.extend(is_transparent(&part.service).then_some(TRANSPARENT_MODE));
            needs.extend((!proxy.local_service_socket_path.is_empty()).then_some(SERVICE_SOCKET));
            needs.extend(binds_socket.then_some(UPSTREAM_SOCKET));
        }
        needs.extend(self.all_checks().filter_map(CheckDefinition::platform_need));
        needs
    }
}

impl CheckDefinition {
    #[must_use]
    pub fn platform_need(&self) -> Option<PlatformNeed> {
        matches!(self.kind, CheckKind::Docker(_)).then_some(DOCKER_CHECK)
    }
}
