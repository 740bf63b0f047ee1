//! `weft edges`, `weft stat` and `weft top`: traffic of the agent's proxies.
//!
//! Owns: the output. Never: aggregates; the agent does.

use std::io::IsTerminal as _;
use std::time::Duration;

use serde_json::Value;

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliFailure, CliResult};
use super::output::{self, OutputFormat, field_text, row};

/// Terminal sequence that moves the cursor to the top left and clears the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// Show traffic between services through the agent's proxies: rates, failures, durations
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft edges\n  weft edges -window=10m -o json")]
pub struct EdgesArgs {
    #[command(flatten)]
    window: WindowArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Show incoming and outgoing traffic of the agent's services
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft stat\n  weft stat web -window=5m")]
pub struct StatArgs {
    /// Only show this service
    service: Option<String>,
    #[command(flatten)]
    window: WindowArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Watch traffic between services through the agent's proxies, busiest first
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft top\n  weft top -every=5s -count=1")]
pub struct TopArgs {
    /// Time between two updates
    #[arg(long, default_value = "2s", value_name = "DURATION")]
    every: String,
    /// Number of updates; 0: run until interrupted
    #[arg(long, default_value_t = 0, value_name = "LOOKS")]
    count: u64,
    /// Time window of the figures
    #[arg(long, default_value = "10s", value_name = "DURATION")]
    window: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct WindowArgs {
    /// Time window of the figures, up to 15m
    #[arg(long, default_value = "1m", value_name = "DURATION")]
    window: String,
}

pub fn edges(args: EdgesArgs) -> CliResult {
    super::with_client(&args.client, |client| async move {
        let answer = fetch_edges(&client, &args.window.window, "edge").await?;
        show(&client, &answer, || edge_rows(&answer, SortOrder::Name))
    })
}

pub fn stat(args: StatArgs) -> CliResult {
    super::with_client(&args.client, |client| async move {
        let service = args.service.as_deref().map(|name| client.key(name));
        let client = service
            .as_deref()
            .map_or(client.clone(), |key| client.in_namespace_of(key));
        let mut answer = fetch_edges(&client, &args.window.window, "service").await?;
        if let (Some(wanted), Some(rows)) = (&service, answer["Edges"].as_array_mut()) {
            rows.retain(|row| local_service(row).eq_ignore_ascii_case(wanted));
        }
        show(&client, &answer, || service_rows(&answer))
    })
}

pub fn top(args: TopArgs) -> CliResult {
    let every = weft_proto::duration::parse(&args.every)
        .map_err(|why| CliFailure::usage(format!("-every {:?}: {why}", args.every)))?;
    let every = every.max(Duration::from_millis(100));
    super::with_client(&args.client, |client| async move {
        let is_terminal = std::io::stdout().is_terminal() && client.format() == OutputFormat::Table;
        let mut looks = 0;
        loop {
            let answer = fetch_edges(&client, &args.window, "edge").await?;
            if is_terminal {
                output::unchanged(CLEAR_SCREEN.as_bytes())?;
            } else if looks > 0 && client.format() == OutputFormat::Table {
                output::line("")?;
            }
            show(&client, &answer, || edge_rows(&answer, SortOrder::Rate))?;
            looks += 1;
            if looks == args.count {
                return Ok(());
            }
            tokio::time::sleep(every).await;
        }
    })
}

async fn fetch_edges(
    client: &AgentHttpClient,
    window: &str,
    by: &str,
) -> Result<Value, CliFailure> {
    let query = [("window", window), ("by", by)];
    client.get("/v1/agent/connect/edges", &query).await
}

fn show(
    client: &AgentHttpClient,
    answer: &Value,
    rows: impl FnOnce() -> Vec<Vec<String>>,
) -> CliResult {
    match client.format() {
        OutputFormat::Json => output::json(answer),
        OutputFormat::Table => output::table(&rows()),
    }
}

#[derive(PartialEq, Eq)]
enum SortOrder {
    Name,
    Rate,
}

/// One row per pair of services. If both are on this node and the caller has no other instances, only the caller's
/// figures are shown.
fn edge_rows(answer: &Value, by: SortOrder) -> Vec<Vec<String>> {
    let edges = answer["Edges"].as_array().into_iter().flatten();
    let ends = |edge: &Value| (field_text(edge, "Source"), field_text(edge, "Destination"));
    let mut edges: Vec<&Value> = edges.collect();
    let size = |edge: &Value| {
        let number = |name: &str| edge[name].as_u64().unwrap_or_default();
        number("Requests") + number("ConnectionsOpened")
    };
    let calls: Vec<_> = edges
        .iter()
        .filter(|edge| edge["Direction"] == "outbound")
        .map(|edge| (ends(edge), size(edge)))
        .collect();
    edges.retain(|edge| {
        // Callers on other nodes are only counted on the inbound side. Sidecar tasks report up to a second apart.
        let late = edge["RequestsPerSecond"]
            .as_f64()
            .unwrap_or_default()
            .ceil() as u64
            + 1;
        let is_all = |(other, all): &((String, String), u64)| {
            *other == ends(edge) && *all + late >= size(edge)
        };
        edge["Direction"] == "outbound" || !calls.iter().any(is_all)
    });
    edges.sort_by_cached_key(|edge| ends(edge));
    if by == SortOrder::Rate {
        let busy = |edge: &Value| {
            let number = |name: &str| edge[name].as_f64().unwrap_or_default();
            let bytes = number("RequestBytesPerSecond") + number("ResponseBytesPerSecond");
            (number("RequestsPerSecond"), bytes)
        };
        edges.sort_by(|a, b| {
            busy(b)
                .partial_cmp(&busy(a))
                .unwrap_or(std::cmp::Ordering::Equal)
        });
    }
    let mut rows = vec![[row(["Source", "Destination"]), figure_headers()].concat()];
    for edge in edges {
        let (source, destination) = ends(edge);
        rows.push([vec![source, destination], figure_cells(edge)].concat());
    }
    rows
}

fn service_rows(answer: &Value) -> Vec<Vec<String>> {
    let edges = answer["Edges"].as_array().into_iter().flatten();
    let mut rows: Vec<_> = edges
        .map(|edge| {
            let way = match edge["Direction"] == "inbound" {
                true => "is called",
                false => "calls",
            };
            [
                vec![local_service(edge), way.to_owned()],
                figure_cells(edge),
            ]
            .concat()
        })
        .collect();
    rows.sort();
    rows.insert(0, [row(["Service", "It"]), figure_headers()].concat());
    rows
}

/// The service of an edge that is on this agent.
fn local_service(edge: &Value) -> String {
    match edge["Direction"] == "inbound" {
        true => field_text(edge, "Destination"),
        false => field_text(edge, "Source"),
    }
}

fn figure_headers() -> Vec<String> {
    row([
        "Requests/s",
        "Failed",
        "P50",
        "P95",
        "P99",
        "Connections",
        "In/s",
        "Out/s",
        "Reasons",
    ])
}

fn figure_cells(edge: &Value) -> Vec<String> {
    let number = |name: &str| edge[name].as_f64().unwrap_or_default();
    let has_requests = number("Requests") > 0.0;
    let if_has_requests = |text: String| match has_requests {
        true => text,
        false => "-".to_owned(),
    };
    let reasons = edge["Reasons"].as_object().into_iter().flatten();
    let reasons: Vec<String> = reasons
        .map(|(reason, count)| format!("{reason}={count}"))
        .collect();
    vec![
        if_has_requests(format!("{:.1}", number("RequestsPerSecond"))),
        if_has_requests(format!(
            "{:.1}%",
            100.0 * number("Failures") / number("Requests").max(1.0)
        )),
        time(&edge["P50Millis"]),
        time(&edge["P95Millis"]),
        time(&edge["P99Millis"]),
        field_text(edge, "ConnectionsOpen"),
        bytes(number("RequestBytesPerSecond")),
        bytes(number("ResponseBytesPerSecond")),
        match reasons.is_empty() {
            true => "-".to_owned(),
            false => reasons.join(" "),
        },
    ]
}

fn time(millis: &Value) -> String {
    match millis.as_f64() {
        None => "-".to_owned(),
        Some(millis) => output::short_millis(millis),
    }
}

fn bytes(count: f64) -> String {
    match count {
        count if count < 1_024.0 => format!("{count:.0}B"),
        count if count < 1_048_576.0 => format!("{:.1}KiB", count / 1_024.0),
        count => format!("{:.1}MiB", count / 1_048_576.0),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn edge(direction: &str, source: &str, destination: &str, rate: f64) -> Value {
        json!({"Direction": direction, "Source": source, "Destination": destination, "Requests": (rate * 60.0) as u64,
            "RequestsPerSecond": rate, "Failures": 3, "P50Millis": 1.25, "P95Millis": 40.0, "P99Millis": 2500.0,
            "ConnectionsOpen": 2, "RequestBytesPerSecond": 12.0, "ResponseBytesPerSecond": 2_097_152.0,
            "Reasons": {"proxy.timeout": 3}})
    }

    #[test]
    fn an_edge_is_a_line_as_its_caller_saw_it() {
        let answer = json!({"Edges": [edge("inbound", "web", "db", 1.0), edge("outbound", "web", "db", 1.0),
            edge("inbound", "cron", "db", 5.0), edge("inbound", "a", "b", 0.0)]});
        let shown = |by| {
            let rows = edge_rows(&answer, by).into_iter().skip(1);
            rows.map(|row| row.join(" ")).collect::<Vec<_>>()
        };
        let figures = "1.2ms 40ms 2.5s 2 12B 2.0MiB proxy.timeout=3";
        let cron = format!("cron db 5.0 1.0% {figures}");
        let web = format!("web db 1.0 5.0% {figures}");
        let quiet = format!("a b - - {figures}");
        assert_eq!(
            shown(SortOrder::Name),
            [quiet.clone(), cron.clone(), web.clone()]
        );
        assert_eq!(shown(SortOrder::Rate), [cron, web, quiet]);
    }

    #[test]
    fn a_service_has_a_line_for_each_way() {
        let answer =
            json!({"Edges": [edge("inbound", "", "db", 1.0), edge("outbound", "db", "", 1.0)]});
        let rows = service_rows(&answer);
        let shown: Vec<_> = rows[1..].iter().map(|row| row[..2].join(" ")).collect();
        assert_eq!(shown, ["db calls", "db is called"]);
    }
}
