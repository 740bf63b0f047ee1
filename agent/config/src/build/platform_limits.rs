//! Rejects settings that the operating system does not support.

use weft_base::platform::{PlatformFeature, UnsupportedFeature};
use weft_catalog::mesh::is_transparent;

use super::values::ConfigBuilder;
use crate::problem::ProblemCode;
use crate::runtime::RuntimeConfig;

impl ConfigBuilder<'_> {
    /// Rejects settings that need unsupported platform features, and adjusts platform-dependent defaults. `in_process`
    /// is the configured value of `proxy.in_process`.
    pub(super) fn apply_platform_limits(
        &mut self,
        config: &mut RuntimeConfig,
        in_process: Option<bool>,
    ) {
        use PlatformFeature::{Containers, ProxyProcess, TransparentCapture};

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
        ];
        for (key, is_set, feature) in settings {
            if is_set {
                self.require_feature(key, key, feature);
            }
        }
        for definition in &config.services {
            let mut parts = [definition]
                .into_iter()
                .chain(definition.sidecar.as_deref());
            if parts.any(|part| is_transparent(&part.service)) {
                let setting = format!(
                    "service {:?}: proxy.mode = \"transparent\"",
                    definition.service.name
                );
                // Name the service in the message, because a source position would always point at the first service.
                self.require_feature("service.proxy.mode", &setting, TransparentCapture);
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
