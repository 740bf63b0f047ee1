//! What the files for `weft apply` declare.
//!
//! Owns: which files count, and their forms: one entry, one intention, or blocks of both.
//! Never: validates an entry; the servers do.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Map, Value, json};
use weft_catalog::config_entry::Kind;
use weft_proto::service_name::ServiceName;

use crate::client::AgentHttpClient;
use crate::config::place_entries;
use crate::failure::{CliExit, CliFailure};
use crate::object_file;
use crate::output::field_in_any_case;
use crate::service_names::{key_of, referenced_key, set_reference};

#[derive(Debug, Default, PartialEq)]
pub(super) struct DeclaredConfig {
    /// With `Kind`, `Name` and `Meta` in this spelling.
    pub(super) entries: Vec<Value>,
    /// The destination, and an item for the `Sources` of its entry.
    pub(super) intentions: Vec<(String, Value)>,
}

impl DeclaredConfig {
    /// Reads files, and the `.hcl` and `.json` files in directories.
    pub(super) fn read(paths: &[String]) -> Result<Self, CliFailure> {
        let mut declared = Self::default();
        for path in paths {
            for file in files(path)? {
                let content = object_file::read(&file, CliExit::Negative)?;
                declared
                    .add(&content)
                    .map_err(|why| CliFailure::new(CliExit::Negative, format!("{file}: {why}")))?;
            }
        }
        Ok(declared)
    }

    /// Puts what names no namespace into that of `-namespace`.
    pub(super) async fn place(&mut self, client: &AgentHttpClient) {
        place_entries(client, &mut self.entries).await;
        for (destination, source) in &mut self.intentions {
            *destination = client.key(destination);
            let name = client.key(&field_in_any_case(source, "Name"));
            let own = ServiceName::parse(destination).namespace();
            set_reference(source, own, ServiceName::parse(&name));
        }
    }

    /// Keys of the services that should be in the catalog.
    pub(super) fn services(&self) -> BTreeSet<String> {
        let defaults = self
            .entries
            .iter()
            .filter(|entry| entry["Kind"] == "service-defaults");
        let mut services: BTreeSet<_> = defaults.map(|entry| key_of(entry, "Name")).collect();
        for (destination, source) in &self.intentions {
            let own = ServiceName::parse(destination).namespace();
            services.extend(
                source["Peer"]
                    .is_null()
                    .then(|| referenced_key(own, source)),
            );
            services.insert(destination.clone());
        }
        services
    }

    /// The namespaces of the entries that it declares or adds intentions to, in lower case.
    pub(super) fn namespaces(&self) -> BTreeSet<String> {
        let of_entries = self.entries.iter().map(namespace_of);
        let destinations = self.intentions.iter().map(|(to, _)| ServiceName::parse(to));
        let of_intentions = destinations.map(|to| to.namespace().to_ascii_lowercase());
        of_entries.chain(of_intentions).collect()
    }

    fn add(&mut self, content: &Value) -> Result<(), String> {
        let mut members = content.as_object().cloned().unwrap_or_default();
        if let Some(kind) = take(&mut members, "Kind") {
            let name = field_in_any_case(content, "Name");
            return self.add_entry(kind.as_str().unwrap_or_default(), &name, members);
        }
        if let (Some(source), Some(destination)) = (
            take(&mut members, "SourceName"),
            take(&mut members, "DestinationName"),
        ) {
            let peer = take(&mut members, "SourcePeer");
            members.extend(peer.map(|peer| ("Peer".to_owned(), peer)));
            take(&mut members, "SourceType");
            let [source, destination] =
                [(source, "SourceNS"), (destination, "DestinationNS")].map(|(name, member)| {
                    with_namespace(
                        take(&mut members, member),
                        name.as_str().unwrap_or_default(),
                    )
                });
            self.add_intention(&source, &destination, members);
            return Ok(());
        }
        for (word, blocks) in content.as_object().into_iter().flatten() {
            let needs = |labels: &str| format!("{word} needs {labels}");
            for (label, block) in
                labelled(blocks).ok_or_else(|| needs("a name: KIND \"NAME\" { … }"))?
            {
                if word != "intention" {
                    self.add_entry(&word.replace('_', "-"), label, block.clone())?;
                    continue;
                }
                let block = Value::Object(block.clone());
                let destinations = labelled(&block).filter(|found| !found.is_empty());
                for (destination, settings) in destinations
                    .ok_or_else(|| needs("two names: intention \"SOURCE\" \"DESTINATION\" { … }"))?
                {
                    let mut settings = settings.clone();
                    let namespace = take(&mut settings, "Namespace");
                    let [source, destination] =
                        [label, destination].map(|name| with_namespace(namespace.clone(), name));
                    self.add_intention(&source, &destination, settings);
                }
            }
        }
        Ok(())
    }

    fn add_entry(
        &mut self,
        kind: &str,
        name: &str,
        mut members: Map<String, Value>,
    ) -> Result<(), String> {
        let name = match (Kind::parse(kind).map_err(|why| why.to_string())?, name) {
            (Kind::Mesh, "") => "mesh",
            (Kind::ProxyDefaults, "") => "global",
            (_, name) => name,
        };
        take(&mut members, "Name");
        let meta = take(&mut members, "Meta")
            .map_or_else(|| json!({}), |meta| meta.get(0).cloned().unwrap_or(meta));
        let mut entry = Value::Object(members);
        (entry["Kind"], entry["Name"], entry["Meta"]) = (kind.into(), name.into(), meta);
        self.entries.push(entry);
        Ok(())
    }

    fn add_intention(&mut self, source: &str, destination: &str, mut settings: Map<String, Value>) {
        for name in ["Action", "Permissions", "Peer", "Description"] {
            let value = take(&mut settings, name);
            settings.extend(value.map(|value| (name.to_owned(), value)));
        }
        if !settings.contains_key("Permissions") {
            settings.entry("Action").or_insert_with(|| "allow".into());
        }
        settings.insert("Name".to_owned(), source.into());
        self.intentions
            .push((destination.to_owned(), settings.into()));
    }
}

/// The namespace of an entry in lower case; `default` is spelled out.
pub(super) fn namespace_of(entry: &Value) -> String {
    let written = field_in_any_case(entry, "Namespace");
    ServiceName::new(&written, "")
        .namespace()
        .to_ascii_lowercase()
}

/// `name` with the namespace that is written beside it, unless it has one itself.
fn with_namespace(namespace: Option<Value>, name: &str) -> String {
    match namespace.as_ref().and_then(Value::as_str) {
        None | Some("") => name.to_owned(),
        Some(namespace) => {
            let name = ServiceName::parse_in(namespace, name);
            format!("{}/{}", name.namespace(), name.name())
        }
    }
}

fn files(path: &str) -> Result<Vec<String>, CliFailure> {
    if !Path::new(path).is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let failed = |why: String| CliFailure::new(CliExit::Negative, format!("{path}: {why}"));
    let mut files = Vec::new();
    for entry in std::fs::read_dir(path).map_err(|why| failed(why.to_string()))? {
        let entry = entry.map_err(|why| failed(why.to_string()))?;
        let (file, is_hidden) = (
            entry.path(),
            entry.file_name().as_encoded_bytes().starts_with(b"."),
        );
        if !is_hidden
            && file
                .extension()
                .is_some_and(|extension| extension == "hcl" || extension == "json")
        {
            files.push(file.to_string_lossy().into_owned());
        }
    }
    files.sort();
    match files.is_empty() {
        // With -prune, a wrong directory would delete everything.
        true => Err(failed(
            "it has no .hcl or .json file; an empty file declares nothing".to_owned(),
        )),
        false => Ok(files),
    }
}

/// Removes a member, in whatever case and with whatever underscores it is written.
fn take(members: &mut Map<String, Value>, name: &str) -> Option<Value> {
    let key = members
        .keys()
        .find(|key| key.replace('_', "").eq_ignore_ascii_case(name))?
        .clone();
    members.remove(&key)
}

/// The blocks with their labels; `None`: the value is something else.
fn labelled(value: &Value) -> Option<Vec<(&str, &Map<String, Value>)>> {
    let mut blocks = Vec::new();
    for group in one_or_many(value) {
        for (label, bodies) in group.as_object()? {
            for body in one_or_many(bodies) {
                blocks.push((label.as_str(), body.as_object()?));
            }
        }
    }
    Some(blocks)
}

pub(super) fn one_or_many(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<DeclaredConfig, String> {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("shop.hcl"), text).unwrap();
        std::fs::write(folder.path().join("README.md"), "not read").unwrap();
        DeclaredConfig::read(&[folder.path().display().to_string()])
            .map_err(|failure| failure.to_string())
    }

    #[test]
    fn one_file_has_entries_and_intentions() {
        let text = r#"
            service_defaults "web" { protocol = "http" }
            service_defaults "db" { meta { team = "data" } }
            intention "web" "db" {}
            intention "web" "mail" { action = "deny" }
            intention "shop" "db" { peer = "east" }"#;
        let declared = read(text).unwrap();
        for entry in [
            json!({"Kind": "service-defaults", "Name": "web", "Meta": {}, "protocol": "http"}),
            json!({"Kind": "service-defaults", "Name": "db", "Meta": {"team": "data"}}),
        ] {
            assert!(declared.entries.contains(&entry), "{declared:?}");
        }
        for (destination, source) in [
            ("db", json!({"Name": "web", "Action": "allow"})),
            ("mail", json!({"Name": "web", "Action": "deny"})),
            (
                "db",
                json!({"Name": "shop", "Peer": "east", "Action": "allow"}),
            ),
        ] {
            assert!(
                declared
                    .intentions
                    .contains(&(destination.to_owned(), source)),
                "{declared:?}"
            );
        }
    }

    #[test]
    fn files_for_other_commands_are_read_too() {
        assert_eq!(
            read("kind = \"mesh\"").unwrap().entries,
            [json!({"Kind": "mesh", "Name": "mesh", "Meta": {}})]
        );
        let intention = read(
            r#"{"SourceName": "web", "DestinationName": "db", "SourceType": "consul", "Action": "deny"}"#,
        );
        assert_eq!(
            intention.unwrap().intentions,
            [("db".to_owned(), json!({"Name": "web", "Action": "deny"}))]
        );
    }

    #[test]
    fn an_intention_may_name_namespaces() {
        for text in [
            r#"intention "default/web" "db" { namespace = "shop" }"#,
            r#"{"SourceName": "web", "SourceNS": "default", "DestinationName": "db", "DestinationNS": "shop"}"#,
        ] {
            let source = json!({"Name": "default/web", "Action": "allow"});
            assert_eq!(
                read(text).unwrap().intentions,
                [("shop/db".to_owned(), source)]
            );
        }
    }

    #[test]
    fn what_is_neither_is_refused_with_its_file() {
        for (text, expected) in [
            ("intention \"web\" {}", "two names"),
            ("service_default \"web\" {}", "service-default"),
            ("Name = \"web\"", "needs a name"),
        ] {
            let error = read(text).unwrap_err();
            assert!(
                error.contains("shop.hcl") && error.contains(expected),
                "{error}"
            );
        }
    }
}
