//! `weft intention suggest`: prints or writes intentions for the calls that agents have seen.

use serde_json::{Map, Value};
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::traffic_names::UNPROVEN;

use super::egress::EgressSuggestion;
use super::kubernetes_resource;
use super::observed_calls::SuggestCallsResponse;
use super::suggestion::{self, SeenCalls, SuggestedEntry};
use crate::client::{AgentHttpClient, ClientArgs, decode};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output::{self, OutputFormat, note};
use crate::proxy_wait::ProxyWaitArgs;
use crate::service_names::note_other_namespaces;
use crate::{config_entry, hcl_text, observation};

#[derive(clap::Args)]
pub(super) struct IntentionSuggestArgs {
    /// Only suggest intentions for this destination; with -egress, entries for this host
    destination: Option<String>,
    /// Only allow the methods and paths that were observed, if there were at least 100 requests
    #[arg(long)]
    l7: bool,
    /// Suggest services for the hosts outside the mesh that were called
    #[arg(long, conflicts_with = "l7")]
    egress: bool,
    /// Write the entries instead of printing them
    #[arg(long)]
    apply: bool,
    /// Print resources for Kubernetes instead of HCL
    #[arg(long, conflicts_with = "apply")]
    kubernetes: bool,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

pub(super) async fn suggest(client: AgentHttpClient, args: &IntentionSuggestArgs) -> CliResult {
    let wanted = args
        .destination
        .as_deref()
        .filter(|_| !args.egress)
        .map(|name| client.key(name));
    let client = match &wanted {
        Some(key) => client.in_namespace_of(key),
        None => client,
    };
    let seen = observation::read(&client, "/v1/internal/ui/calls", &[]).await?;
    observation::note_missing(&seen);
    let seen: SuggestCallsResponse = decode(&seen)?;
    if wanted.is_none() {
        note_other_namespaces(&client).await;
    }
    if args.egress {
        return suggest_egress(&client, args, &seen).await;
    }
    let rows = seen.calls.iter().filter(|row| {
        wanted
            .iter()
            .all(|wanted| row.destination.eq_ignore_ascii_case(wanted))
    });
    // Fail if the paths are hidden, because the suggested intention would then allow every path.
    if let Some(row) = rows.clone().find(|row| args.l7 && row.paths_hidden) {
        let text = format!(
            "-l7 needs the paths of requests, and so a token with service:write on {:?}",
            row.destination
        );
        return Err(CliFailure::new(CliExit::Negative, text));
    }
    for row in rows.clone().filter(|row| row.source == UNPROVEN) {
        note!(
            "note: {} has callers without a certificate; add them to the mesh, or allow their addresses in UnauthenticatedSources",
            row.destination
        );
    }
    let calls: Vec<SeenCalls> = rows.filter_map(SeenCalls::read).collect();
    let stored = client
        .get_in_all_namespaces("/v1/config/service-intentions", &[])
        .await?;
    let stored = stored.as_array().map(Vec::as_slice).unwrap_or_default();
    let suggestion = suggestion::suggest(&calls, stored, args.l7)
        .map_err(|error| CliFailure::new(CliExit::Internal, error.to_string()))?;
    for denied in &suggestion.denied {
        note!("note: stays denied: {denied}");
    }
    if args.apply {
        return apply(&client, &suggestion.entries).await;
    }
    let entries = suggestion
        .entries
        .into_iter()
        .map(|suggested| suggested.entry);
    let entries: Vec<Map<String, Value>> = entries.collect();
    if args.kubernetes {
        return print_resources(
            &client,
            entries.into_iter().map(kubernetes_resource::of_entry),
        );
    }
    match client.format() {
        OutputFormat::Json => output::json(&entries.into_iter().collect()),
        OutputFormat::Table => output::bytes(text(&seen, &calls, &entries).as_bytes()),
    }
}

async fn suggest_egress(
    client: &AgentHttpClient,
    args: &IntentionSuggestArgs,
    seen: &SuggestCallsResponse,
) -> CliResult {
    let stored = client
        .get_in_all_namespaces("/v1/config/service-defaults", &[])
        .await?;
    let stored: Vec<_> = decode(&stored)?;
    let suggestion = EgressSuggestion::new(&seen.outside, &stored, args.destination.as_deref());
    if args.apply {
        return apply(client, &suggestion.into_entries()).await;
    }
    if args.kubernetes {
        let entries = suggestion.into_entries().into_iter();
        return print_resources(
            client,
            entries.map(|one| kubernetes_resource::of_destination(one.entry)),
        );
    }
    match client.format() {
        OutputFormat::Json => {
            let entries = suggestion.into_entries().into_iter();
            output::json(&entries.map(|suggested| suggested.entry).collect())
        }
        OutputFormat::Table => output::bytes(suggestion.text().as_bytes()),
    }
}

fn print_resources(client: &AgentHttpClient, resources: impl Iterator<Item = Value>) -> CliResult {
    match client.format() {
        OutputFormat::Json => output::json(&resources.collect()),
        OutputFormat::Table => output::bytes(kubernetes_resource::yaml(resources).as_bytes()),
    }
}

async fn apply(client: &AgentHttpClient, entries: &[SuggestedEntry]) -> CliResult {
    for suggested in entries {
        let entry = Value::Object(suggested.entry.clone());
        let wait = ProxyWaitArgs::default();
        // Use check-and-set, so that the write fails if the entry has changed since it was read.
        config_entry::put_entry(client, &entry, Some(suggested.index), &wait).await?;
        config_entry::print_change(client, &config_entry::entry_name(&entry), "written", None)?;
    }
    if entries.is_empty() && client.format() == OutputFormat::Table {
        return output::line("Nothing to write: no entry is missing.");
    }
    Ok(())
}

/// Renders the entries as HCL, preceded by a comment that summarizes the observed calls.
fn text(
    seen: &SuggestCallsResponse,
    calls: &[SeenCalls],
    entries: &[Map<String, Value>],
) -> String {
    let requests: u64 = calls.iter().map(|calls| calls.requests).sum();
    let since = seen.calls.iter().filter_map(|row| row.since_millis).min();
    let since = since.map_or(String::new(), |since| {
        format!(" since {}", rfc3339(UnixMillis(since)))
    });
    let missing = if entries.is_empty() {
        "; no intention is missing"
    } else {
        ""
    };
    let mut text = format!("# {requests} calls seen{since}{missing}\n");
    let entries: Vec<String> = entries.iter().map(hcl_text::entry).collect();
    text.push_str(&entries.join("\n"));
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn suggestion_starts_with_summary_of_observed_calls() {
        let row = json!({"Source": "web", "Destination": "db", "Requests": 7, "SinceMillis": 1_800_000_000_000_u64});
        let seen: SuggestCallsResponse = decode(&json!({"Calls": [row]})).unwrap();
        let calls = [SeenCalls::read(&seen.calls[0]).unwrap()];
        let suggestion = suggestion::suggest(&calls, &[], false).unwrap();
        let entries: Vec<_> = suggestion
            .entries
            .into_iter()
            .map(|one| one.entry)
            .collect();
        let expected = "\
# 7 calls seen since 2027-01-15T08:00:00.000Z
Kind    = \"service-intentions\"
Name    = \"db\"
Sources = [{ Name = \"web\", Action = \"allow\" }]
";
        assert_eq!(text(&seen, &calls, &entries), expected);
        let expected = "# 7 calls seen since 2027-01-15T08:00:00.000Z; no intention is missing\n";
        assert_eq!(text(&seen, &calls, &[]), expected);
    }
}
