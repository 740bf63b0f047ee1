//! Helpers for naming, locating and writing config entries, shared by the commands that modify entries.

use serde_json::{Value, json};
use weft_base::terminal::printable_line;
use weft_catalog::config_entry::Kind;
use weft_proto::service_name::ServiceName;

use super::client::{AgentHttpClient, AgentResponse};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::field_in_any_case;
use super::proxy_wait::{self, ProxyRollout, ProxyWaitArgs};
use super::service_names::{KnownNamespaces, key_of, set_name};

pub(super) fn place_entry(entry: &mut Value, own: &str, known: &KnownNamespaces) {
    let kind = entry_kind(entry);
    let written = field_in_any_case(entry, "Name");
    if !entry_namespace(entry).is_empty() || !has_namespaces(&kind) {
        return;
    }
    let name = match Kind::parse(&kind) {
        // Mesh service names cannot contain a slash, so a slash always separates the namespace from the name.
        Ok(Kind::ServiceIntentions) => ServiceName::parse_in(own, &written),
        _ => known.parse_in(own, &written),
    };
    if name != ServiceName::new("", &written)
        && let Some(members) = entry.as_object_mut()
    {
        members.retain(|key, _| {
            !["Name", "Namespace"]
                .iter()
                .any(|field| key.eq_ignore_ascii_case(field))
        });
        set_name(entry, name);
    }
}

/// Returns `true` if entries of this kind are namespaced. Mesh-wide entries are always in `default`, regardless of
/// `-namespace`.
pub(super) fn has_namespaces(kind: &str) -> bool {
    Kind::parse(kind).ok().is_none_or(Kind::has_namespaces)
}

/// Writes a config entry. If `index` is set, the write is a check-and-set against that modify index. An index of 0
/// requires that the entry does not exist.
pub(super) async fn put_entry(
    client: &AgentHttpClient,
    entry: &Value,
    index: Option<u64>,
    wait: &ProxyWaitArgs,
) -> Result<Option<ProxyRollout>, CliFailure> {
    let what = entry_name(entry);
    let index = index.map(|index| index.to_string());
    let index = index.iter().map(|index| ("cas", index.as_str()));
    let query: Vec<(&str, &str)> = index.chain(wait.query()).collect();
    let response = client
        .without_namespace()
        .put("/v1/config", &query, entry.to_string())
        .await
        .map_err(|failure| failure.context(&format!("Error writing config entry {what}")))?;
    let outcome = wait.outcome(&response)?;
    if outcome.result != "true" {
        return Err(cas_failure(&format!("Config entry not updated: {what}")));
    }
    Ok(outcome.proxies)
}

/// Returns the `Kind` field of an entry. The field name is matched case-insensitively.
pub(super) fn entry_kind(entry: &Value) -> String {
    field_in_any_case(entry, "Kind")
}

/// Returns the `Namespace` field of an entry, or an empty string if it is not set.
pub(super) fn entry_namespace(entry: &Value) -> String {
    field_in_any_case(entry, "Namespace")
}

/// Returns `KIND/NAME` for an entry, or only the kind if the entry has no name.
pub(super) fn entry_name(entry: &Value) -> String {
    let kind = entry_kind(entry);
    let name = key_of(entry, "Name");
    if name.is_empty() {
        kind
    } else {
        format!("{kind}/{name}")
    }
}

/// Rejects `-modify-index` without `-cas`, because the index would be ignored.
pub(super) fn check_cas(cas: bool, modify_index: u64) -> CliResult {
    if modify_index != 0 && !cas {
        return Err(
            CliFailure::usage("-modify-index needs -cas").hint("add -cas, or remove -modify-index")
        );
    }
    Ok(())
}

/// Prints the agent's warnings from a config entry read. For all other responses, the client prints warnings
/// automatically.
pub(super) fn print_warnings(response: &AgentResponse) {
    super::client::print_warning_headers(&response.headers);
}

pub(super) fn cas_failure(message: &str) -> CliFailure {
    CliFailure::new(CliExit::Negative, message)
        .hint("the entry has changed since that index; read it again")
}

pub(super) fn print_change(
    client: &AgentHttpClient,
    what: &str,
    done: &str,
    proxies: Option<&ProxyRollout>,
) -> CliResult {
    let text = printable_line(&format!("Config entry {done}: {what}"));
    let object = json!({"entry": what, "done": done});
    proxy_wait::print_change(client.format(), text, object, proxies)
}

pub(super) fn path(kind: &str, name: &str) -> Result<String, CliFailure> {
    let kind = super::require_path_segment(kind)?;
    let name = super::require_path_segment(name)?;
    Ok(format!("/v1/config/{kind}/{name}"))
}
