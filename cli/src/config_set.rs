//! `weft config set`: changes single fields of a config entry, and preserves its other fields.

use serde_json::{Value, json};
use weft_api::config_entries::APPLIED_FROM;
use weft_api::field_edit::FieldEdit;
use weft_proto::service_name::ServiceName;

use super::client::{AgentHttpClient, ClientArgs};
use super::config_entry::{cas_failure, entry_name, path, print_change, put_entry};
use super::config_selector::{ConfigSelectorArgs, SelectedConfigEntry};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::note;
use super::proxy_wait::ProxyWaitArgs;
use super::service_names::set_name;

/// The fields that identify an entry. Changing them would write another entry.
const IDENTITY_FIELDS: [&str; 4] = ["Kind", "Name", "Namespace", "Partition"];

#[derive(clap::Args)]
pub(super) struct ConfigSetArgs {
    /// Entry as KIND/NAME or KIND/NAMESPACE/NAME
    #[arg(value_name = "KIND/NAME")]
    entry: String,
    /// Field and its new value, such as Routes[0].Destination.RequestTimeout=30s. A value that is valid JSON is read as JSON
    #[arg(value_name = "FIELD=VALUE", required_unless_present = "unset")]
    assignments: Vec<String>,
    /// Field or list element to remove; may be repeated, and is applied after the assignments
    #[arg(long, value_name = "FIELD")]
    unset: Vec<String>,
    /// Change the entry only if this is its current index
    #[arg(long, value_name = "INDEX")]
    modify_index: Option<u64>,
    #[command(flatten)]
    wait: ProxyWaitArgs,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

impl ConfigSetArgs {
    fn edits(&self) -> Result<Vec<FieldEdit>, CliFailure> {
        let assignments = self
            .assignments
            .iter()
            .map(|text| FieldEdit::parse_assignment(text));
        let removals = self
            .unset
            .iter()
            .map(|path| Ok(FieldEdit::Unset { path: path.clone() }));
        let edits: Vec<_> = assignments
            .chain(removals)
            .collect::<Result<_, _>>()
            .map_err(|why| CliFailure::usage(why.to_string()))?;
        match IDENTITY_FIELDS.iter().find(|field| {
            edits
                .iter()
                .any(|edit| edit.path().eq_ignore_ascii_case(field))
        }) {
            Some(field) => Err(CliFailure::usage(format!(
                "{field} identifies the entry, and cannot be changed"
            ))
            .hint("write a new entry with weft config write")),
            None => Ok(edits),
        }
    }
}

pub(super) async fn set(client: AgentHttpClient, args: &ConfigSetArgs) -> CliResult {
    let edits = args.edits()?;
    let selected = ConfigSelectorArgs::of_entry(&args.entry)
        .select(&client)
        .await?;
    let mut entry = read_or_create(&selected).await?;
    let index = entry["ModifyIndex"].as_u64().unwrap_or_default();
    if args.modify_index.is_some_and(|expected| expected != index) {
        return Err(cas_failure(&format!(
            "Config entry not updated: {}",
            selected.label()
        )));
    }
    for edit in &edits {
        edit.apply(&mut entry).map_err(|why| {
            CliFailure::new(
                CliExit::Negative,
                format!("Config entry not updated: {why}"),
            )
        })?;
    }
    // The index makes the write fail if someone else has changed the entry since it was read.
    let proxies = put_entry(&client, &entry, Some(index), &args.wait).await?;
    if let Some(file) = entry["Meta"][APPLIED_FROM].as_str() {
        note!("warning: make the same change in {file}, or the next weft apply reverts it");
    }
    print_change(
        &client,
        &entry_name(&entry),
        if index == 0 { "created" } else { "written" },
        proxies.as_ref(),
    )
}

async fn read_or_create(selected: &SelectedConfigEntry) -> Result<Value, CliFailure> {
    match selected
        .client
        .get(&path(&selected.kind, &selected.key)?, &[])
        .await
    {
        Err(failure) if failure.has_exit(CliExit::NotFound) => {
            let mut entry = json!({"Kind": selected.kind});
            set_name(
                &mut entry,
                ServiceName::from_key(selected.client.namespace(), &selected.key),
            );
            Ok(entry)
        }
        Err(failure) => Err(selected.with_suggestion(failure).await),
        entry => entry,
    }
}
