//! Rejects settings that the operating system does not support.

use weft_base::platform::{PlatformFeature, UnsupportedFeature};

use super::values::ConfigBuilder;
use crate::problem::ProblemCode;
use crate::runtime::{ListenAddr, RuntimeConfig, UnixSocketsConfig};

impl ConfigBuilder<'_> {
    /// Rejects settings that need unsupported platform features, and adjusts platform-dependent defaults. `in_process`
    /// is the configured value of `proxy.in_process`.
    pub(super) fn apply_platform_limits(
        &mut self,
        config: &mut RuntimeConfig,
        in_process: Option<bool>,
    ) {
        use PlatformFeature::{Containers, PersistentServer, ProxyProcess, Syslog, UnixSockets};

        let has_socket = |addresses: &[ListenAddr]| {
            let mut addresses = addresses.iter();
            addresses.any(|address| matches!(address, ListenAddr::Unix(_)))
        };
        let network = &config.network;
        let dogstatsd = config.telemetry.dogstatsd.as_deref().unwrap_or_default();
        let settings = [
            ("docker.enabled", config.docker.is_some(), Containers),
            (
                "kubernetes.cluster",
                config.kubernetes.is_some(),
                Containers,
            ),
            ("proxy.in_process", in_process == Some(false), ProxyProcess),
            ("proxy.socket", config.proxy.socket.is_some(), ProxyProcess),
            ("proxy.user", config.proxy.user.is_some(), ProxyProcess),
            (
                "server",
                config.server && config.data_dir.is_some(),
                PersistentServer,
            ),
            (
                "enable_syslog",
                config.log.syslog_facility.is_some(),
                Syslog,
            ),
            ("addresses.http", has_socket(&network.http), UnixSockets),
            ("addresses.https", has_socket(&network.https), UnixSockets),
            ("addresses.grpc", has_socket(&network.grpc), UnixSockets),
            (
                "addresses.grpc_tls",
                has_socket(&network.grpc_tls),
                UnixSockets,
            ),
            (
                "unix_sockets",
                config.unix_sockets != UnixSocketsConfig::default(),
                UnixSockets,
            ),
            (
                "telemetry.dogstatsd_addr",
                dogstatsd.starts_with("unix://"),
                UnixSockets,
            ),
        ];
        for (key, is_set, feature) in settings {
            if is_set {
                self.require_feature(key, key, feature);
            }
        }
        // Name the service or check in the message, because a source position would always point at the first definition.
        for definition in &config.services {
            for need in definition.platform_needs() {
                let setting = format!("service {:?}: {}", definition.service.name, need.setting);
                self.require_feature("service.proxy.mode", &setting, need.feature);
            }
        }
        for check in &config.node_checks {
            if let Some(need) = check.platform_need() {
                let setting = format!("check {:?}: {}", check.name, need.setting);
                self.require_feature("check.docker_container_id", &setting, need.feature);
            }
        }
        config.proxy.in_process |= self.machine.unsupported_features.contains(&ProxyProcess);
    }

    fn require_feature(&mut self, key: &str, setting: &str, feature: PlatformFeature) {
        if self.machine.unsupported_features.contains(&feature) {
            let error = UnsupportedFeature(feature);
            self.problem(
                ProblemCode::Unsupported,
                key,
                format!("{setting}: {error}"),
                Some(error.hint()),
            );
        }
    }
}
