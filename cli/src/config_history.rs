//! `weft config history|diff|rollback`, and `weft changes -undo`.

use serde_json::{Value, json};
use weft_api::history::{ConfigHistoryResponse, ConfigVersionEntry};
use weft_base::ShellCommand;
use weft_base::terminal::printable_line;

use super::client::{AgentHttpClient, ClientArgs, decode};
use super::config_entry::path;
use super::config_selector::ConfigSelectorArgs;
use super::config_txn::{self, EntryActions};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, note, row};
use super::plan_text;
use super::proxy_wait::{self, ProxyWaitArgs};
use super::versions::{VersionList, VersionRangeArgs, origin_cells};

/// Fields that the servers add to an entry, and that differ between all versions.
const COMPUTED_FIELDS: [&str; 3] = ["CreateIndex", "ModifyIndex", "Hash"];

#[derive(clap::Args)]
pub(super) struct ConfigHistoryArgs {
    #[command(flatten)]
    selector: ConfigSelectorArgs,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

#[derive(clap::Args)]
pub(super) struct ConfigDiffArgs {
    #[command(flatten)]
    range: VersionRangeArgs,
    #[command(flatten)]
    pub(super) target: ConfigHistoryArgs,
}

#[derive(clap::Args)]
pub(super) struct ConfigRollbackArgs {
    /// Index of the version to restore; default: the version before the current one
    #[arg(long, value_name = "INDEX")]
    to: Option<u64>,
    #[command(flatten)]
    options: RevertArgs,
    #[command(flatten)]
    pub(super) target: ConfigHistoryArgs,
}

/// The flags of the commands that write an earlier version.
#[derive(clap::Args)]
pub(super) struct RevertArgs {
    /// Show what the rollback would change, without writing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    wait: ProxyWaitArgs,
}

impl RevertArgs {
    pub(super) fn is_given(&self) -> bool {
        self.dry_run || self.wait.query().is_some()
    }
}

/// The history of an entry, with the original JSON for structured output.
struct EntryHistory {
    label: String,
    response: ConfigHistoryResponse,
    json: Value,
}

impl EntryHistory {
    async fn read(client: &AgentHttpClient, args: &ConfigHistoryArgs) -> Result<Self, CliFailure> {
        let entry = args.selector.select(client).await?;
        let label = entry.label();
        let path = path(&entry.kind, &entry.key)?;
        let json = match entry
            .client
            .get_applying("history", &path, &[("history", "")])
            .await
        {
            Ok(response) => response.json()?,
            Err(failure) => return Err(entry.with_suggestion(failure).await),
        };
        let response: ConfigHistoryResponse = decode(&json)?;
        if response.versions.is_empty() {
            let failure = CliFailure::new(
                CliExit::NotFound,
                format!("{label} does not exist, and has no earlier versions"),
            );
            return Err(entry.with_suggestion(failure).await);
        }
        Ok(Self {
            label,
            response,
            json,
        })
    }

    fn list(&self) -> VersionList<'_> {
        VersionList {
            subject: &self.label,
            history_command: ShellCommand::new("weft config history")
                .arg(&self.label)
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

pub(super) async fn history(client: AgentHttpClient, args: &ConfigHistoryArgs) -> CliResult {
    let history = EntryHistory::read(&client, args).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&history.json);
    }
    let mut rows = vec![row(["Version", "Time", "By", "Change"])];
    for version in &history.response.versions {
        let mut cells = origin_cells(&version.origin);
        cells.push(
            if version.origin.deleted {
                "deleted"
            } else {
                "written"
            }
            .to_owned(),
        );
        rows.push(cells);
    }
    output::table(&rows)
}

pub(super) async fn diff(client: AgentHttpClient, args: &ConfigDiffArgs) -> CliResult {
    let history = EntryHistory::read(&client, &args.target).await?;
    let versions = &history.response.versions;
    let list = history.list();
    let (old, new) = list.range(&args.range)?;
    let diff = list.diff(old, new, |position| entry_text(&versions[position]));
    if client.format() == OutputFormat::Json {
        let [from, to] = [old, new].map(|position| versions[position].origin.modify_index);
        return output::json(
            &json!({"entry": history.label, "from": from, "to": to, "diff": diff}),
        );
    }
    if diff.is_empty() {
        note!("note: the versions are equal");
    }
    output::bytes(diff.as_bytes())
}

fn entry_text(version: &ConfigVersionEntry) -> String {
    let Some(mut fields) = version.entry.as_object().cloned() else {
        return String::new();
    };
    fields.retain(|name, _| !COMPUTED_FIELDS.contains(&name.as_str()));
    format!("{:#}\n", Value::Object(fields))
}

pub(super) async fn rollback(client: AgentHttpClient, args: &ConfigRollbackArgs) -> CliResult {
    let history = EntryHistory::read(&client, &args.target).await?;
    let EntryHistory {
        label, response, ..
    } = &history;
    if !response.primary_datacenter.is_empty() {
        let primary = &response.primary_datacenter;
        return Err(CliFailure::new(
            CliExit::Conflict,
            format!("{label} is copied from the primary datacenter"),
        )
        .hint(format!(
            "add -datacenter={primary} to this command, and use the versions of that datacenter"
        )));
    }
    let version = &response.versions[history.list().position_or_before(args.to, 0)?];
    if version.secret_omitted {
        return Err(CliFailure::new(
            CliExit::Conflict,
            format!("the history does not store the secret of {label}"),
        )
        .hint("write the entry again from its source"));
    }
    let operation = if version.origin.deleted {
        let mut entries = response.versions.iter().map(|version| &version.entry);
        json!({"Verb": "delete", "Entry": entries.find(|entry| entry.is_object()), "Index": response.modify_index})
    } else {
        json!({"Verb": "set", "Entry": version.entry, "Index": response.modify_index})
    };
    let done = format!(
        "Rolled back {label} to version {}",
        version.origin.modify_index
    );
    revert(&client, &[operation], &args.options, &done).await
}

/// Reverts the changes that the write at `index` made to config entries and intentions.
pub(super) async fn undo(client: &AgentHttpClient, index: u64, options: &RevertArgs) -> CliResult {
    let text = index.to_string();
    let response = client
        .without_namespace()
        .get_applying("undo", "/v1/config/", &[("undo", &text)])
        .await?;
    let operations: Vec<Value> = response.decode()?;
    revert(
        client,
        &operations,
        options,
        &format!("Undid change {index}"),
    )
    .await
}

async fn revert(
    client: &AgentHttpClient,
    operations: &[Value],
    options: &RevertArgs,
    done: &str,
) -> CliResult {
    let plan = config_txn::plan(client, operations).await?;
    let actions = EntryActions::of(&plan.response);
    let described = actions
        .iter()
        .map(|change| format!("{} {}/{}", change.action, change.kind, change.name));
    let mut lines: Vec<_> = described.map(|line| printable_line(&line)).collect();
    if options.dry_run {
        lines.extend(plan_text::effects(&plan.response));
        lines.push("Nothing was written".to_owned());
        return output::print_report(client.format(), lines.join("\n"), plan.json);
    }
    for call in plan_text::denied_calls(&plan.response) {
        note!("warning: {}", call.replace("would be", "will be"));
    }
    let (written, proxies) = config_txn::write(client, operations, &options.wait).await?;
    for warning in &written.warnings {
        note!("warning: {warning}");
    }
    let object = json!({"changes": lines, "done": "rolled back"});
    let text = format!(
        "{}: {}",
        printable_line(done),
        if lines.is_empty() {
            "no change".to_owned()
        } else {
            lines.join(", ")
        }
    );
    proxy_wait::print_change(client.format(), text, object, proxies.as_ref())
}
