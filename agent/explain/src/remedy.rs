//! Commands that repair something.
//!
//! Owns: their exact form, so that they can be pasted into a shell.
//! Never: decides which one is right.

use std::fmt::Display;

use serde_json::{Value, json};

use weft_base::{ShellCommand, shell_comment};
use weft_catalog::StateReader;
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
use weft_proto::json::JsonWriter;
use weft_proto::service_name::ServiceName;

/// Maximum length of a config entry in a command. A longer one has to be edited in a file.
const ENTRY_CHARS_MAX: usize = 4_000;

/// A command for the machine of a node. The name is a comment of the shell, so the line can be pasted as it is.
pub(crate) fn on_node(command: impl Display, node: &str) -> String {
    format!("{command} {}", shell_comment(&format!("on {node}")))
}

/// The URL of the object `id` below a route of the local agent.
pub(crate) fn agent_url(route: &str, id: &str) -> String {
    let mut url = format!("http://127.0.0.1:8500{route}/");
    for byte in id.bytes() {
        // Besides the delimiters of URLs, curl interprets braces and brackets.
        if byte.is_ascii_alphanumeric() || b"-._~:/".contains(&byte) {
            url.push(char::from(byte));
        } else {
            url.push_str(&format!("%{byte:02X}"));
        }
    }
    // curl resolves `..`, which would lead to another route.
    url.replace("/..", "%2F..")
}

/// The first characters of the allocation's id, if a service belongs to a Nomad job.
pub(crate) fn nomad_allocation(id: &str) -> Option<String> {
    let rest = ServiceName::parse(id).name().strip_prefix("_nomad-task-")?;
    Some(
        rest.chars()
            .take_while(char::is_ascii_hexdigit)
            .take(8)
            .collect(),
    )
}

/// Allows calls, whatever less specific intentions deny. `replaces`: there is an intention for these two services.
pub(crate) fn allow(source: &str, destination: &str, replaces: bool) -> String {
    let mut command = ShellCommand::new("weft intention create");
    if replaces {
        command = command.switch("replace");
    }
    with_two_services(command.switch("allow"), source, destination).into()
}

/// Adds two keys as arguments. Beside another namespace, `default` is spelled out: the shell may have `WEFT_NAMESPACE`.
pub(crate) fn with_two_services(command: ShellCommand, first: &str, second: &str) -> ShellCommand {
    let names = [first, second].map(ServiceName::parse);
    let are_in_default = names.iter().all(|name| name.is_in_default());
    let words = names.map(|name| {
        if are_in_default {
            name.to_string()
        } else {
            format!("{}/{}", name.namespace(), name.name())
        }
    });
    words.into_iter().fold(command, ShellCommand::arg)
}

/// Writes a config entry that differs from the present one only by `change`, which gets the stored form, with keys.
/// Creates it if there is none.
pub(crate) fn change_entry(
    reader: StateReader<'_>,
    kind: Kind,
    name: &str,
    change: impl FnOnce(&mut Value),
) -> String {
    let entry = reader.config_entry(kind, name).rows;
    let stored = entry.and_then(|entry| serde_json::from_str(entry.json()).ok());
    let service = entry.map_or_else(|| ServiceName::parse(name), |entry| entry.service_name());
    let mut value = stored.unwrap_or_else(|| json!({"Kind": kind.as_str(), "Name": name}));
    change(&mut value);
    if !service.is_in_default() {
        value["StoredNamespace"] = service.namespace().into();
        value = consul_form(&value).unwrap_or(value);
    }
    let text = value.to_string();
    if text.len() > ENTRY_CHARS_MAX {
        let read = read_entry(kind, name);
        return format!("{read} >entry.json # correct it, then: weft config write entry.json");
    }
    write_entry(&text)
}

/// Writes a config entry that is given as JSON.
pub(crate) fn write_entry(text: &str) -> String {
    // Some shells replace backslashes in the arguments of echo.
    let print = if text.contains('\\') {
        "printf %s"
    } else {
        "echo"
    };
    format!(
        "{} | weft config write -",
        ShellCommand::new(print).arg(text)
    )
}

/// An entry in the stored form, as users write it.
fn consul_form(stored: &Value) -> Option<Value> {
    let mut json = JsonWriter::default();
    ParsedConfigEntry::parse(stored).ok()?.write(&mut json);
    let mut members: serde_json::Map<String, Value> =
        serde_json::from_slice(&json.into_bytes()).ok()?;
    members.retain(|name, _| !matches!(name.as_str(), "CreateIndex" | "ModifyIndex" | "Hash"));
    Some(members.into())
}

/// Sets one field of a config entry.
pub(crate) fn set_field(
    reader: StateReader<'_>,
    kind: Kind,
    name: &str,
    field: &str,
    content: Value,
) -> String {
    change_entry(reader, kind, name, |entry| entry[field] = content)
}

pub(crate) fn delete_entry(kind: Kind, name: &str) -> String {
    ShellCommand::new("weft config delete")
        .spaced_flag("kind", kind)
        .spaced_flag("name", name)
        .into()
}

pub(crate) fn read_entry(kind: impl Display, name: &str) -> ShellCommand {
    ShellCommand::new("weft config read")
        .spaced_flag("kind", kind)
        .spaced_flag("name", name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_survive_the_shell() {
        assert_eq!(
            allow("web", "*", false),
            "weft intention create -allow web '*'"
        );
        assert_eq!(
            allow("it's", "db", true),
            r"weft intention create -replace -allow 'it'\''s' db"
        );
        assert_eq!(
            on_node("weft maint -disable", "n2"),
            "weft maint -disable # on n2"
        );
    }

    #[test]
    fn names_cannot_become_flags_or_commands() {
        assert_eq!(
            allow("web", "-rfm", false),
            "weft intention create -allow -- web -rfm"
        );
        assert_eq!(
            on_node("weft check", "n1\nreboot"),
            r"weft check # on n1\nreboot"
        );
        assert_eq!(
            agent_url("/v1/agent/check/pass", "service:a b?{1}/../x"),
            "http://127.0.0.1:8500/v1/agent/check/pass/service:a%20b%3F%7B1%7D%2F../x"
        );
    }
}
