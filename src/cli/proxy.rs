//! `weft proxy status` and `weft proxy config`; and `weft proxy run`, with which agents start the proxy process.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;
use weft_base::platform::PlatformFeature;
use weft_cli::client::{AgentHttpClient, ClientArgs};
use weft_cli::failure::{CliExit, CliFailure, CliResult};
use weft_cli::output::{self, OutputFormat, field_text, note, row};
use weft_cli::proxy_list::list_cluster_proxies;

use super::settings_without_effect::settings_without_effect;

/// Inspect the state and the configuration of proxies
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft proxy status\n  weft proxy config web-sidecar-proxy -diff"
)]
pub(crate) struct ProxyCommandArgs {
    #[command(subcommand)]
    what: ProxySubcommand,
}

#[derive(clap::Subcommand)]
enum ProxySubcommand {
    /// List proxies with their address, configuration index, upstreams and problems
    #[command(after_help = "Examples:\n  weft proxy status -cluster\n  weft proxy status -o json")]
    Status(ProxyStatusArgs),
    /// Show a proxy's configuration: intentions, routes and endpoints
    #[command(
        after_help = "Examples:\n  weft proxy config web-sidecar-proxy\n  weft proxy config web-sidecar-proxy -diff"
    )]
    Config(ProxyConfigArgs),
    /// Run the proxy process separately from the agent
    #[command(
        after_help = "Examples:\n  weft proxy run -socket /run/weft-capture/proxy.sock\n  weft proxy run -socket /run/weft-pods/proxy.sock -take-over"
    )]
    Run(ProxyRunArgs),
}

#[derive(clap::Args)]
pub(super) struct ProxyRunArgs {
    /// Path of the control socket; must match proxy.socket of the agent
    #[arg(long, value_name = "PATH")]
    socket: Option<std::path::PathBuf>,
    /// Take over the listeners of the process that runs at that socket. After SIGTERM, wait a minute for a successor
    #[arg(long, requires = "socket")]
    take_over: bool,
}

#[derive(clap::Args)]
struct ProxyConfigArgs {
    /// Id of the proxy's registration, or of the service it belongs to
    #[arg(value_name = "ID")]
    id: String,
    /// Only show the differences to the previous configuration
    #[arg(long)]
    diff: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct ProxyStatusArgs {
    /// Show the proxies of all agents in the datacenter; default: only those of the queried agent
    #[arg(long)]
    cluster: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub(crate) fn run(args: ProxyCommandArgs) -> CliResult {
    match args.what {
        ProxySubcommand::Run(args) => run_proxy_process(&args),
        ProxySubcommand::Status(args) if args.cluster => {
            weft_cli::with_client(&args.client, list_cluster_proxies)
        }
        ProxySubcommand::Status(args) => weft_cli::with_client(&args.client, status),
        ProxySubcommand::Config(args) => {
            weft_cli::with_client(&args.client, |client| config(client, &args))
        }
    }
}

async fn config(client: AgentHttpClient, args: &ProxyConfigArgs) -> CliResult {
    let id = &client.key(weft_cli::require_path_segment(&args.id)?);
    let client = client.without_namespace();
    let path = |id: &str| format!("/v1/agent/connect/proxies/config/{id}");
    let answer = match client.get(&path(id), &[]).await {
        Ok(answer) => answer,
        Err(failure) => {
            let sidecar = client.get(&path(&format!("{id}-sidecar-proxy")), &[]).await;
            sidecar.map_err(|_| failure)?
        }
    };
    if !args.diff {
        return output::json(&answer["Config"]);
    }
    if answer["Before"].is_null() {
        return output::line("The configuration has not changed since the agent started.");
    }
    let lines = difference(&answer["Before"], &answer["Config"]);
    match client.format() {
        OutputFormat::Json => output::json(&serde_json::json!(lines)),
        OutputFormat::Table => output::lines(lines),
    }
}

/// One line per removed (`-`) or added (`+`) value, with its path.
fn difference(before: &Value, now: &Value) -> Vec<String> {
    let (mut old, mut new) = (BTreeMap::new(), BTreeMap::new());
    flatten(before, String::new(), &mut old);
    flatten(now, String::new(), &mut new);
    let places: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let changed = places
        .into_iter()
        .filter(|place| old.get(*place) != new.get(*place));
    let lines = changed.flat_map(|place| {
        let line = |sign: char, values: &BTreeMap<String, String>| {
            let value = values.get(place)?;
            Some(format!("{sign} {place} = {value}"))
        };
        [line('-', &old), line('+', &new)]
    });
    lines.flatten().collect()
}

fn flatten(value: &Value, place: String, into: &mut BTreeMap<String, String>) {
    match value {
        Value::Object(members) if !members.is_empty() => {
            for (name, member) in members {
                let dot = if place.is_empty() { "" } else { "." };
                flatten(member, format!("{place}{dot}{name}"), into);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for (at, item) in items.iter().enumerate() {
                flatten(item, format!("{place}[{at}]"), into);
            }
        }
        value => {
            into.insert(place, value.to_string());
        }
    }
}

/// The arguments if the command line starts the proxy process. It is checked before the tree of commands is built, which keeps
/// that process small.
pub(super) fn proxy_process_args(argv: &[String]) -> Option<ProxyRunArgs> {
    let words: Vec<&str> = argv.iter().map(String::as_str).collect();
    let (socket, take_over) = match words[..] {
        [_, "proxy", "run"] => (None, false),
        [_, "proxy", "run", "-socket", path] => (Some(path.into()), false),
        [_, "proxy", "run", "-socket", path, "-take-over"] => (Some(path.into()), true),
        _ => return None,
    };
    Some(ProxyRunArgs { socket, take_over })
}

pub(super) fn run_proxy_process(args: &ProxyRunArgs) -> CliResult {
    weft_cli::failure::require_feature("weft proxy run", PlatformFeature::ProxyProcess)?;
    weft_agent::proxy_process::run(args.socket.as_deref(), args.take_over).map_err(|why| {
        let place = args
            .socket
            .as_ref()
            .map(|path| format!(" at {}", path.display()))
            .unwrap_or_default();
        CliFailure::new(
            CliExit::Internal,
            format!("the proxy process{place} failed: {why}"),
        )
    })
}

async fn status(client: AgentHttpClient) -> CliResult {
    let proxies = client.get("/v1/agent/connect/proxies", &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&proxies);
    }
    output::table(&rows(&proxies))?;
    note!("note: {}", client.single_agent_notice("proxies"));
    let turned_away = refused_caller_rows(&proxies);
    if turned_away.len() > 1 {
        output::line("")?;
        output::table(&turned_away)?;
    }
    // Config entries that concern no proxy of this agent. Skip them without a server, because the proxies are known
    // anyway.
    let Ok(entries) = client.get_in_all_namespaces("/v1/config/", &[]).await else {
        return Ok(());
    };
    let about = client
        .without_namespace()
        .get("/v1/agent/self", &[])
        .await?;
    let datacenter = field_text(&about["Config"], "Datacenter");
    let ignored = warnings_without_proxy(&proxies, settings_without_effect(&entries, &datacenter));
    if !ignored.is_empty() {
        output::lines([
            "",
            "Config entries without effect, or with settings that have none:",
        ])?;
    }
    ignored.into_iter().try_for_each(output::line)
}

/// Warnings that do not appear among the proxies' problems.
fn warnings_without_proxy(proxies: &Value, warnings: BTreeSet<String>) -> Vec<String> {
    let proxies = proxies.as_array().into_iter().flatten();
    let problems = proxies.flat_map(|proxy| proxy["Problems"].as_array().into_iter().flatten());
    let known: Vec<String> = problems
        .map(|problem| field_text(problem, "Detail"))
        .collect();
    // A proxy's problem may contain more details, such as the upstream.
    let is_known = |warning: &String| known.iter().any(|known| known.contains(warning));
    let warnings = warnings.into_iter();
    warnings.filter(|warning| !is_known(warning)).collect()
}

/// Callers without a valid certificate; the first row is the header.
fn refused_caller_rows(proxies: &Value) -> Vec<Vec<String>> {
    let mut rows = vec![row(["Proxy", "Callers turned away", "Reason"])];
    for proxy in proxies.as_array().into_iter().flatten() {
        for reason in proxy["TurnedAway"].as_array().into_iter().flatten() {
            let count = field_text(reason, "Count");
            rows.push(vec![
                field_text(proxy, "ID"),
                count,
                field_text(reason, "Reason"),
            ]);
        }
    }
    rows
}

fn rows(proxies: &Value) -> Vec<Vec<String>> {
    let mut rows = vec![row([
        "Proxy",
        "Service",
        "Carried by",
        "Listen",
        "Index",
        "Leaf expires",
        "Upstreams",
        "Problems",
    ])];
    for proxy in proxies.as_array().into_iter().flatten() {
        let items = |name: &str| proxy[name].as_array().into_iter().flatten();
        let upstreams = items("Upstreams").map(|upstream| {
            let endpoints = upstream["Endpoints"].as_array().map_or(0, Vec::len);
            format!("{}={endpoints}", field_text(upstream, "Name"))
        });
        let upstreams: Vec<String> = upstreams.collect();
        let problems = items("Problems").map(|problem| {
            format!(
                "{}: {}",
                field_text(problem, "Reason"),
                field_text(problem, "Detail")
            )
        });
        let problems: Vec<String> = problems.collect();
        let cells = [
            field_text(proxy, "ID"),
            field_text(proxy, "Service"),
            proxy_location(proxy),
            listen_addresses(proxy),
            index(proxy),
            field_text(proxy, "LeafExpires"),
            upstreams.join(" "),
            problems.join("; "),
        ];
        let cells = cells.map(|cell| {
            if cell.is_empty() {
                "-".to_owned()
            } else {
                cell
            }
        });
        rows.push(cells.to_vec());
    }
    rows
}

/// The address of the proxy's listener, or those of all ports of a gateway.
fn listen_addresses(proxy: &Value) -> String {
    let ports = proxy["GatewayAddresses"].as_array().into_iter().flatten();
    let ports: Vec<&str> = ports.filter_map(Value::as_str).collect();
    match ports.is_empty() {
        true => field_text(proxy, "Listen"),
        false => ports.join(" "),
    }
}

/// The index of the current configuration, and of the newest one if the proxy lags behind.
fn index(proxy: &Value) -> String {
    let (wanted, applied) = (
        field_text(proxy, "Index"),
        field_text(proxy, "AppliedIndex"),
    );
    if applied.is_empty() || applied == wanted {
        return wanted;
    }
    format!("{applied} (of {wanted})")
}

/// Where the proxy runs: in another program, in a separate process, or in the agent.
fn proxy_location(proxy: &Value) -> String {
    let other = field_text(proxy, "CarriedBy");
    let process = &proxy["Process"];
    let Some(seconds) = process["UptimeSeconds"].as_u64() else {
        return if other.is_empty() {
            "agent".to_owned()
        } else {
            other
        };
    };
    let up = weft_proto::duration::format(Duration::from_secs(seconds));
    format!(
        "process {} v{} up {up}",
        field_text(process, "PID"),
        field_text(process, "Version")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_what_went_and_what_came() {
        let before = serde_json::json!({"A": {"B": [1, 2]}, "C": "x", "D": []});
        let now = serde_json::json!({"A": {"B": [1]}, "C": "y", "D": []});
        assert_eq!(
            difference(&before, &now),
            ["- A.B[1] = 2", "- C = \"x\"", "+ C = \"y\""]
        );
    }

    #[test]
    fn a_proxy_is_a_line() {
        let proxies = serde_json::json!([
            {"ID": "web-sidecar-proxy", "Service": "web", "Listen": "10.0.0.1:21000", "Index": 31,
             "AppliedIndex": 30, "Process": {"PID": 71, "Version": "0.1.0", "UptimeSeconds": 3661},
             "LeafExpires": "2026-01-01T00:00:00Z", "Problems": [], "TurnedAway": [{"Reason": "identity.expired", "Count": 2}],
             "Upstreams": [{"Name": "db", "Endpoints": ["10.0.0.2:21000", "10.0.0.3:21000"]}]},
            {"ID": "x-sidecar-proxy", "Service": "x", "Listen": "", "Index": 0, "LeafExpires": "", "Upstreams": [],
             "Problems": [{"Reason": "proxy.leaf_unknown", "Detail": "no server"}]},
            {"ID": "y-sidecar-proxy", "Service": "y", "CarriedBy": "envoy", "Listen": "", "Index": 0, "LeafExpires": "",
             "Upstreams": [], "Problems": []},
            {"ID": "edge", "Service": "edge", "Listen": "10.0.0.1:80", "GatewayAddresses": ["10.0.0.1:80", "10.0.0.1:443"],
             "Index": 1, "LeafExpires": "", "Upstreams": [], "Problems": []},
        ]);
        let rows: Vec<String> = rows(&proxies).iter().map(|row| row.join(" ")).collect();
        assert_eq!(
            rows[1..],
            [
                "web-sidecar-proxy web process 71 v0.1.0 up 1h1m1s 10.0.0.1:21000 30 (of 31) 2026-01-01T00:00:00Z db=2 -",
                "x-sidecar-proxy x agent - 0 - - proxy.leaf_unknown: no server",
                "y-sidecar-proxy y envoy - 0 - - -",
                "edge edge agent 10.0.0.1:80 10.0.0.1:443 1 - - -",
            ]
        );
        let entries = ["tcp-route r has no effect: x", "no server"].map(str::to_owned);
        assert_eq!(
            warnings_without_proxy(&proxies, entries.into()),
            ["tcp-route r has no effect: x"]
        );
        let turned_away = refused_caller_rows(&proxies);
        assert_eq!(
            turned_away[1..],
            [["web-sidecar-proxy", "2", "identity.expired"]]
        );
    }
}
