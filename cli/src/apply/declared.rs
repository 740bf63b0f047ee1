//! What the files for `weft apply` declare.
//!
//! Owns: which files count, and their forms: one entry, one intention, or blocks of both.
//! Never: validates an entry; the servers do.

use std::path::Path;

use serde_json::{Map, Value, json};
use weft_catalog::config_entry::Kind;

use crate::config::field_in_any_case;
use crate::failure::{CliExit, CliFailure};
use crate::object_file;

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
            self.add_intention(
                source.as_str().unwrap_or_default(),
                destination.as_str().unwrap_or_default(),
                members,
            );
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
                    self.add_intention(label, destination, settings.clone());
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
