//! `weft changes`: what has changed in the catalog lately, and by which token.

use std::time::Duration;

use serde_json::Value;
use weft_proto::clock::{Clock as _, SystemClock, rfc3339};
use weft_proto::duration;
use weft_proto::ids::UnixMillis;

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliFailure, CliResult};
use super::output::{self, OutputFormat, field_text, fixed_columns, note, row};

const CHANGES: &str = "/v1/internal/ui/changes";
/// Time between two reads with `-follow`.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of changes in a response.
const CHANGES_MAX: &str = "500";
/// Widths of the columns; the last one needs none.
const WIDTHS: [usize; 6] = [8, 20, 12, 24, 12, 12];

/// Show recent changes of config entries, services, checks, nodes, ACLs and the leader
///
/// The newest change is the last one. Each server remembers only the latest changes since its start. With -o json, each
/// change has the record before and after it.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft changes -since=15m\n  weft changes -kind=config-entry -name=service-splitter/web\n  weft changes -kind=check -follow"
)]
pub struct ChangesArgs {
    /// Only changes after this catalog index, or within this time, such as 15m
    #[arg(long, value_name = "INDEX|DURATION", value_parser = ChangesStart::parse)]
    since: Option<ChangesStart>,
    /// Only changes of this kind: config-entry, service, check, node, leader, acl or ca
    #[arg(long)]
    kind: Option<String>,
    /// Only changes of the record with this name; for config entries, kind/name
    #[arg(long)]
    name: Option<String>,
    /// Continue with new changes until interrupted
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// The value of `-since`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChangesStart {
    /// After this catalog index.
    Index(u64),
    /// Within this time.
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
    let (mut index, oldest) = match args.since {
        None => (None, 0),
        Some(ChangesStart::Index(index)) => (Some(index), 0),
        Some(ChangesStart::Age(age)) => {
            let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            (None, SystemClock::new().wall().get().saturating_sub(age))
        }
    };
    let mut page = read(&client, args, index).await?;
    if client.format() == OutputFormat::Json && !args.follow {
        let changes = newest_last(&page, oldest);
        return output::json(&changes.into_iter().cloned().collect());
    }
    note_unknown(&page, index);
    if client.format() == OutputFormat::Table {
        let header = row(["Index", "Time", "Kind", "Name", "Node", "By", "Change"]);
        output::line(fixed_columns(&header, &WIDTHS))?;
    }
    loop {
        for change in newest_last(&page, oldest) {
            let line = match client.format() {
                OutputFormat::Json => change.to_string(),
                OutputFormat::Table => fixed_columns(&cells(change), &WIDTHS),
            };
            // The reader of a closed pipe has seen enough.
            if !output::bytes_while_read(format!("{line}\n").as_bytes())? {
                return Ok(());
            }
        }
        if !args.follow {
            return Ok(());
        }
        index = page["Index"].as_u64().or(index);
        tokio::time::sleep(READ_INTERVAL).await;
        page = read(&client, args, index).await?;
    }
}

async fn read(
    client: &AgentHttpClient,
    args: &ChangesArgs,
    index: Option<u64>,
) -> Result<Value, CliFailure> {
    let index = index.map(|index| index.to_string());
    let mut query = vec![("limit", CHANGES_MAX)];
    query.extend(index.as_deref().map(|index| ("since", index)));
    query.extend(args.kind.as_deref().map(|kind| ("kind", kind)));
    query.extend(args.name.as_deref().map(|name| ("name", name)));
    client.get(CHANGES, &query).await
}

/// The changes of a response that are not older than `oldest`, in the order in which they happened.
fn newest_last(page: &Value, oldest: u64) -> Vec<&Value> {
    let changes = page["Changes"].as_array().into_iter().flatten().rev();
    let is_wanted = |change: &&Value| change["AtMillis"].as_u64().unwrap_or_default() >= oldest;
    changes.filter(is_wanted).collect()
}

/// Warns if the server has forgotten changes after `index`, or never knew them.
fn note_unknown(page: &Value, index: Option<u64>) {
    let known_after = page["KnownAfter"].as_u64().unwrap_or_default();
    let is_missing = match index {
        Some(index) => index < known_after,
        None => newest_last(page, 0).is_empty() && known_after > 0,
    };
    if is_missing {
        note!("note: changes up to index {known_after} are not known");
    }
}

fn cells(change: &Value) -> Vec<String> {
    let at = rfc3339(UnixMillis(change["AtMillis"].as_u64().unwrap_or_default()));
    // Without milliseconds.
    let seconds = at.get(..19).unwrap_or_default();
    let by = match field_text(change, "Who") {
        none if none.is_empty() => field_text(change, "AccessorID"),
        description => description,
    };
    vec![
        field_text(change, "Index"),
        format!("{seconds}Z"),
        field_text(change, "Kind"),
        field_text(change, "Name"),
        field_text(change, "Node"),
        by,
        field_text(change, "Summary"),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_start_is_an_index_or_a_time() {
        assert_eq!(ChangesStart::parse("4711"), Ok(ChangesStart::Index(4711)));
        let quarter = Duration::from_secs(900);
        assert_eq!(ChangesStart::parse("15m"), Ok(ChangesStart::Age(quarter)));
        assert!(ChangesStart::parse("yesterday").is_err());
    }

    #[test]
    fn changes_are_lines_in_their_order() {
        let change = |index: u64, identity: &str| {
            json!({"Index": index, "AtMillis": 1_800_000_000_000 + index, "Kind": "check", "Name": "db", "Node": "n1",
                "AccessorID": "4e1f", "Who": identity, "Summary": "db is critical"})
        };
        let page = json!({"Changes": [change(9, ""), change(7, "ops"), change(3, "")]});
        let lines = newest_last(&page, 1_800_000_000_007).into_iter();
        let lines: Vec<String> = lines.map(|change| cells(change).join(" ")).collect();
        let expected = [
            "7 2027-01-15T08:00:00Z check db n1 ops db is critical",
            "9 2027-01-15T08:00:00Z check db n1 4e1f db is critical",
        ];
        assert_eq!(lines, expected);
    }
}
