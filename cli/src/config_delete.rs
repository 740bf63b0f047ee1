//! `weft config delete`: deletes one config entry, or the entries in a file.

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use weft_base::terminal::printable_line;

use crate::absent_objects::AbsentObject;
use crate::apply::{EntryFiles, EntryFromFile};
use crate::client::{AgentHttpClient, ClientArgs};
use crate::config_entry::{
    cas_failure, check_cas, entry_kind, entry_name, entry_namespace, path, print_change,
};
use crate::config_selector::{ConfigSelectorArgs, SelectedConfigEntry};
use crate::config_txn;
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::proxy_wait::{self, ProxyWaitArgs};
use crate::service_names::key_of;

#[derive(clap::Args)]
pub(crate) struct ConfigEntryDeleteArgs {
    #[command(flatten)]
    selector: ConfigSelectorArgs,
    /// Delete the entries in this file instead, in one transaction; - reads standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["entry", "kind", "name"])]
    filename: Option<String>,
    /// Delete only if the entry's current index is -modify-index
    #[arg(long)]
    cas: bool,
    /// ModifyIndex of the entry when it was read
    #[arg(long, value_name = "INDEX", default_value_t = 0)]
    modify_index: u64,
    #[command(flatten)]
    wait: ProxyWaitArgs,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

pub(crate) async fn delete(client: AgentHttpClient, args: &ConfigEntryDeleteArgs) -> CliResult {
    check_cas(args.cas, args.modify_index)?;
    let Some(file) = &args.filename else {
        return delete_one(&args.selector.select(&client).await?, args).await;
    };
    let files = EntryFiles::read(std::slice::from_ref(file))?;
    let written = EntryFromFile::read_all(&client, files).await?;
    let entries: Vec<_> = written.into_iter().map(|written| written.entry).collect();
    match &entries[..] {
        [entry] => delete_one(&select_written(&client, entry), args).await,
        _ if args.cas => Err(CliFailure::usage("-cas is for one entry")),
        _ => delete_several(&client, &entries, &args.wait).await,
    }
}

fn select_written(client: &AgentHttpClient, entry: &Value) -> SelectedConfigEntry {
    SelectedConfigEntry {
        client: client.in_namespace(&entry_namespace(entry)),
        kind: entry_kind(entry),
        key: key_of(entry, "Name"),
    }
}

async fn delete_one(entry: &SelectedConfigEntry, args: &ConfigEntryDeleteArgs) -> CliResult {
    let client = &entry.client;
    let label = entry.label();
    let path = path(&entry.kind, &entry.key)?;
    // Read the entry first, because the delete response does not indicate whether the entry existed.
    let stored = client.send(Method::GET, &path, &[], Bytes::new()).await;
    let is_absent = stored.is_ok_and(|response| response.status == StatusCode::NOT_FOUND);

    let index = args.cas.then(|| args.modify_index.to_string());
    let index = index.iter().map(|index| ("cas", index.as_str()));
    let query: Vec<(&str, &str)> = index.chain(args.wait.query()).collect();
    let response = client
        .send(Method::DELETE, &path, &query, Bytes::new())
        .await?;
    if response.status != StatusCode::OK {
        let failure = response.failure_of_status();
        let failure = failure.context(&format!("Error deleting config entry {label}"));
        return Err(entry.with_suggestion(failure).await);
    }
    let outcome = args.wait.outcome(&response)?;
    if args.cas && outcome.result != "true" {
        let message = format!("Config entry not deleted: {label}");
        if !is_absent {
            return Err(cas_failure(&message));
        }
        let hint = match entry.closest().await {
            Some(closest) => format!("the entry does not exist; did you mean {closest}?"),
            None => "the entry does not exist".to_owned(),
        };
        return Err(CliFailure::new(CliExit::Negative, message).hint(hint));
    }
    let proxies = outcome.proxies.as_ref();
    if is_absent {
        let object = json!({"entry": label, "done": "deleted"});
        return absent(entry).await.print(client.format(), object, proxies);
    }
    print_change(client, &label, "deleted", proxies)
}

async fn delete_several(
    client: &AgentHttpClient,
    entries: &[Value],
    wait: &ProxyWaitArgs,
) -> CliResult {
    let operations: Vec<Value> = entries
        .iter()
        .map(|entry| json!({"Verb": "delete", "Entry": entry}))
        .collect();
    let (response, proxies) = config_txn::write(client, &operations, wait).await?;
    let names: Vec<String> = entries.iter().map(entry_name).collect();
    let mut lines = Vec::new();
    for (position, entry) in entries.iter().enumerate() {
        let change = response.changes.get(position);
        let line = if change.is_some_and(|change| !change.has_effect()) {
            let absent = absent(&select_written(client, entry)).await;
            absent.print_notes(client.format());
            absent.sentence()
        } else {
            format!("Config entry deleted: {}", names[position])
        };
        lines.push(printable_line(&line));
    }
    let object = json!({"entries": names, "done": "deleted"});
    proxy_wait::print_change(client.format(), lines.join("\n"), object, proxies.as_ref())
}

async fn absent(entry: &SelectedConfigEntry) -> AbsentObject {
    AbsentObject {
        subject: format!("Config entry {}", entry.label()),
        closest: entry.closest().await,
    }
}
