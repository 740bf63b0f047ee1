//! Reads service definition files for commands that register services through the HTTP API.
//!
//! The files are parsed with the agent's configuration schema, so that the CLI and the agent interpret them
//! identically.
//!
//! See "Services register" in the Consul docs.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde_json::Value;

use super::hcl::{ConfigFormat, tree};
use super::merge::MergedConfig;
use super::problem::{AgentConfigProblem, AgentConfigProblems, ProblemCode};
use super::sources::merge_file;
use crate::definition::{ServiceDefinition, UnknownKeys};

/// One service defined in a file.
#[derive(Clone, Debug, PartialEq)]
pub struct FileService {
    /// Service ID. Defaults to the service name.
    pub id: String,
    pub name: String,
    /// Body for `PUT /v1/agent/service/register`.
    pub registration: Value,
    /// Fields of `registration` that older agents ignore; see [`ServiceDefinition::extensions`].
    pub extensions: BTreeSet<&'static str>,
}

/// All services defined in a list of files.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ServiceFiles {
    /// The services, in the order in which they were read.
    pub services: Vec<FileService>,
    /// Warnings about keys that are not registered, such as a check outside a service.
    pub warnings: Vec<AgentConfigProblem>,
}

/// Reads the `service` and `services` keys of each file. Files without a `.hcl` or `.json` extension are parsed as HCL.
///
/// # Errors
///
/// Returns the errors from all files. A file that defines no service is an error.
pub fn service_files(paths: &[PathBuf]) -> Result<ServiceFiles, AgentConfigProblems> {
    let mut found = ServiceFiles::default();
    let mut errors = Vec::new();
    for path in paths {
        let before = (errors.len(), found.services.len());
        let mut merged = MergedConfig::default();
        merge_file(&mut merged, path, Some(ConfigFormat::Hcl), true);
        let problems = std::mem::take(&mut merged.problems);
        let problems = problems
            .into_iter()
            .map(AgentConfigProblem::without_tolerance);
        for problem in problems {
            match problem.code {
                ProblemCode::NoEffect => found.warnings.push(problem),
                code if code.is_warning() => {}
                _ => errors.push(problem),
            }
        }
        for key in ["service", "services"] {
            for item in items(&merged, key) {
                match service(item) {
                    Ok(service) => found.services.push(service),
                    Err(why) => errors.push(
                        AgentConfigProblem::new(ProblemCode::BadValue, format!("{key}: {why}"))
                            .at(&item.span),
                    ),
                }
            }
        }
        if (errors.len(), found.services.len()) == before {
            let message = format!("{} defines no service", path.display());
            errors.push(AgentConfigProblem::new(ProblemCode::BadValue, message));
        }
        for entry in merged.root.entries() {
            let hint = match entry.key.as_str() {
                "service" | "services" => continue,
                "check" | "checks" => {
                    "put it into its service, or into the agent's own configuration"
                }
                _ => "put it into the agent's own configuration",
            };
            let message = format!(
                "\"{}\" is not registered: only service definitions are registered",
                entry.key
            );
            let problem = AgentConfigProblem::new(ProblemCode::Advice, message).at(&entry.span);
            found.warnings.push(problem.hint(hint));
        }
    }
    if errors.is_empty() {
        Ok(found)
    } else {
        Err(AgentConfigProblems(errors))
    }
}

fn items<'a>(merged: &'a MergedConfig, key: &str) -> &'a [tree::HclNode] {
    match merged.root.get(key).map(|entry| &entry.node.value) {
        Some(tree::HclValue::List(items)) => items,
        _ => &[],
    }
}

fn service(item: &tree::HclNode) -> Result<FileService, String> {
    let registration = item.to_json();
    // Reject unknown keys in nested blocks here, because the schema validates only the outer keys.
    let definition = ServiceDefinition::parse(&registration, UnknownKeys::Refuse)
        .map_err(|error| error.to_string())?;
    Ok(FileService {
        extensions: definition.extensions(),
        id: definition.service.id,
        name: definition.service.name,
        registration,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(files: &[(&str, &str)]) -> Result<ServiceFiles, String> {
        let directory = tempfile::tempdir().unwrap();
        let paths = files.iter().map(|(name, text)| {
            let path = directory.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        });
        let paths: Vec<PathBuf> = paths.collect();
        service_files(&paths).map_err(|problems| problems.to_string())
    }

    #[test]
    fn service_files_accept_agent_config_syntax() {
        let found = read(&[
            (
                "a.json",
                r#"{"Service": {"ID": "a-1", "Name": "a", "Port": 80.0, "Tags": "x", "EnableTagOverride": true}}"#,
            ),
            (
                "b.hcl",
                "service \"b\" { port = 1 }\nservices = [{ name = \"c\", check = { ttl = \"5s\" } }]\ncheck { name = \"disk\" ttl = \"5s\" }",
            ),
            ("d", "{\"service\": {\"name\": \"d\"},}"),
        ]);
        let found = found.unwrap();
        let ids: Vec<&str> = found.services.iter().map(|one| one.id.as_str()).collect();
        assert_eq!(ids, ["a-1", "b", "c", "d"]);
        assert_eq!(
            found.services[0].registration,
            serde_json::json!({"id": "a-1", "name": "a", "port": 80, "tags": ["x"], "enable_tag_override": true})
        );
        assert_eq!(found.warnings.len(), 1);
        assert!(
            found.warnings[0]
                .message
                .contains("\"check\" is not registered")
        );
    }

    #[test]
    fn ignored_keys_produce_warnings_and_duplicates_are_rejected() {
        let text = "datacenter = \"a\"\nservice { name = \"a\" partition = \"b\" }";
        let warnings = read(&[("a.hcl", text)]).unwrap().warnings;
        let messages: Vec<_> = warnings.iter().map(|warning| &warning.message).collect();
        let expected = [
            "key \"service.partition\" has no effect in this version",
            "\"datacenter\" is not registered: only service definitions are registered",
        ];
        assert_eq!(messages, expected);
        let text = "{\"service\": {\"name\": \"a\"},\n\"service\": {\"name\": \"b\"}}";
        let error = read(&[("a.json", text)]).unwrap_err();
        assert!(error.contains("is set twice, in lines 1 and 2"), "{error}");
    }

    #[test]
    fn errors_from_all_files_are_reported() {
        let files = [
            (
                "a.json",
                r#"{"service": {"name": "web", "prot": 8080, "check": {"ttl": "30s", "deregister_after": "30m"}}}"#,
            ),
            (
                "b.hcl",
                "service { name = \"b\" proxy { upstrems = [] } connect { sidecar_servce {} } }",
            ),
            ("c.hcl", "datacenter = \"dc1\""),
            ("d.hcl", "service { port = 1 }"),
            ("e.hcl", "servce { name = \"e\" }"),
            ("f.json", r#"{"Name": "web", "Port": 8080}"#),
        ];
        let problems = read(&files).unwrap_err();
        for expected in [
            "unknown key \"service.prot\"",
            "did you mean \"port\"?",
            "did you mean \"deregister_critical_service_after\"?",
            "did you mean \"sidecar_service\"?",
            "did you mean \"upstreams\"?",
            "c.hcl defines no service",
            "Missing service name",
            "did you mean \"service\"?",
            "this key belongs to a service",
        ] {
            assert!(problems.contains(expected), "{expected}\n{problems}");
        }
        assert!(!problems.contains("e.hcl defines no service"), "{problems}");
    }
}
