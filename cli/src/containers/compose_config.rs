//! Reads the output of `docker compose config --format json`, which also describes the services that are not running.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::failure::{CliExit, CliFailure};

/// The services of a Compose project, by name.
pub(super) type DeclaredServices = BTreeMap<String, DeclaredService>;

#[derive(Deserialize)]
struct ComposeConfig {
    name: String,
    services: DeclaredServices,
}

/// The settings of a Compose service that affect its labels.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct DeclaredService {
    labels: BTreeMap<String, String>,
    ports: Vec<DeclaredPort>,
    network_mode: String,
    container_name: String,
    networks: BTreeMap<String, Option<DeclaredNetwork>>,
    depends_on: BTreeMap<String, IgnoredAny>,
    environment: BTreeMap<String, Option<String>>,
    command: Option<Vec<String>>,
    entrypoint: Option<Vec<String>>,
}

#[derive(Clone, Deserialize)]
struct DeclaredPort {
    target: u16,
    host_ip: Option<IpAddr>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct DeclaredNetwork {
    aliases: Vec<String>,
}

/// Parses the configuration of `project`. `source` names the input in errors.
pub(super) fn parse(
    json: &str,
    source: &str,
    project: &str,
) -> Result<DeclaredServices, CliFailure> {
    // Do not quote the input in the error, because the environment of a service may contain passwords.
    let config: ComposeConfig = serde_json::from_str(json).map_err(|error| {
        let text = format!(
            "{source}:{}:{} is not a Compose configuration in JSON",
            error.line(),
            error.column()
        );
        CliFailure::new(CliExit::Usage, text)
            .hint("pass the output of docker compose --profile '*' config --format json")
    })?;
    if config.name != project {
        let text = format!(
            "{source} describes the project {}, not {project}",
            config.name
        );
        return Err(CliFailure::new(CliExit::Usage, text)
            .hint(format!("run docker compose with -p {project}")));
    }
    Ok(config.services)
}

impl DeclaredService {
    /// Returns weft's labels. Compose prints `$` as `$$`.
    pub(super) fn weft_labels(&self) -> BTreeMap<String, String> {
        let labels = self
            .labels
            .iter()
            .filter(|(name, _)| name.starts_with("weft."));
        labels
            .map(|(name, value)| (name.clone(), value.replace("$$", "$")))
            .collect()
    }

    /// Returns the container ports that are published on other addresses than loopback.
    pub(super) fn published_ports(&self) -> BTreeSet<u16> {
        let ports = self
            .ports
            .iter()
            .filter(|port| port.host_ip.is_none_or(|ip| !ip.is_loopback()));
        ports.map(|port| port.target).collect()
    }

    /// Returns the network mode in the terms of the agent's API.
    pub(super) fn network_mode(&self) -> &'static str {
        match self.network_mode.split(':').next() {
            Some("service" | "container") => "container",
            Some("host" | "none") => "host",
            _ => "",
        }
    }

    /// Returns `true` if this service depends on the service `name`, or has one of its host names in a variable or an
    /// argument.
    pub(super) fn refers_to(&self, name: &str, other: &Self) -> bool {
        let aliases = other
            .networks
            .values()
            .flatten()
            .flat_map(|network| &network.aliases);
        let names: Vec<&str> = aliases
            .chain([&other.container_name])
            .map(String::as_str)
            .chain([name])
            .collect();
        let arguments = self.command.iter().chain(&self.entrypoint).flatten();
        let texts = self.environment.values().flatten().chain(arguments);
        let mut words = texts.flat_map(|text| {
            text.split(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c))
        });
        self.depends_on.contains_key(name)
            || words.any(|word| !word.is_empty() && names.contains(&word))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOP: &str = r#"{"name": "shop", "services": {
        "db": {"container_name": "postgres", "networks": {"default": null, "back": {"aliases": ["primary"]}}},
        "by-dependency": {"depends_on": {"db": {"condition": "service_started"}}, "command": null},
        "by-variable": {"environment": {"URL": "pg://user@primary:5432/shop", "UNSET": null}},
        "by-argument": {"command": ["psql", "--host=postgres"]},
        "unrelated": {"environment": {"URL": "db.example.com"}, "command": ["db-tool"],
            "ports": [{"target": 80, "published": "8080"}, {"target": 81, "host_ip": "127.0.0.1"}]}
    }}"#;

    #[test]
    fn service_refers_to_dependencies_and_whole_host_names() {
        let services = parse(SHOP, "config", "shop").unwrap();
        let callers = services
            .iter()
            .filter(|(_, service)| service.refers_to("db", &services["db"]));
        assert_eq!(
            Vec::from_iter(callers.map(|(name, _)| name)),
            ["by-argument", "by-dependency", "by-variable"]
        );
        assert_eq!(services["unrelated"].published_ports(), [80].into());
    }

    #[test]
    fn yaml_and_configuration_of_other_project_are_rejected() {
        assert!(parse("name: shop\nservices: {}", "config", "shop").is_err());
        assert!(parse(SHOP, "config", "mail").is_err());
    }
}
