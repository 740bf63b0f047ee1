//! Generates the Compose override file that contains weft's labels for a project.
//!
//! Existing labels of a service are preserved or extended. This module performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_catalog::intention::CallingService;
use weft_proto::service_name::ServiceName;

use super::compose_config::DeclaredServices;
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
    /// Docker network mode. Empty if the container has its own network namespace.
    network_mode: String,
}

impl ComposeContainer {
    /// Returns the name of the container's service in `weft.allow`.
    fn name_in_labels(&self) -> String {
        let name = self
            .labels
            .get("weft.service")
            .unwrap_or(&self.compose_service);
        name.replace('.', "-").to_ascii_lowercase()
    }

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
    /// The containers that the other services would have. Without `declared`, only their names are known.
    stopped: BTreeMap<String, ComposeContainer>,
    declared: DeclaredServices,
}

impl ComposeProject {
    /// Builds the project `name` from `containers`, which may belong to any project. `services` lists additional
    /// services to include even if they are not running, as does `declared`.
    pub(super) fn new(
        name: &str,
        containers: Vec<ComposeContainer>,
        services: &[String],
        declared: DeclaredServices,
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
        let stopped = services.iter().chain(declared.keys());
        let stopped = stopped
            .filter(|name| !running.contains_key(*name))
            .map(|name| {
                let service = declared.get(name).cloned().unwrap_or_default();
                let container = ComposeContainer {
                    compose_service: name.clone(),
                    labels: service.weft_labels(),
                    published_ports: service.published_ports(),
                    network_mode: service.network_mode().to_owned(),
                    ..ComposeContainer::default()
                };
                (name.clone(), container)
            });
        let project = Self {
            stopped: stopped.collect(),
            running,
            declared,
        };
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

    fn has_key(&self, key: &str) -> bool {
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
        let is_new = !self.members().any(|one| one.in_mesh);
        let mut file = self.file(true, |container, service| {
            // A stopped service of a project in the mesh may have labels that are not known here.
            let joins = if self.is_running(container) {
                !container.in_mesh
            } else {
                is_new
            };
            if audits_all || joins {
                service.set(AUDIT, "true");
            }
        });
        if self.declared.is_empty() {
            file.notes.push("Without -compose-config, the settings of services that are not running, such as jobs, are unknown.".to_owned());
        }
        file
    }

    fn is_running(&self, container: &ComposeContainer) -> bool {
        self.running.contains_key(&container.compose_service)
    }

    /// Returns the callers of `called` that the Compose file suggests, if either service is not running and the calls
    /// may therefore not have been observed.
    fn declared_callers(&self, called: &ComposeContainer) -> Vec<String> {
        let name = &called.compose_service;
        let Some(declared) = self.declared.get(name) else {
            return Vec::new();
        };
        let running = self.running.values().filter(|_| !self.is_running(called));
        let callers = running.chain(self.stopped.values()).filter(|caller| {
            let settings = self.declared.get(&caller.compose_service);
            caller.exclusion().is_none()
                && caller.compose_service != *name
                && settings.is_some_and(|settings| settings.refers_to(name, declared))
        });
        callers.map(ComposeContainer::name_in_labels).collect()
    }

    /// Builds an override file that allows the observed callers and disables audit mode.
    pub(super) fn enforcing_file(&self, calls: &[ObservedCall]) -> OverrideFile {
        self.file(false, |container, service| {
            let is_running = self.is_running(container);
            let is_audited = container.is_audited() || (!is_running && self.is_audited());
            let labels_decide = is_audited || container.labels.contains_key(ALLOW);
            let is_called = |call: &&ObservedCall| {
                if is_running {
                    call.destination == container.service
                } else {
                    self.label_name(&call.destination) == Some(&container.name_in_labels())
                }
            };
            let mut callers = Vec::new();
            if is_audited || !is_running {
                callers = self.declared_callers(container);
            }
            if !callers.is_empty() {
                service.notes.push(format!(
                    "Allowed because of the Compose file: {}.",
                    with_commas(&callers)
                ));
            }
            for call in calls.iter().filter(is_called) {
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
            // An empty label would replace a label of a stopped service that is not known here.
            if is_running
                || !callers.is_empty()
                || self.declared.contains_key(&container.compose_service)
            {
                service.extend(ALLOW, callers);
            }
            if container.is_audited() {
                // Set the label to `false` explicitly, because the project's own Compose file may enable it.
                service.set(AUDIT, "false");
            }
        })
    }

    /// Returns the name to use in labels for the service `key`, or `None` if the service is not part of this project.
    pub(super) fn label_name<'k>(&self, key: &'k str) -> Option<&'k str> {
        let service = ServiceName::parse(key);
        let is_stopped = self
            .stopped
            .values()
            .any(|one| one.name_in_labels().eq_ignore_ascii_case(service.name()))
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
        for (name, container) in self.running.iter().chain(&self.stopped) {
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
        declared_shop(containers, DeclaredServices::new())
    }

    fn declared_shop(containers: &Value, declared: DeclaredServices) -> ComposeProject {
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
            declared,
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
# Without -compose-config, the settings of services that are not running, such as jobs, are unknown.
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
    fn services_in_profiles_keep_their_ports_and_declared_calls() {
        let declared = json!({
            "db": {},
            "web": {"environment": {"SMTP": "mailhog:1025"}, "depends_on": {"db": {}}},
            "mailhog": {"ports": [{"target": 8025}]},
            "cli": {"depends_on": {"db": {}}},
            "monitor": {"network_mode": "host", "depends_on": {"db": {}}},
        });
        let project = |labels: Value| {
            let running = json!({"InMesh": !labels.is_null(), "Labels": labels.as_object().cloned().unwrap_or_default()});
            declared_shop(
                &json!({"db": running, "web": running}),
                DeclaredServices::deserialize(&declared).unwrap(),
            )
        };
        let audit = project(Value::Null).audit_file(false);
        assert_eq!(audit.services["mailhog"].labels[AUDIT], "true");
        let file = project(json!({AUDIT: "true"})).enforcing_file(&[]);
        // Both `web` and `db` are running, so only an observed call would allow `web`.
        assert_eq!(file.services["db"].labels[ALLOW], "cli");
        assert_eq!(file.services["mailhog"].labels[ALLOW], "web");
        assert_eq!(file.services["mailhog"].labels[PUBLIC], "8025");
        assert_eq!(file.services["cli"].labels[ALLOW], "");
        assert!(!file.services.contains_key("monitor"));
        assert!(!file.services["migrate"].labels.contains_key(ALLOW));
    }

    #[test]
    fn observed_caller_is_allowed_unless_denied_by_enforced_label() {
        let audited = json!({AUDIT: "true"});
        for (labels, source, allowed, expected, note) in [
            (&audited, "shop/web-app", false, "web-app", ""),
            (&audited, "shop/migrate", false, "migrate", ""),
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
            (&audited, "edge", true, "", ""),
            (&audited, "web.away.peer", false, "", "cannot name"),
            (&audited, "hidden", false, "", "cannot name"),
            (&json!({}), "shop/web-app", true, "web-app", ""),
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
                "",
            ),
        ] {
            let project = shop(&json!({"db": {"Labels": labels}, "web.app": {}}));
            let call = ObservedCall {
                source: source.to_owned(),
                destination: "shop/db".to_owned(),
                allowed,
            };
            let file = project.enforcing_file(&[call]);
            assert_eq!(file.services["db"].labels[ALLOW], expected, "{source}");
            let notes = file.services["db"].notes.concat();
            assert!(
                notes.contains(note) && notes.is_empty() == note.is_empty(),
                "{source}: {notes}"
            );
            assert_eq!(file.services["web.app"].labels[ALLOW], "");
            assert!(!file.yaml().contains("weft.audit=true"));
        }
    }
}
