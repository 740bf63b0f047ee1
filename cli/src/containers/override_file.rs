//! Generates the Compose override file that contains weft's labels for a project.
//!
//! Existing labels of a service are preserved or extended. This module performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_catalog::intention::CallingService;
use weft_proto::service_name::ServiceName;

use crate::failure::{CliExit, CliFailure, CliResult};

const MESH: &str = "weft.mesh";
const ALLOW: &str = "weft.allow";
const AUDIT: &str = "weft.audit";
const PUBLIC: &str = "weft.public";

/// An item of `Projects` in `/v1/agent/containers`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ComposeContainer {
    pub(super) name: String,
    project: String,
    compose_service: String,
    /// Catalog key of the container's service. Empty if the container is not registered.
    service: String,
    in_mesh: bool,
    labels: BTreeMap<String, String>,
    published_ports: BTreeSet<u16>,
    #[serde(rename = "UDPPorts")]
    udp_ports: BTreeSet<u16>,
    /// Docker network mode. Empty if the container has its own network namespace.
    network_mode: String,
}

impl ComposeContainer {
    pub(super) fn is_audited(&self) -> bool {
        self.has_label(AUDIT, "true")
    }

    fn has_label(&self, name: &str, value: &str) -> bool {
        self.labels
            .get(name)
            .is_some_and(|is| is.eq_ignore_ascii_case(value))
    }

    /// Returns the reason why this container cannot join the mesh, if any.
    fn exclusion(&self) -> Option<&'static str> {
        match self.network_mode.as_str() {
            "" => self
                .has_label(MESH, "false")
                .then_some("has weft.mesh=false, so it reaches only public ports"),
            "container" => {
                Some("is in the network of another container, and calls under that one's name")
            }
            _ => Some("has no network of its own, so it reaches only published ports"),
        }
    }
}

/// An item of `Calls` in `/v1/internal/ui/calls`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ObservedCall {
    pub(super) source: String,
    pub(super) destination: String,
    /// True if an intention allows the call.
    allowed: bool,
}

/// The services of a Compose project, keyed by Compose service name.
pub(super) struct ComposeProject {
    running: BTreeMap<String, ComposeContainer>,
    stopped: BTreeSet<String>,
}

impl ComposeProject {
    /// Builds the project `name` from `containers`, which may belong to any project. `services` lists additional
    /// services to include even if they are not running.
    pub(super) fn new(
        name: &str,
        containers: Vec<ComposeContainer>,
        services: &[String],
    ) -> Result<Self, CliFailure> {
        let projects: BTreeSet<_> = containers.iter().map(|one| &one.project).collect();
        if !projects.iter().any(|project| *project == name) {
            let text =
                format!("no container of a Compose project {name:?} runs on the agent's host");
            let known = projects.iter().map(|project| (project, project));
            let hint = match weft_base::nearest_name(name, known, weft_base::likely_edits(name)) {
                Some(nearest) => format!("did you mean {nearest}?"),
                None if projects.is_empty() => {
                    "start the project with docker compose up -d".to_owned()
                }
                None => format!("running projects: {}", with_commas(projects)),
            };
            return Err(CliFailure::new(CliExit::NotFound, text).hint(hint));
        }
        let mut own: Vec<_> = containers
            .into_iter()
            .filter(|one| one.project == name)
            .collect();
        // Sort so that the most representative container of each service is last and wins in the map. Containers
        // started by `compose run` publish no ports and may have outdated labels.
        own.sort_by_key(|one| (one.in_mesh, one.published_ports.len(), one.is_audited()));
        let running: BTreeMap<_, _> = own
            .into_iter()
            .map(|one| (one.compose_service.clone(), one))
            .collect();
        let stopped = services
            .iter()
            .filter(|name| !running.contains_key(*name))
            .cloned()
            .collect();
        let project = Self { running, stopped };
        if project.members().next().is_none() {
            let text = format!(
                "no container of {name} can join the mesh: each has a network_mode or weft.mesh=false"
            );
            return Err(CliFailure::new(CliExit::Negative, text));
        }
        Ok(project)
    }

    /// Returns the running services that are eligible to join the mesh.
    fn members(&self) -> impl Iterator<Item = &ComposeContainer> {
        self.running
            .values()
            .filter(|one| one.exclusion().is_none())
    }

    pub(super) fn is_in_mesh(&self) -> bool {
        self.members().all(|one| one.in_mesh)
    }

    pub(super) fn is_audited(&self) -> bool {
        self.members().any(ComposeContainer::is_audited)
    }

    pub(super) fn has_key(&self, key: &str) -> bool {
        self.members().any(|one| one.service == key)
    }

    pub(super) fn require_registered(&self) -> CliResult {
        self.members()
            .find(|one| one.service.is_empty())
            .map_or(Ok(()), |one| {
                let text = format!(
                    "{} is not registered, so its calls cannot be seen",
                    one.name
                );
                Err(CliFailure::new(CliExit::Negative, text).hint("weft containers shows why"))
            })
    }

    /// Builds an override file that adds the services to the mesh in audit mode. Services that are already in the mesh
    /// remain enforced, unless `audits_all` is true.
    pub(super) fn audit_file(&self, audits_all: bool) -> OverrideFile {
        let mut file = self.file(true, |container, service| {
            if audits_all || !container.in_mesh {
                service.set(AUDIT, "true");
            }
        });
        if self.stopped.is_empty() {
            file.notes.push("A service that does not run now, such as a job, is missing here: name it after the project.".to_owned());
        }
        file
    }

    /// Builds an override file that allows the observed callers and disables audit mode.
    pub(super) fn enforcing_file(&self, calls: &[ObservedCall]) -> OverrideFile {
        self.file(false, |container, service| {
            let is_audited = container.is_audited();
            let labels_decide = is_audited || container.labels.contains_key(ALLOW);
            let mut callers = Vec::new();
            for call in calls
                .iter()
                .filter(|call| call.destination == container.service)
            {
                let source = &call.source;
                if labels_decide && call.allowed {
                    // The call is already allowed by the label, a route or an operator.
                } else if labels_decide && !is_audited {
                    service
                        .notes
                        .push(format!("{source} has called, and stays denied."));
                } else if let Some(name) = self.label_name(source) {
                    callers.push(name.to_owned());
                } else if source == "hidden" || !CallingService::from_label(source).peer.is_empty()
                {
                    service.notes.push(format!(
                        "A label cannot name the caller {source}: see weft intention suggest."
                    ));
                } else {
                    let name = ServiceName::parse(source);
                    callers.push(format!("{}/{}", name.namespace(), name.name()));
                    service
                        .notes
                        .push(format!("The caller {source} is not in this file."));
                }
            }
            service.extend(ALLOW, callers);
            if is_audited {
                // Set the label to `false` explicitly, because the project's own Compose file may enable it.
                service.set(AUDIT, "false");
            }
            if !container.udp_ports.is_empty() {
                let ports = with_commas(&container.udp_ports);
                service.notes.push(format!(
                    "Calls by UDP (port {ports}) are not seen: add their callers to weft.allow."
                ));
            }
        })
    }

    /// Returns the name to use in labels for the service `key`, or `None` if the service is not part of this project.
    fn label_name<'k>(&self, key: &'k str) -> Option<&'k str> {
        let service = ServiceName::parse(key);
        let is_stopped = self
            .stopped
            .iter()
            .any(|name| name.replace('.', "-").eq_ignore_ascii_case(service.name()))
            && self
                .members()
                .any(|one| ServiceName::parse(&one.service).is_in(service.namespace()));
        (self.has_key(key) || is_stopped).then(|| service.name())
    }

    fn file(
        &self,
        audit: bool,
        complete: impl Fn(&ComposeContainer, &mut ServiceOverride),
    ) -> OverrideFile {
        let mut file = OverrideFile {
            audit,
            ..OverrideFile::default()
        };
        for name in &self.stopped {
            file.services
                .entry(name.clone())
                .or_default()
                .set(MESH, "true");
        }
        for (name, container) in &self.running {
            if let Some(why) = container.exclusion() {
                file.notes.push(format!("{name} {why}."));
                continue;
            }
            let service = file.services.entry(name.clone()).or_default();
            service.labels.clone_from(&container.labels);
            service.set(MESH, "true");
            if !container.published_ports.is_empty() {
                service.extend(PUBLIC, container.published_ports.iter().map(u16::to_string));
            }
            complete(container, service);
        }
        file
    }
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct OverrideFile {
    /// True if the file enables audit mode.
    audit: bool,
    services: BTreeMap<String, ServiceOverride>,
    notes: Vec<String>,
}

impl OverrideFile {
    pub(super) fn yaml(&self) -> String {
        let title = if self.audit {
            "# Audit mode: every service of the mesh may call those with weft.audit."
        } else {
            "# The callers that weft has seen; all others are denied. Rare calls may be missing."
        };
        let comment = |note: &String| format!("# {}", note.replace(char::is_control, " "));
        let mut lines = vec![title.to_owned()];
        lines.extend(self.notes.iter().map(comment));
        lines.push("services:".to_owned());
        for (name, service) in &self.services {
            lines.push(format!("  {}:", quoted(name)));
            lines.extend(
                service
                    .notes
                    .iter()
                    .map(|note| format!("    {}", comment(note))),
            );
            lines.push("    labels:".to_owned());
            for (label, value) in &service.labels {
                lines.push(format!("      - {}", quoted(&format!("{label}={value}"))));
            }
        }
        lines.join("\n")
    }
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceOverride {
    labels: BTreeMap<String, String>,
    notes: Vec<String>,
}

impl ServiceOverride {
    fn set(&mut self, label: &str, value: &str) {
        self.labels.insert(label.to_owned(), value.to_owned());
    }

    /// Adds items to a comma-separated label.
    fn extend(&mut self, label: &str, items: impl IntoIterator<Item = String>) {
        let value = self.labels.entry(label.to_owned()).or_default();
        let present = value
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty());
        *value = with_commas(
            present
                .map(str::to_owned)
                .chain(items)
                .collect::<BTreeSet<_>>(),
        );
    }
}

fn with_commas(items: impl IntoIterator<Item = impl ToString>) -> String {
    let items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    items.join(",")
}

/// Quotes a string for YAML, using JSON syntax. `$` is escaped because Compose would interpret it as a variable.
fn quoted(text: &str) -> String {
    Value::from(text.replace('$', "$$")).to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Builds the test project from a map of container name to fields. The project also includes the stopped job
    /// `migrate`.
    fn shop(containers: &Value) -> ComposeProject {
        let containers = containers
            .as_object()
            .unwrap()
            .iter()
            .map(|(name, fields)| ComposeContainer {
                project: "shop".to_owned(),
                compose_service: name.clone(),
                service: format!("shop/{}", name.replace('.', "-")),
                ..ComposeContainer::deserialize(fields).unwrap()
            });
        ComposeProject::new(
            "shop",
            containers.collect(),
            &["migrate".to_owned(), "db".to_owned()],
        )
        .unwrap()
    }

    #[test]
    fn audit_file_enables_mesh_and_preserves_existing_labels() {
        let project = shop(&json!({
            "db": {"InMesh": true},
            "plex": {"NetworkMode": "host"},
            "web": {"PublishedPorts": [80], "Labels": {"weft.tags": "$a\"b"}},
        }));
        assert!(!project.is_in_mesh());
        let expected = r#"# Audit mode: every service of the mesh may call those with weft.audit.
# plex has no network of its own, so it reaches only published ports.
services:
  "db":
    labels:
      - "weft.mesh=true"
  "migrate":
    labels:
      - "weft.mesh=true"
  "web":
    labels:
      - "weft.audit=true"
      - "weft.mesh=true"
      - "weft.public=80"
      - "weft.tags=$$a\"b""#;
        assert_eq!(project.audit_file(false).yaml(), expected);
        assert_eq!(
            project.audit_file(true).services["db"].labels[AUDIT],
            "true"
        );
    }

    #[test]
    fn observed_caller_is_allowed_unless_denied_by_enforced_label() {
        let audited = json!({AUDIT: "true"});
        for (labels, source, allowed, expected, note) in [
            (&audited, "shop/web-app", false, "web-app", "UDP (port 53)"),
            (&audited, "shop/migrate", false, "migrate", "UDP"),
            (
                &audited,
                "test/migrate",
                false,
                "test/migrate",
                "not in this file",
            ),
            (
                &audited,
                "web-app",
                false,
                "default/web-app",
                "not in this file",
            ),
            (&audited, "edge", true, "", "UDP"),
            (&audited, "web.away.peer", false, "", "cannot name"),
            (&audited, "hidden", false, "", "cannot name"),
            (&json!({}), "shop/web-app", true, "web-app", "UDP"),
            (
                &json!({ALLOW: "a"}),
                "shop/web-app",
                false,
                "a",
                "stays denied",
            ),
            (
                &json!({ALLOW: "a", AUDIT: "true"}),
                "shop/db",
                false,
                "a,db",
                "UDP",
            ),
        ] {
            let project = shop(&json!({"db": {"Labels": labels, "UDPPorts": [53]}, "web.app": {}}));
            let call = ObservedCall {
                source: source.to_owned(),
                destination: "shop/db".to_owned(),
                allowed,
            };
            let file = project.enforcing_file(&[call]);
            assert_eq!(file.services["db"].labels[ALLOW], expected, "{source}");
            assert!(file.services["db"].notes[0].contains(note), "{source}");
            assert_eq!(file.services["web.app"].labels[ALLOW], "");
            assert!(!file.yaml().contains("weft.audit=true"));
        }
    }
}
