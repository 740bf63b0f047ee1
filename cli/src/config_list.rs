//! `weft config list`: the config entries of one kind, or of all kinds.

use bytes::Bytes;
use http::Method;
use serde_json::Value;
use weft_api::config_entries::ConfigEntryHeader;
use weft_catalog::config_entry::Kind;
use weft_proto::service_name::{ServiceName, WILDCARD};

use crate::client::{AgentHttpClient, ClientArgs, QueryParameters, decode};
use crate::config_entry::has_namespaces;
use crate::config_selector::{is_unknown_kind, with_kind_suggestion};
use crate::empty_lists::{note_empty_list, read_list};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output::{self, OutputFormat, note, row};

/// Response header with the agent's `acl.default_policy`.
const DEFAULT_POLICY_HEADER: &str = "x-consul-default-acl-policy";

#[derive(clap::Args)]
pub(crate) struct ConfigEntryListArgs {
    /// Kind of the entries, such as service-defaults; default: all kinds
    #[arg(value_name = "KIND", conflicts_with = "kind")]
    kind_argument: Option<String>,
    /// Kind of the entries, instead of the argument
    #[arg(long)]
    kind: Option<String>,
    /// Only list entries that match this filter expression
    #[arg(long, value_name = "EXPRESSION")]
    filter: Option<String>,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

pub(crate) async fn list(client: AgentHttpClient, args: &ConfigEntryListArgs) -> CliResult {
    let filter = args.filter.as_deref().map(|filter| ("filter", filter));
    let kind = args.kind.as_deref().or(args.kind_argument.as_deref());
    let entries = match kind {
        Some(kind) => read_kind(&client, kind, filter.as_slice()).await?,
        None => read_all_kinds(&client, filter.as_slice()).await?,
    };
    if client.format() == OutputFormat::Json {
        return output::json(&entries);
    }
    let entries: Vec<ConfigEntryHeader> = decode(&entries)?;
    if output::is_wide() && !entries.is_empty() {
        return output::table(&wide_rows(&entries));
    }
    output::lines(entries.iter().map(|entry| match kind {
        None => format!("{}/{}", entry.kind, key(entry)),
        Some(_) if client.namespace() == WILDCARD => key(entry),
        Some(_) => entry.name.clone(),
    }))
}

async fn read_kind(
    client: &AgentHttpClient,
    kind: &str,
    query: QueryParameters<'_>,
) -> Result<Value, CliFailure> {
    let path = format!("/v1/config/{}", crate::require_path_segment(kind)?);
    let plural = format!("{kind} entries");
    let entries = read_list(&client_for(client, kind), &path, query, &plural).await;
    entries.map_err(|failure| with_kind_suggestion(with_context(failure, kind), kind))
}

/// Fetches the entries of all kinds, with one request per kind. Consul has no endpoint for all kinds, and separate
/// requests also reveal which kinds were filtered by ACLs.
async fn read_all_kinds(
    client: &AgentHttpClient,
    query: QueryParameters<'_>,
) -> Result<Value, CliFailure> {
    let mut entries = Vec::new();
    let mut restricted_kinds = Vec::new();
    let mut first_denial = None;
    let mut has_namespaced_entries = false;
    let mut denies_by_default = false;
    for kind in Kind::ALL {
        let name = kind.as_str();
        let path = format!("/v1/config/{name}");
        let client = client_for(client, name);
        let response = match client.call(Method::GET, &path, query, Bytes::new()).await {
            Ok(response) => response,
            Err(failure) if is_unknown_kind(&failure) => continue,
            Err(failure) if failure.has_exit(CliExit::Denied) => {
                restricted_kinds.push(name);
                first_denial.get_or_insert(failure);
                continue;
            }
            Err(failure) => return Err(with_context(failure, name)),
        };
        if response.is_filtered_by_acls() {
            restricted_kinds.push(name);
        }
        let default_policy = response.headers.get(DEFAULT_POLICY_HEADER);
        denies_by_default |= default_policy.is_some_and(|policy| policy == "deny");
        if let Value::Array(of_kind) = response.json()? {
            has_namespaced_entries |= kind.has_namespaces() && !of_kind.is_empty();
            entries.extend(of_kind);
        }
    }
    if let Some(failure) = first_denial.filter(|_| entries.is_empty()) {
        return Err(failure.context("Error listing config entries"));
    }
    if !has_namespaced_entries {
        crate::namespace_lookup::require_selected(client).await?;
    }
    if entries.is_empty() {
        note_empty_list(client, "config entries", !restricted_kinds.is_empty());
    } else if denies_by_default && client.token().is_none() {
        note!("note: the request had no token, so the list may be incomplete");
    }
    if !restricted_kinds.is_empty() {
        let kinds = restricted_kinds.join(", ");
        note!("warning: the token lacks permission to read all entries of these kinds: {kinds}");
    }
    Ok(entries.into())
}

fn client_for(client: &AgentHttpClient, kind: &str) -> AgentHttpClient {
    if has_namespaces(kind) {
        client.clone()
    } else {
        client.without_namespace()
    }
}

fn with_context(failure: CliFailure, kind: &str) -> CliFailure {
    failure.context(&format!("Error listing config entries for kind {kind:?}"))
}

fn key(entry: &ConfigEntryHeader) -> String {
    let name = ServiceName::new(&entry.namespace, &entry.name);
    name.key().into_owned()
}

fn wide_rows(entries: &[ConfigEntryHeader]) -> Vec<Vec<String>> {
    let mut rows = vec![row(["Kind", "Namespace", "Name", "ModifyIndex"])];
    rows.extend(entries.iter().map(|entry| {
        let namespace = ServiceName::new(&entry.namespace, &entry.name).namespace();
        let index = entry.modify_index.to_string();
        row([&entry.kind, namespace, &entry.name, &index])
    }));
    rows
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn listing_includes_entry_namespace() {
        let response = json!([
            {"Kind": "service-defaults", "Name": "web", "Protocol": "http", "CreateIndex": 9, "ModifyIndex": 12},
            {"Kind": "service-router", "Name": "db", "Namespace": "shop", "Meta": null, "ModifyIndex": 15},
        ]);
        let entries: Vec<ConfigEntryHeader> = decode(&response).unwrap();
        assert_eq!([key(&entries[0]), key(&entries[1])], ["web", "shop/db"]);
        let rows = wide_rows(&entries);
        assert_eq!(rows[1], ["service-defaults", "default", "web", "12"]);
        assert_eq!(rows[2], ["service-router", "shop", "db", "15"]);
    }
}
