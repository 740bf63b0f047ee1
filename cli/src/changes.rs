//! `weft changes`: lists recent catalog changes and the token that made each change.

use std::time::Duration;

use serde_json::Value;
use weft_api::changes::{RecentChangeEntry, RecentChangesResponse};
use weft_base::saturating_millis;
use weft_proto::clock::{Clock as _, SystemClock, rfc3339};
use weft_proto::duration;
use weft_proto::ids::UnixMillis;

use super::client::{AgentHttpClient, ClientArgs, decode};
use super::config_history::{self, RevertArgs};
use super::failure::{CliFailure, CliResult};
use super::output::{self, OutputFormat, fixed_columns, note, row};

const CHANGES: &str = "/v1/internal/ui/changes";
/// Polling interval for `-follow`.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of changes in a response.
const CHANGES_MAX: &str = "500";
/// Column widths, including the extra column of `-o wide`. The last column is not padded.
const WIDTHS: [usize; 7] = [8, 20, 12, 24, 12, 12, 36];

/// Show recent changes to config entries, services, checks, nodes, ACLs and the leader
///
/// Changes are listed from oldest to newest. Each server keeps a limited history, which begins when the server starts. With
/// -o json or -o yaml, each change includes the record before and after the change. -undo reverts a change of
/// config entries or intentions, unless they were changed again.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft changes -since=15m\n  weft changes -kind=config-entry -name=service-splitter/web\n  weft changes -kind=check -follow\n  weft changes -undo=42 -dry-run"
)]
pub struct ChangesArgs {
    /// Show only changes after this catalog index, or within this time, such as 15m
    #[arg(long, value_name = "INDEX|DURATION", value_parser = ChangesStart::parse)]
    since: Option<ChangesStart>,
    /// Show only changes of this kind: config-entry, service, check, node, leader, acl, ca or restore
    #[arg(long)]
    kind: Option<String>,
    /// Show only changes to the record with this name; for config entries, kind/name
    #[arg(long)]
    name: Option<String>,
    /// Keep printing new changes until interrupted
    #[arg(long)]
    follow: bool,
    /// Revert the change of config entries or intentions at this index
    #[arg(long, value_name = "INDEX", conflicts_with_all = ["since", "kind", "name", "follow"])]
    undo: Option<u64>,
    #[command(flatten)]
    revert: RevertArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// The value of `-since`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChangesStart {
    /// Show changes after this catalog index.
    Index(u64),
    /// Show changes that are no older than this duration.
    Age(Duration),
}

impl ChangesStart {
    fn parse(text: &str) -> Result<Self, String> {
        if let Ok(index) = text.parse() {
            return Ok(Self::Index(index));
        }
        let age = duration::parse(text);
        age.map(Self::Age).map_err(|error| error.to_string())
    }
}

pub fn run(args: ChangesArgs) -> CliResult {
    super::with_client(&args.client, |client| changes(client, &args))
}

async fn changes(client: AgentHttpClient, args: &ChangesArgs) -> CliResult {
    if let Some(index) = args.undo {
        return config_history::undo(&client, index, &args.revert).await;
    }
    if args.revert.is_given() {
        return Err(CliFailure::usage("-dry-run and -wait require -undo"));
    }
    let (mut index, oldest) = match args.since {
        None => (None, 0),
        Some(ChangesStart::Index(index)) => (Some(index), 0),
        Some(ChangesStart::Age(age)) => {
            let age = saturating_millis(age);
            (None, SystemClock::new().wall().get().saturating_sub(age))
        }
    };
    let mut page = read(&client, args, index).await?;
    if client.format() == OutputFormat::Json && !args.follow {
        return output::json(
            &page
                .in_chronological_order(oldest)
                .map(|(_, json)| json.clone())
                .collect(),
        );
    }
    note_missing_history(&page.response, index);
    if client.format() == OutputFormat::Table {
        let mut header = row(["Index", "Time", "Kind", "Name", "Node", "By"]);
        header.extend(output::is_wide().then(|| "Accessor ID".to_owned()));
        header.push("Change".to_owned());
        output::line(fixed_columns(&header, &WIDTHS))?;
    }
    loop {
        for (change, json) in page.in_chronological_order(oldest) {
            let line = match client.format() {
                OutputFormat::Json => output::stream_item(json),
                OutputFormat::Table => fixed_columns(&cells(change, output::is_wide()), &WIDTHS),
            };
            // Stop if the reader has closed the pipe.
            if !output::bytes_while_read(format!("{line}\n").as_bytes())? {
                return Ok(());
            }
        }
        if !args.follow {
            offer_undo(&page, oldest);
            return Ok(());
        }
        index = page.response.index.or(index);
        tokio::time::sleep(READ_INTERVAL).await;
        page = read(&client, args, index).await?;
    }
}

async fn read(
    client: &AgentHttpClient,
    args: &ChangesArgs,
    index: Option<u64>,
) -> Result<ChangesPage, CliFailure> {
    let index = index.map(|index| index.to_string());
    let mut query = vec![("limit", CHANGES_MAX)];
    query.extend(index.as_deref().map(|index| ("since", index)));
    query.extend(args.kind.as_deref().map(|kind| ("kind", kind)));
    query.extend(args.name.as_deref().map(|name| ("name", name)));
    ChangesPage::new(client.get(CHANGES, &query).await?)
}

/// A page of changes, with the original JSON for structured output.
struct ChangesPage {
    response: RecentChangesResponse,
    json: Value,
}

impl ChangesPage {
    fn new(json: Value) -> Result<Self, CliFailure> {
        Ok(Self {
            response: decode(&json)?,
            json,
        })
    }

    /// Returns the changes made at or after `oldest_millis` in chronological order, each with its original JSON.
    fn in_chronological_order(
        &self,
        oldest_millis: u64,
    ) -> impl Iterator<Item = (&RecentChangeEntry, &Value)> {
        let originals = self.json["Changes"]
            .as_array()
            .map_or(&[][..], Vec::as_slice);
        let changes = self.response.changes.iter().zip(originals).rev();
        changes.filter(move |(change, _)| change.at_millis >= oldest_millis)
    }
}

/// Prints the command that reverts the newest listed change of a config entry, if there is such a change.
fn offer_undo(page: &ChangesPage, oldest_millis: u64) {
    let changes = page.in_chronological_order(oldest_millis);
    let revertible = changes
        .filter(|(change, _)| change.kind == "config-entry" && !change.name.starts_with("canary/"));
    if let Some((change, _)) = revertible.last() {
        note!(
            "note: to undo a change of a config entry, pass its index, as in: weft changes -undo={}",
            change.index
        );
    }
}

/// Prints a note if the server's history does not reach back to `index`.
fn note_missing_history(page: &RecentChangesResponse, index: Option<u64>) {
    let known_after = page.known_after;
    let is_missing = match index {
        Some(index) => index < known_after,
        None => page.changes.is_empty() && known_after > 0,
    };
    if is_missing {
        note!("note: changes up to index {known_after} are not known");
    }
}

fn cells(change: &RecentChangeEntry, is_wide: bool) -> Vec<String> {
    let at = rfc3339(UnixMillis(change.at_millis));
    // Strip the milliseconds from the timestamp.
    let seconds = at.get(..19).unwrap_or_default();
    let author = if change.author.is_empty() {
        &change.accessor_id
    } else {
        &change.author
    };
    let mut cells = row([
        &change.index.to_string(),
        &format!("{seconds}Z"),
        &change.kind,
        &change.name,
        &change.node,
        author,
    ]);
    cells.extend(is_wide.then(|| change.accessor_id.clone()));
    cells.push(change.summary.clone());
    cells
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn since_flag_accepts_index_or_duration() {
        assert_eq!(ChangesStart::parse("4711"), Ok(ChangesStart::Index(4711)));
        let quarter = Duration::from_secs(900);
        assert_eq!(ChangesStart::parse("15m"), Ok(ChangesStart::Age(quarter)));
        assert!(ChangesStart::parse("yesterday").is_err());
    }

    #[test]
    fn changes_are_printed_in_chronological_order() {
        let change = |index: u64, identity: &str| {
            json!({"Index": index, "AtMillis": 1_800_000_000_000 + index, "Kind": "check", "Name": "db", "Node": "n1",
                "AccessorID": "4e1f", "Who": identity, "Summary": "db is critical"})
        };
        let page = json!({"Changes": [change(9, ""), change(7, "ops"), change(3, "")]});
        let page = ChangesPage::new(page).unwrap();
        let changes: Vec<_> = page.in_chronological_order(1_800_000_000_007).collect();
        assert_eq!(changes[0].1, &change(7, "ops"));
        assert_eq!(
            cells(changes[0].0, true)[5..],
            ["ops", "4e1f", "db is critical"]
        );
        let lines: Vec<String> = changes
            .iter()
            .map(|(change, _)| cells(change, false).join(" "))
            .collect();
        let expected = [
            "7 2027-01-15T08:00:00Z check db n1 ops db is critical",
            "9 2027-01-15T08:00:00Z check db n1 4e1f db is critical",
        ];
        assert_eq!(lines, expected);
    }
}
