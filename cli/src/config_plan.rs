//! `weft config plan`: prints what a config entry would change.
//!
//! The servers compute the change, with the same code that configures the proxies.

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::apply::{self, EntryFiles, EntryFromFile};
use super::client::{AgentHttpClient, ClientArgs};
use super::config_entry::{entry_kind, entry_name, entry_namespace, path};
use super::config_txn::{self, ConfigDryRun, is_refusal};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat};
use super::plan_text::effects;
use super::service_names::key_of;

/// Query parameters for a dry run. The CAS index never matches, so older servers that ignore `dry-run` do not write
/// anything either.
const DRY_RUN: [(&str, &str); 2] = [("dry-run", ""), ("cas", "18446744073709551615")];

#[derive(clap::Args)]
pub(super) struct ConfigPlanArgs {
    /// Show the effects of deleting the entries
    #[arg(long)]
    delete: bool,
    /// HCL, JSON or YAML files; - reads standard input
    #[arg(required = true, value_name = "FILE")]
    files: Vec<String>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

/// The servers' response for one entry.
enum PlannedEntry {
    Valid(Box<ConfigDryRun>),
    /// The servers would reject the entry with this message.
    Rejected(String),
}

pub(super) async fn plan(client: AgentHttpClient, args: &ConfigPlanArgs) -> CliResult {
    let files = EntryFiles::read(&args.files)?;
    if !args.delete && !files.has_one_entry_each(args.files.len()) {
        return apply::dry_run(client, &args.files, files).await;
    }
    let entries = EntryFromFile::read_all(&client, files).await?;
    let client = client.without_namespace();
    let mut plans = Vec::new();
    let mut refused = 0;
    for written in &entries {
        let file = &args.files[written.input];
        let name = entry_name(&written.without_implied_name());
        let planned = plan_entry(&client, &written.entry, args.delete).await?;
        refused += usize::from(matches!(planned, PlannedEntry::Rejected(_)));
        if client.format() == OutputFormat::Table {
            output::bytes(text(&name, &planned).as_bytes())?;
        }
        plans.push(match planned {
            PlannedEntry::Valid(plan) => json!({"Entry": name, "File": file, "Plan": plan.json}),
            PlannedEntry::Rejected(why) => json!({"Entry": name, "File": file, "Error": why}),
        });
    }
    if client.format() == OutputFormat::Json {
        output::json(&Value::Array(plans))?;
    }
    match refused {
        0 => Ok(()),
        _ => Err(CliFailure::exit_with(CliExit::Negative as u8)),
    }
}

async fn plan_entry(
    client: &AgentHttpClient,
    entry: &Value,
    deletes: bool,
) -> Result<PlannedEntry, CliFailure> {
    let response = if deletes {
        let kind = entry_kind(entry);
        let name = key_of(entry, "Name");
        // The name of the `mesh` entry is optional and defaults to the kind.
        let name = if name.is_empty() { &kind } else { &name };
        let path = path(&kind, name)?;
        client
            .in_namespace(&entry_namespace(entry))
            .send(Method::DELETE, &path, &DRY_RUN, Bytes::new())
            .await?
    } else {
        let body = Bytes::from(entry.to_string());
        client
            .send(Method::PUT, "/v1/config", &DRY_RUN, body)
            .await?
    };
    if response.status.is_success() {
        // Older servers respond with `false`, because the CAS index does not match.
        let body = Some(response.json()?).filter(Value::is_object);
        let plan = ConfigDryRun::new(body.unwrap_or_default())?;
        if plan.response.valid.is_none() {
            return Err(CliFailure::new(
                CliExit::Internal,
                "the servers are of an older version, which cannot plan. Nothing was changed. Upgrade them",
            ));
        }
        return Ok(PlannedEntry::Valid(Box::new(plan)));
    }
    if response.status == StatusCode::FORBIDDEN {
        // Fall back to a transaction dry run, which requires only read permissions.
        let operation = json!({"Verb": if deletes { "delete" } else { "set" }, "Entry": entry});
        let mut plan = config_txn::plan(client, &[operation]).await?;
        if let Some(fields) = plan.json.as_object_mut() {
            fields.insert("Valid".to_owned(), true.into());
        }
        return Ok(PlannedEntry::Valid(Box::new(plan)));
    }
    if is_refusal(&response) {
        Ok(PlannedEntry::Rejected(response.text()))
    } else {
        Err(response.failure_of_status())
    }
}

/// Renders a plan as text. Removed routes are prefixed with `-`, and added routes with `+`.
fn text(name: &str, planned: &PlannedEntry) -> String {
    let plan = match planned {
        PlannedEntry::Valid(plan) => plan,
        PlannedEntry::Rejected(why) => return format!("{name} would be refused: {}\n", why.trim()),
    };
    match effects(&plan.response).join("\n") {
        lines if lines.is_empty() => format!("{name}: no route and no permission would change\n"),
        lines => format!("{name}:\n{lines}\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(plan: Value) -> String {
        let plan = Box::new(ConfigDryRun::new(plan).unwrap());
        text("service-splitter/shop", &PlannedEntry::Valid(plan))
    }

    #[test]
    fn plan_shows_changed_routes_and_affected_calls() {
        let share = |percent: f64, subset: &str, instances: Value| json!({"Percent": percent, "Service": "shop", "Subset": subset, "Instances": instances, "Failover": []});
        let route = |shares: Value| json!({"Matches": "all requests", "TimeoutMillis": 0, "Shares": shares});
        let tester = json!({"Matches": "header x-tester", "TimeoutMillis": 5_000, "Shares": [
            {"Percent": 100.0, "Service": "shop", "Subset": "", "Instances": ["a", "b", "c", "d"], "Failover": ["old"]}]});
        let before = route(json!([share(100.0, "v1", json!(["n1/shop-1"]))]));
        let after = route(json!([
            share(80.0, "v1", json!(["n1/shop-1"])),
            share(20.0, "v2", json!([])),
        ]));
        let plan = json!({
            "Valid": true, "Warnings": ["Meta has no effect"],
            "Routes": [{"Service": "shop", "Callers": ["web", "api"], "Before": [before], "After": [tester, after]}],
            "Decisions": [
                {"Source": "web", "Destination": "shop", "Before": "allow", "After": "deny", "RequestsPerMinute": 31.0},
                {"Source": "api", "Destination": "shop", "Before": "deny", "After": "allow", "RequestsPerMinute": 0.0},
            ],
        });
        let expected = "\
service-splitter/shop:
  warning: Meta has no effect
  routes to shop, called by web, api
    - all requests: shop v1 (n1/shop-1)
    + header x-tester: shop (4 instances), else old; timeout 5s
    + all requests: 80 % shop v1 (n1/shop-1), 20 % shop v2 (no instance)
  web => shop would be denied (31 requests a minute)
  api => shop would be allowed (no requests lately)
";
        assert_eq!(shown(plan), expected);
    }

    #[test]
    fn plan_reports_no_op_and_rejected_entries() {
        let nothing = json!({"Valid": true, "Warnings": [], "Routes": [], "Decisions": []});
        let expected = "service-splitter/shop: no route and no permission would change\n";
        assert_eq!(shown(nothing), expected);
        let refused = PlannedEntry::Rejected("no subset v2\n".to_owned());
        assert_eq!(
            text("a/b", &refused),
            "a/b would be refused: no subset v2\n"
        );
    }
}
