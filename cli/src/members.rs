//! `weft members`.

use serde_json::Value;
use weft_api::agent::members::GossipMemberEntry;

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, cell, key_value_list, row};

/// List the agents in the gossip pool, and whether they are alive
///
/// The column Build has the version of Consul's API that an agent implements. `-o wide` adds the version of weft.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft members\n  weft members -status='^(failed|left)$' -detailed"
)]
pub struct MembersArgs {
    /// Show all tags
    #[arg(long)]
    detailed: bool,
    /// Show suspicions and probe results, as the queried agent knows them
    #[arg(long, conflicts_with = "detailed")]
    why: bool,
    /// Only show members with a status that matches this regular expression, such as alive or failed|left
    #[arg(long, default_value = ".*", value_name = "PATTERN")]
    status: String,
    /// List the servers of all datacenters
    #[arg(long)]
    wan: bool,
    /// Filter expression evaluated by the agent
    #[arg(long, value_name = "EXPRESSION")]
    filter: Option<String>,
    /// Accepted for compatibility; there are no segments
    #[arg(long, hide = true)]
    segment: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: MembersArgs) -> CliResult {
    super::with_client(&args.client, |client| list(client, &args))
}

async fn list(client: AgentHttpClient, args: &MembersArgs) -> CliResult {
    let wanted = regex::Regex::new(&args.status).map_err(|error| {
        // Use only the last line of the regex error. The preceding lines just mark the position.
        let error = error.to_string();
        let why = error.lines().last().unwrap_or_default();
        let why = why.trim_start_matches("error: ");
        let message = format!("Failed to compile status regexp {:?}: {why}", args.status);
        CliFailure::new(CliExit::Negative, message)
    })?;
    let mut query = Vec::new();
    query.extend(args.wan.then_some(("wan", "1")));
    query.extend(args.why.then_some(("why", "1")));
    query.extend(args.filter.as_deref().map(|filter| ("filter", filter)));
    query.extend(args.segment.as_deref().map(|segment| ("segment", segment)));
    let mut members: Vec<(GossipMemberEntry, Value)> =
        client.get_items("/v1/agent/members", &query).await?;
    // An agent is always a member of its own pool, so an empty unfiltered list means that ACLs hid all members.
    if members.is_empty() && query.iter().all(|(name, _)| *name == "why") {
        let why = "the agent shows no member: you have no token, or it may read no node";
        return Err(
            CliFailure::new(CliExit::Denied, why).hint("set WEFT_HTTP_TOKEN, or use -token-file")
        );
    }
    members.retain(|(member, _)| wanted.is_match(member.status_name()));
    members.sort_by_cached_key(|(member, _)| (member.tag("dc").to_owned(), member.name.clone()));
    let (members, originals): (Vec<_>, Vec<_>) = members.into_iter().unzip();
    if client.format() == OutputFormat::Json {
        return output::json(&originals.into());
    }
    if members.is_empty() {
        return Err(CliFailure::new(CliExit::Usage, "No members match"));
    }
    output::table(&if args.why {
        diagnostic_rows(&members)
    } else if args.detailed {
        detailed_rows(&members)
    } else {
        standard_rows(&members, output::is_wide())
    })
}

/// Returns the Node, Address and Status cells that start each row.
fn leading_cells(member: &GossipMemberEntry) -> Vec<String> {
    let GossipMemberEntry { addr, port, .. } = member;
    let address = if addr.contains(':') {
        format!("[{addr}]:{port}")
    } else {
        format!("{addr}:{port}")
    };
    row([&member.name, &address, member.status_name()])
}

/// Builds the member table with the same columns as Consul.
fn standard_rows(members: &[GossipMemberEntry], is_wide: bool) -> Vec<Vec<String>> {
    let mut rows = vec![row([
        "Node",
        "Address",
        "Status",
        "Type",
        "Build",
        "Protocol",
        "DC",
        "Partition",
        "Segment",
    ])];
    rows[0].extend(is_wide.then(|| "Version".to_owned()));
    for member in members {
        let tag_or = |name, default| {
            Some(member.tag(name))
                .filter(|tag| !tag.is_empty())
                .unwrap_or(default)
        };
        let (role, default_segment) = if member.is_server() {
            ("server", "<all>")
        } else {
            ("client", "<default>")
        };
        let mut cells = leading_cells(member);
        cells.extend(row([
            role,
            member.tag("build").split(':').next().unwrap_or_default(),
            member.tag("vsn"),
            member.tag("dc"),
            tag_or("ap", "default"),
            tag_or("segment", default_segment),
        ]));
        cells.extend(is_wide.then(|| cell(member.weft_version().unwrap_or_default())));
        rows.push(cells);
    }
    rows
}

/// Builds the member table for `-why`, which includes probe results.
fn diagnostic_rows(members: &[GossipMemberEntry]) -> Vec<Vec<String>> {
    let mut rows = vec![row([
        "Node",
        "Address",
        "Status",
        "Since",
        "Suspected",
        "Probed",
        "RTT",
        "Incarnation",
        "Clock",
        "Rivals",
    ])];
    for member in members {
        let why = &member.why;
        let accusers: Vec<String> = why
            .accused_by
            .iter()
            .map(|accusation| format!("{} {} ago", accusation.node, accusation.ago))
            .collect();
        let suspected = match (why.suspected, accusers.is_empty()) {
            (false, true) => "no".to_owned(),
            (true, true) => "yes".to_owned(),
            // Other members have accused this member, so it has failed or may fail soon.
            (_, false) => format!("by {}", accusers.join(", ")),
        };
        let round_trip_time = if why.answered == Some(false) {
            Some("no answer".to_owned())
        } else {
            why.round_trip_time.clone()
        };
        let clock = why
            .clock_ahead
            .as_ref()
            .map(|ahead| match ahead.strip_prefix('-') {
                Some(behind) => format!("{behind} behind"),
                None => format!("{ahead} ahead"),
            });
        let details = [
            why.since.clone(),
            Some(suspected),
            why.probed_ago.as_ref().map(|ago| format!("{ago} ago")),
            round_trip_time,
            why.incarnation.map(|number| number.to_string()),
            clock,
            Some(why.rivals.join(",")),
        ];
        let mut cells = leading_cells(member);
        cells.extend(details.map(|detail| cell(detail.unwrap_or_default())));
        rows.push(cells);
    }
    rows
}

fn detailed_rows(members: &[GossipMemberEntry]) -> Vec<Vec<String>> {
    let mut rows = vec![row(["Node", "Address", "Status", "Tags"])];
    for member in members {
        let mut tags = member.tags.clone();
        // As in Consul, show a server's empty segment tag as `<all>`.
        if let Some(segment) = tags.get_mut("segment").filter(|segment| segment.is_empty()) {
            "<all>".clone_into(segment);
        }
        let mut cells = leading_cells(member);
        cells.push(key_value_list(&tags, ","));
        rows.push(cells);
    }
    rows
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn members() -> Vec<GossipMemberEntry> {
        let tags = json!({"build": "1.22.0:weft-0.3.0", "dc": "dc1", "role": "consul", "segment": "", "vsn": "2"});
        let why = json!({"Since": "5s", "Suspected": true, "AccusedBy": [{"Node": "s2", "Ago": "1s"}], "ProbedAgo": "2s",
            "Answered": false, "RTT": "1ms", "Incarnation": 3, "ClockAhead": "-4s", "Rivals": null});
        let member = json!({"Name": "s1", "Addr": "::1", "Port": 8301, "Status": 4, "Tags": tags, "Why": why});
        weft_api::decode(&json!([member])).unwrap()
    }

    #[test]
    fn version_column_appears_only_in_wide_output() {
        let standard = "s1 [::1]:8301 failed server 1.22.0 2 dc1 default <all>";
        assert_eq!(standard_rows(&members(), false)[1].join(" "), standard);
        assert_eq!(
            standard_rows(&members(), true)[1].join(" "),
            format!("{standard} 0.3.0")
        );
    }

    #[test]
    fn diagnostic_table_shows_probe_results() {
        assert_eq!(
            diagnostic_rows(&members())[1][3..],
            [
                "5s",
                "by s2 1s ago",
                "2s ago",
                "no answer",
                "3",
                "4s behind",
                "-"
            ]
        );
    }
}
