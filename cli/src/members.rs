//! `weft members`.

use serde_json::Value;

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, field_text, row};

/// List the members of the cluster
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
        // The last line describes the error; the lines before point to its position.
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
    let answer = client.get("/v1/agent/members", &query).await?;
    let mut members: Vec<Value> = answer.as_array().cloned().unwrap_or_default();
    // An agent is always a member of its own pool.
    if members.is_empty() && query.iter().all(|(name, _)| *name == "why") {
        let why = "the agent shows no member: you have no token, or it may read no node";
        return Err(
            CliFailure::new(CliExit::Denied, why).hint("set WEFT_HTTP_TOKEN, or use -token-file")
        );
    }
    members.retain(|member| wanted.is_match(status(member)));
    members.sort_by_cached_key(|member| {
        (member["Tags"]["dc"].to_string(), field_text(member, "Name"))
    });
    if client.format() == OutputFormat::Json {
        return output::json(&members.into());
    }
    if members.is_empty() {
        return Err(CliFailure::new(CliExit::Usage, "No members match"));
    }
    output::table(&if args.why {
        diagnostic_rows(&members)
    } else if args.detailed {
        detailed(&members)
    } else {
        standard_rows(&members)
    })
}

fn status(member: &Value) -> &'static str {
    match member["Status"].as_u64() {
        Some(1) => "alive",
        Some(2) => "leaving",
        Some(3) => "left",
        Some(4) => "failed",
        _ => "none",
    }
}

fn address(member: &Value) -> String {
    let (host, port) = (field_text(member, "Addr"), field_text(member, "Port"));
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

fn tag(member: &Value, name: &str) -> String {
    field_text(&member["Tags"], name)
}

/// Members with Consul's columns.
fn standard_rows(members: &[Value]) -> Vec<Vec<String>> {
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
    for member in members {
        let server = tag(member, "role") == "consul";
        let build = tag(member, "build");
        let named = |name: &str, default: &str| {
            let text = tag(member, name);
            if text.is_empty() {
                default.to_owned()
            } else {
                text
            }
        };
        rows.push(vec![
            field_text(member, "Name"),
            address(member),
            status(member).into(),
            if server { "server" } else { "client" }.into(),
            build.split(':').next().unwrap_or_default().to_owned(),
            tag(member, "vsn"),
            tag(member, "dc"),
            named("ap", "default"),
            named("segment", if server { "<all>" } else { "<default>" }),
        ]);
    }
    rows
}

/// Members with the details behind their status.
fn diagnostic_rows(members: &[Value]) -> Vec<Vec<String>> {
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
        let why = &member["Why"];
        let or = |name: &str, none: &str| why[name].as_str().unwrap_or(none).to_owned();
        let accusers: Vec<String> = why["AccusedBy"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|by| format!("{} {} ago", field_text(by, "Node"), field_text(by, "Ago")))
            .collect();
        let suspected = match (why["Suspected"] == true, accusers.is_empty()) {
            (false, true) => "no".to_owned(),
            (true, true) => "yes".to_owned(),
            // The member has failed, or may fail soon.
            (_, false) => format!("by {}", accusers.join(", ")),
        };
        let rivals = why["Rivals"].as_array().into_iter().flatten();
        let rivals: Vec<&str> = rivals.filter_map(Value::as_str).collect();
        rows.push(vec![
            field_text(member, "Name"),
            address(member),
            status(member).into(),
            or("Since", "-"),
            suspected,
            why["ProbedAgo"]
                .as_str()
                .map_or("-".to_owned(), |ago| format!("{ago} ago")),
            if why["Answered"] == false {
                "no answer".to_owned()
            } else {
                or("RTT", "-")
            },
            field_text(why, "Incarnation"),
            match why["ClockAhead"].as_str() {
                None => "-".to_owned(),
                Some(ahead) => match ahead.strip_prefix('-') {
                    Some(behind) => format!("{behind} behind"),
                    None => format!("{ahead} ahead"),
                },
            },
            if rivals.is_empty() {
                "-".to_owned()
            } else {
                rivals.join(",")
            },
        ]);
    }
    rows
}

fn detailed(members: &[Value]) -> Vec<Vec<String>> {
    let mut rows = vec![row(["Node", "Address", "Status", "Tags"])];
    for member in members {
        let tags = member["Tags"].as_object().into_iter().flatten();
        // Consul shows that servers are in every segment.
        let shown = |name: &str, value: &Value| match (name, value.as_str().unwrap_or_default()) {
            ("segment", "") => "<all>".to_owned(),
            (_, text) => text.to_owned(),
        };
        let tags: Vec<String> = tags
            .map(|(name, value)| format!("{name}={}", shown(name, value)))
            .collect();
        rows.push(vec![
            field_text(member, "Name"),
            address(member),
            status(member).into(),
            tags.join(","),
        ]);
    }
    rows
}
