//! `weft kv history|diff|rollback`.

use std::fmt::Write as _;

use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};
use weft_api::kv::{KvHistoryResponse, KvVersionEntry};
use weft_base::{ShellCommand, excerpt};

use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::{CliExit, CliFailure, CliResult};
use super::input::decode_base64;
use super::kv_names::require_key;
use super::output::{self, OutputFormat, note, row};
use super::versions::{VersionList, VersionRangeArgs, origin_cells};

#[derive(clap::Args)]
pub(super) struct KvHistoryArgs {
    /// Key, which may have been deleted
    #[arg(allow_negative_numbers = true)]
    key: String,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

#[derive(clap::Args)]
pub(super) struct KvDiffArgs {
    #[command(flatten)]
    range: VersionRangeArgs,
    #[command(flatten)]
    pub(super) target: KvHistoryArgs,
}

#[derive(clap::Args)]
pub(super) struct KvRollbackArgs {
    /// Index of the version to restore; default: the version before the current one
    #[arg(long, value_name = "INDEX")]
    to: Option<u64>,
    #[command(flatten)]
    pub(super) target: KvHistoryArgs,
}

/// The history of a key, with the original JSON for structured output.
struct KeyHistory<'a> {
    key: &'a str,
    response: KvHistoryResponse,
    json: Value,
}

impl<'a> KeyHistory<'a> {
    async fn read(client: &AgentHttpClient, args: &'a KvHistoryArgs) -> Result<Self, CliFailure> {
        let key = require_key(&args.key)?;
        let response = client
            .get_applying("history", &format!("/v1/kv/{key}"), &[("history", "")])
            .await?;
        let json = response.json()?;
        let response: KvHistoryResponse = decode(&json)?;
        if response.policy.is_none() {
            return Err(CliFailure::new(
                CliExit::NotFound,
                format!("no history is kept for {key}"),
            )
            .hint(
                "write a config entry of the kind kv-history with a Prefix that matches the key",
            ));
        }
        if response.versions.is_empty() {
            return Err(CliFailure::new(
                CliExit::NotFound,
                format!("{key} does not exist, and has no earlier versions"),
            ));
        }
        Ok(Self {
            key,
            response,
            json,
        })
    }

    fn list(&self) -> VersionList<'_> {
        VersionList {
            subject: self.key,
            history_command: ShellCommand::new("weft kv history")
                .arg(self.key)
                .to_string(),
            origins: self
                .response
                .versions
                .iter()
                .map(|version| &version.origin)
                .collect(),
        }
    }
}

pub(super) async fn history(client: AgentHttpClient, args: &KvHistoryArgs) -> CliResult {
    let history = KeyHistory::read(&client, args).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&history.json);
    }
    let mut rows = vec![row(["Version", "Time", "By", "Value"])];
    for version in &history.response.versions {
        let mut cells = origin_cells(&version.origin);
        cells.push(summary(version)?);
        rows.push(cells);
    }
    output::table(&rows)?;
    if let Some(policy) = &history.response.policy {
        let age = match policy.max_age.as_str() {
            "" => String::new(),
            age => format!(", for {age} after they were replaced"),
        };
        note!(
            "note: kv-history/{} keeps up to {} versions{age}",
            policy.name,
            policy.max_versions
        );
    }
    Ok(())
}

pub(super) async fn diff(client: AgentHttpClient, args: &KvDiffArgs) -> CliResult {
    let history = KeyHistory::read(&client, &args.target).await?;
    let versions = &history.response.versions;
    let list = history.list();
    let (old, new) = list.range(&args.range)?;
    let mut diff = match (text(&versions[old])?, text(&versions[new])?) {
        (Some(before), Some(after)) => list.diff(old, new, |at| {
            if at == old {
                before.clone()
            } else {
                after.clone()
            }
        }),
        _ if versions[old].value == versions[new].value => String::new(),
        _ => "The values differ, and are not text\n".to_owned(),
    };
    let old = &versions[old];
    let new = &versions[new];
    diff.push_str(&attribute_changes(old, new));
    if client.format() == OutputFormat::Json {
        let from = old.origin.modify_index;
        let to = new.origin.modify_index;
        return output::json(&json!({"key": history.key, "from": from, "to": to, "diff": diff}));
    }
    if diff.is_empty() {
        note!("note: the versions are equal");
    }
    output::data(diff.as_bytes())
}

/// Describes the differences that a diff of the values does not show, with one line for each difference.
fn attribute_changes(old: &KvVersionEntry, new: &KvVersionEntry) -> String {
    let attributes = |version: &KvVersionEntry| {
        let ttl = if version.ttl.is_empty() {
            "none"
        } else {
            &version.ttl
        };
        let has_hidden_deletion = version.origin.deleted && old.value == new.value;
        [
            ("Flags", version.flags.to_string()),
            ("TTL", ttl.to_owned()),
            ("Deleted", has_hidden_deletion.to_string()),
        ]
    };
    let mut lines = String::new();
    for ((name, before), (_, after)) in attributes(old).into_iter().zip(attributes(new)) {
        if before != after {
            let _ = writeln!(lines, "{name}: {before} -> {after}");
        }
    }
    lines
}

pub(super) async fn rollback(client: AgentHttpClient, args: &KvRollbackArgs) -> CliResult {
    let history = KeyHistory::read(&client, &args.target).await?;
    let key = history.key;
    let version = &history.response.versions[history.list().position_or_before(args.to, 0)?];
    let expected = history.response.modify_index.to_string();
    let flags = version.flags.to_string();
    let mut query = vec![("cas", expected.as_str())];
    let method = if version.origin.deleted {
        Method::DELETE
    } else {
        query.push(("flags", &flags));
        query.extend((!version.ttl.is_empty()).then_some(("ttl", version.ttl.as_str())));
        Method::PUT
    };
    let body = Bytes::from(value(version)?);
    let response = client
        .call(method, &format!("/v1/kv/{key}"), &query, body)
        .await?;
    if response.text() != "true" {
        let message = format!("another client changed {key} meanwhile; nothing was written");
        return Err(CliFailure::new(CliExit::Conflict, message).hint("look at the history again"));
    }
    let index = version.origin.modify_index;
    let detail = match version.ttl.as_str() {
        _ if version.origin.deleted => ", in which it was deleted".to_owned(),
        "" => String::new(),
        ttl => format!(", with its TTL of {ttl}"),
    };
    let object = json!({"key": key, "version": index, "done": "rolled back"});
    output::print_result(
        client.format(),
        format!("Success! Rolled back {key} to version {index}{detail}"),
        object,
    )
}

fn value(version: &KvVersionEntry) -> Result<Vec<u8>, CliFailure> {
    decode_base64(version.value.as_bytes()).map_err(|_| {
        CliFailure::new(
            CliExit::Internal,
            "the agent returned a value that is not base64",
        )
    })
}

/// Returns the value as text, or `None` if the value is not UTF-8.
fn text(version: &KvVersionEntry) -> Result<Option<String>, CliFailure> {
    Ok(String::from_utf8(value(version)?).ok())
}

/// Returns the start of the value, for a table.
fn summary(version: &KvVersionEntry) -> Result<String, CliFailure> {
    if version.origin.deleted {
        return Ok("(deleted)".to_owned());
    }
    let shown = match String::from_utf8(value(version)?) {
        Ok(text) => excerpt(text.trim_end()).into_owned(),
        Err(error) => format!("({} bytes)", error.as_bytes().len()),
    };
    Ok(match version.ttl.as_str() {
        "" => shown,
        ttl => format!("{shown} (TTL {ttl})"),
    })
}
