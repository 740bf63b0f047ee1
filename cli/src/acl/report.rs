//! `weft acl report`, a weft extension.

use serde::Deserialize;

use crate::client::{AgentHttpClient, ClientArgs, decode};
use crate::failure::CliResult;
use crate::output::{self, OutputFormat, note, row};
use crate::with_client;

/// List the requests that default_policy = "deny" would refuse
///
/// Before you change the default policy from allow to deny, give these tokens the missing permissions. Each agent counts
/// only the requests that it has served since it started. Run this command on each server, and on client agents to cover
/// their DNS and local API.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft acl report\n  weft acl report -o json")]
pub(super) struct AclReportArgs {
    #[command(flatten)]
    client: ClientArgs,
}

/// A report row for requests that were allowed only by the default policy.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct AclReportRow {
    #[serde(rename = "AccessorID")]
    accessor_id: String,
    description: String,
    source: String,
    resource: String,
    access: String,
    name: String,
    count: u64,
    last_time: String,
}

pub(super) fn run(args: &AclReportArgs) -> CliResult {
    with_client(&args.client, report)
}

async fn report(client: AgentHttpClient) -> CliResult {
    let requests = client.get("/v1/agent/acl/report", &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&requests);
    }
    let rows = rows(&decode::<Vec<_>>(&requests)?);
    if rows.len() == 1 {
        return output::line("No request at this agent depended on the default policy.");
    }
    note!("note: this report covers only this agent; run it on each agent to cover the cluster");
    output::table(&rows)
}

fn rows(requests: &[AclReportRow]) -> Vec<Vec<String>> {
    let header = ["Token", "Source", "Permission", "Name", "Count", "Last"];
    let or_dash = |text: &str| if text.is_empty() { "-" } else { text }.to_owned();
    let cells = requests.iter().map(|request| {
        let accessor = or_dash(&request.accessor_id);
        let token = match request.description.as_str() {
            "" => accessor,
            description => format!("{accessor} ({description})"),
        };
        vec![
            token,
            or_dash(&request.source),
            format!("{}:{}", request.resource, request.access),
            or_dash(&request.name),
            request.count.to_string(),
            or_dash(&request.last_time),
        ]
    });
    std::iter::once(row(header)).chain(cells).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_has_one_row_per_missing_permission() {
        let requests = serde_json::json!([
            {"AccessorID": "a1", "Description": "ci", "Source": "10.0.0.7", "Resource": "service", "Access": "read",
             "Name": "web", "Count": 3, "LastTime": "2026-11-23T09:31:53.250Z"},
            {"AccessorID": "a2", "Resource": "operator", "Access": "read", "Name": "", "Count": 1, "LastTime": "t"},
        ]);
        let requests: Vec<AclReportRow> = decode(&requests).unwrap();
        let rows: Vec<String> = rows(&requests).iter().map(|row| row.join(" ")).collect();
        assert_eq!(
            rows,
            [
                "Token Source Permission Name Count Last",
                "a1 (ci) 10.0.0.7 service:read web 3 2026-11-23T09:31:53.250Z",
                "a2 - operator:read - 1 t",
            ]
        );
    }
}
