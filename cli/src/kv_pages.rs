//! Reads keys in pages, and `weft kv count`.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::Method;
use weft_api::kv::{KvChangesResponse, KvCountResponse, KvPairEntry, NEXT_TOKEN_HEADER};

use super::client::{AgentHttpClient, AgentResponse, decode};
use super::failure::{CliFailure, CliResult};
use super::kv_changes::KeyChangeFeed;
use super::output::{self, note};
use super::progress::TransferProgress;

/// Number of keys in each page of an export.
const EXPORT_PAGE_ROWS: &str = "1000";

#[derive(clap::Args)]
pub(super) struct KvPageArgs {
    /// With -keys or -recurse, print one page of at most this many rows (up to 10000)
    #[arg(long, value_name = "NUMBER")]
    per_page: Option<String>,
    /// Continue after the page that printed this token
    #[arg(long, value_name = "TOKEN", requires = "per_page")]
    next_token: Option<String>,
}

impl KvPageArgs {
    /// Sends a read with the parameters for the requested page, if any. Prints the token for the next page to standard
    /// error.
    pub(super) async fn read(
        &self,
        client: &AgentHttpClient,
        key: &str,
        query: &[(&str, &str)],
    ) -> Result<AgentResponse, CliFailure> {
        let path = format!("/v1/kv/{key}");
        let Some(rows) = &self.per_page else {
            return client.send(Method::GET, &path, query, Bytes::new()).await;
        };
        let mut query = query.to_vec();
        query.push(("per_page", rows));
        query.extend(
            self.next_token
                .as_deref()
                .map(|token| ("next_token", token)),
        );
        let response = client.get_applying("per_page", &path, &query).await?;
        if let Some(token) = next_token(&response) {
            note!("note: more keys follow; continue with -next-token={token}");
        }
        Ok(response)
    }
}

fn next_token(response: &AgentResponse) -> Option<&str> {
    response.headers.get(NEXT_TOKEN_HEADER)?.to_str().ok()
}

pub(super) async fn count(client: AgentHttpClient, prefix: &str) -> CliResult {
    let response = client
        .get_applying("count", &format!("/v1/kv/{prefix}"), &[("count", "")])
        .await?;
    let json = response.json()?;
    let counted: KvCountResponse = decode(&json)?;
    output::print_result(client.format(), counted.count.to_string(), json)
}

/// Returns all entries under `prefix` as of one point in time, in the order of their keys.
///
/// Each page reads the newest state, so the changes since the first page are applied at the end.
pub(super) async fn read_all(
    client: &AgentHttpClient,
    prefix: &str,
) -> Result<Vec<KvPairEntry>, CliFailure> {
    let path = format!("/v1/kv/{prefix}");
    let mut progress = TransferProgress::new("Exporting", None);
    let mut entries = Vec::new();
    let mut token = String::new();
    let mut first_index = None;
    loop {
        let query = [
            ("recurse", ""),
            ("per_page", EXPORT_PAGE_ROWS),
            ("next_token", &token),
        ];
        let response = client
            .send(Method::GET, &path, &query, Bytes::new())
            .await?;
        let page: Vec<KvPairEntry> = match response.status {
            _ if response.is_missing_key() => Vec::new(),
            status if status.is_success() => response.decode()?,
            _ => return Err(response.failure_of_status()),
        };
        // Consul and older servers ignore the parameters, and return the whole prefix.
        let is_only_page = token.is_empty() && next_token(&response).is_none();
        if is_only_page || !response.has_applied("per_page") {
            progress.finish();
            return Ok(page);
        }
        progress.add(response.body.len() as u64);
        entries.extend(page);
        first_index = first_index.or_else(|| response.index());
        match next_token(&response) {
            Some(next) => next.clone_into(&mut token),
            None => break,
        }
    }
    progress.finish();
    let mut feed = KeyChangeFeed::new(prefix, first_index.unwrap_or_default());
    let response = feed.request(client, false).await?;
    let (changes, _) = feed.advance(response)?;
    Ok(apply_changes(entries, changes))
}

fn apply_changes(entries: Vec<KvPairEntry>, changes: KvChangesResponse) -> Vec<KvPairEntry> {
    if changes.reset {
        return changes.set;
    }
    // Two keys that are not UTF-8 may be displayed alike, so the create index is needed to tell them apart.
    let id = |entry: &KvPairEntry| (entry.key.clone(), entry.create_index);
    let mut replaced: Vec<&str> = changes.set.iter().map(|entry| entry.key.as_str()).collect();
    replaced.extend(changes.deleted.iter().map(String::as_str));
    replaced.sort_unstable();
    let is_unchanged = |entry: &KvPairEntry| {
        replaced.binary_search(&entry.key.as_str()).is_err()
            && !changes
                .deleted_trees
                .iter()
                .any(|tree| entry.key.starts_with(tree))
    };
    let unchanged = entries.into_iter().filter(is_unchanged);
    let mut current: BTreeMap<_, _> = unchanged.map(|entry| (id(&entry), entry)).collect();
    current.extend(changes.set.into_iter().map(|entry| (id(&entry), entry)));
    current.into_values().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn changes_during_an_export_are_applied_to_the_pages() {
        let entries =
            ["a", "b", "old/1", "old/2", "z"].map(|key| json!({"Key": key, "Value": "old"}));
        let changes = json!({"Set": [{"Key": "old/2", "Value": "new", "CreateIndex": 9}, {"Key": "z", "Value": "new"}],
            "Deleted": ["b"], "DeletedTrees": ["old/"]});
        let current = apply_changes(decode(&json!(entries)).unwrap(), decode(&changes).unwrap());
        let current: Vec<_> = current
            .iter()
            .map(|entry| format!("{}={}", entry.key, entry.value))
            .collect();
        assert_eq!(current, ["a=old", "old/2=new", "z=new"]);
    }
}
