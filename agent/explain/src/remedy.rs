//! Builds the shell commands that are suggested as remedies.
//!
//! Commands are quoted so that they can be pasted into a shell. Callers decide which command applies.

use std::fmt::Display;

use serde_json::{Value, json};

use weft_api::config_entries::APPLIED_FROM;
use weft_api::field_edit::FieldEdit;
use weft_base::platform::{SHELL_SYNTAX, ShellSyntax};
use weft_base::{ShellCommand, shell_comment};
use weft_catalog::StateReader;
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
use weft_proto::json::JsonWriter;
use weft_proto::service_name::ServiceName;

/// Maximum length of a command that changes a config entry. For larger changes, the remedy suggests editing a file.
const COMMAND_CHARS_MAX: usize = 1_000;

/// Appends the node on which to run `command` as a shell comment, so that the line can be pasted unchanged.
pub(crate) fn on_node(command: impl Display, node: &str) -> String {
    format!("{command} {}", shell_comment(&format!("on {node}")))
}

/// Returns the URL of the resource `id` under `route` in the local agent's HTTP API.
pub(crate) fn agent_url(route: &str, id: &str) -> String {
    let mut url = format!("http://127.0.0.1:8500{route}/");
    for byte in id.bytes() {
        // Percent-encode all other bytes, because curl interprets braces and brackets in addition to URL delimiters.
        if byte.is_ascii_alphanumeric() || b"-._~:/".contains(&byte) {
            url.push(char::from(byte));
        } else {
            url.push_str(&format!("%{byte:02X}"));
        }
    }
    // Escape `/..`, which curl would otherwise resolve to a different endpoint.
    url.replace("/..", "%2F..")
}

/// Returns the short allocation ID if the service belongs to a Nomad job.
pub(crate) fn nomad_allocation(id: &str) -> Option<String> {
    let rest = ServiceName::parse(id).name().strip_prefix("_nomad-task-")?;
    Some(
        rest.chars()
            .take_while(char::is_ascii_hexdigit)
            .take(8)
            .collect(),
    )
}

/// Returns a command that creates an allow intention, which overrides less specific denials. `replaces` is true if an
/// intention for these two services already exists.
pub(crate) fn allow(source: &str, destination: &str, replaces: bool) -> String {
    let mut command = ShellCommand::new("weft intention create");
    if replaces {
        command = command.switch("replace");
    }
    with_two_services(command.switch("allow"), source, destination).into()
}

/// Appends two service keys as arguments. If either is in a non-default namespace, both are fully qualified, because
/// the user's shell may set `WEFT_NAMESPACE`.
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

/// Returns a command that applies `change` to a config entry and preserves its other fields, or that creates the entry if
/// it does not exist. `change` receives the entry in its stored form, which refers to services by key.
pub(crate) fn change_entry(
    reader: StateReader<'_>,
    kind: Kind,
    name: &str,
    change: impl FnOnce(&mut Value),
) -> String {
    let entry = reader.config_entry(kind, name).rows;
    let stored = entry.and_then(|entry| serde_json::from_str(entry.json()).ok());
    let service = entry.map_or_else(|| ServiceName::parse(name), |entry| entry.service_name());
    let mut before = stored.unwrap_or_else(|| json!({"Kind": kind.as_str(), "Name": name}));
    if !service.is_in_default() {
        before["StoredNamespace"] = service.namespace().into();
    }
    let mut after = before.clone();
    change(&mut after);
    let edits = consul_form(&after).map(|after| {
        // A new entry of some kinds is invalid without the change.
        let identity = ["Kind", "Name", "Namespace"]
            .into_iter()
            .filter_map(|field| Some((field, after.get(field)?.clone())));
        FieldEdit::between(
            &consul_form(&before).unwrap_or_else(|| identity.collect()),
            &after,
        )
    });
    let edits = edits.unwrap_or_default();
    let label = if service.is_in_default() {
        format!("{kind}/{}", service.name())
    } else {
        format!("{kind}/{}/{}", service.namespace(), service.name())
    };
    let mut command = ShellCommand::new("weft config set").arg(label);
    // An index in a path is only right for this version of the entry.
    if let Some(entry) = entry.filter(|_| edits.iter().any(|edit| edit.path().contains('['))) {
        command = command.flag("modify-index", entry.modify_index);
    }
    for edit in &edits {
        command = match edit {
            FieldEdit::Set { .. } => command.arg(edit),
            FieldEdit::Unset { path } => command.flag("unset", path),
        };
    }
    if let Some(file) = before["Meta"][APPLIED_FROM].as_str() {
        command = command.comment(format_args!("and in {file}, or weft apply reverts it"));
    }
    let command = command.to_string();
    if edits.is_empty() || command.len() > COMMAND_CHARS_MAX {
        let read = read_entry(kind, name);
        return format!("{read} >entry.json # correct it, then: weft config write entry.json");
    }
    command
}

/// Returns a command that writes the config entry given as JSON.
pub(crate) fn write_entry(text: &str) -> String {
    // Use `printf` if needed, because `echo` interprets backslashes in some shells.
    let print = if text.contains('\\') && SHELL_SYNTAX == ShellSyntax::Posix {
        "printf %s"
    } else {
        "echo"
    };
    format!(
        "{print} {} | weft config write -",
        weft_base::shell_word(text)
    )
}

/// Converts a config entry from its stored form to the Consul form that users write.
fn consul_form(stored: &Value) -> Option<Value> {
    let mut json = JsonWriter::default();
    ParsedConfigEntry::parse(stored).ok()?.write(&mut json);
    let mut members: serde_json::Map<String, Value> =
        serde_json::from_slice(&json.into_bytes()).ok()?;
    members.retain(|name, _| !matches!(name.as_str(), "CreateIndex" | "ModifyIndex" | "Hash"));
    Some(members.into())
}

/// Returns a command that sets one field of a config entry.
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
    fn command_arguments_are_shell_quoted() {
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
    fn names_cannot_inject_flags_or_commands() {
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
