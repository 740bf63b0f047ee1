//! Builds the `docker` section, and the gateway service that `docker.acme_email` adds to the agent.

use std::path::PathBuf;

use serde_json::json;
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_identity::Secret;

use super::values::ConfigBuilder;
use crate::definition::{LABELS_GATEWAY, ServiceDefinition, UnknownKeys};
use crate::problem::ProblemCode;
use crate::raw::RawDocker;
use crate::runtime::{DockerAcmeConfig, DockerConfig};

impl ConfigBuilder<'_> {
    /// Builds the Docker configuration. If ACME is configured, adds the gateway to `services` unless the operator has
    /// already defined it.
    pub(super) fn docker(
        &mut self,
        raw: RawDocker,
        services: &mut Vec<ServiceDefinition>,
    ) -> Option<DockerConfig> {
        let given = |text: Option<String>| text.filter(|text| !text.is_empty());
        let acme = DockerAcmeConfig {
            email: raw.acme_email.unwrap_or_default(),
            directory: raw.acme_directory.unwrap_or_default(),
            ca_file: raw.acme_ca_file.unwrap_or_default(),
        };
        let acme = (acme != DockerAcmeConfig::default()).then_some(acme);
        if let Some(acme) = &acme {
            self.check_acme(acme);
        }
        let service_scope = raw.service_scope.and_then(|text| {
            let key = "docker.service_scope";
            text.parse()
                .map_err(|why| {
                    self.problem(ProblemCode::BadValue, key, format!("{key}: {why}"), None)
                })
                .ok()
        });
        if raw.enabled != Some(true) {
            return None;
        }
        if acme.is_some()
            && !services
                .iter()
                .any(|one| one.service.name == LABELS_GATEWAY)
        {
            services.push(self.gateway(raw.token.as_deref().unwrap_or_default()));
        }
        Some(DockerConfig {
            socket: given(raw.socket).map(|path| path.trim_start_matches("unix://").into()),
            capture_socket: given(raw.capture_socket).map(PathBuf::from),
            namespaces: raw.namespaces.unwrap_or(false),
            service_scope,
            token: given(raw.token).map(Secret::new),
            acme,
        })
    }

    /// Validates the ACME settings with the rules of the `acme-certificate` config entries that will contain them.
    fn check_acme(&mut self, acme: &DockerAcmeConfig) {
        for (key, field, value, expected) in [
            (
                "docker.acme_email",
                "Contacts",
                json!([acme.email]),
                "an address such as ops@example.com",
            ),
            (
                "docker.acme_directory",
                "Directory",
                json!(acme.directory),
                "an https:// URL",
            ),
        ] {
            let entry = json!({"Kind": "acme-certificate", "Name": "a", "Hostnames": ["a.example"], field: value});
            if ParsedConfigEntry::parse(&entry).is_err() {
                let text = format!("{key} must be {expected}");
                self.problem(ProblemCode::BadValue, key, text, None);
            }
        }
    }

    /// Builds the gateway's service definition. The gateway listens on all addresses regardless of the agent's bind
    /// address, because browsers and the ACME CA connect from other machines.
    fn gateway(&self, token: &str) -> ServiceDefinition {
        let mut addresses = json!({"ipv4": {"address": "0.0.0.0"}});
        if self
            .machine
            .interfaces
            .iter()
            .any(|one| one.address.is_ipv6())
        {
            addresses["ipv6"] = json!({"address": "::"});
        }
        let config = json!({"builtin_proxy": true, "envoy_gateway_bind_addresses": addresses});
        let body = json!({"Kind": "api-gateway", "Name": LABELS_GATEWAY, "Port": 443, "Token": token, "Proxy": {"Config": config}});
        ServiceDefinition::parse(&body, UnknownKeys::Refuse).expect("the definition is valid")
    }
}
