//! `weft proxy status`, `weft proxy config` and `weft proxy run`. Agents use `weft proxy run` to start the proxy
//! process.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use weft_api::agent::agent_self::AgentSelfResponse;
use weft_api::mesh::proxies::AgentProxyEntry;
use weft_base::platform::PlatformFeature;
use weft_cli::client::{AgentHttpClient, ClientArgs, decode};
use weft_cli::failure::{CliExit, CliFailure, CliResult};
use weft_cli::output::{self, OutputFormat};
use weft_cli::proxy_list::{list_cluster_proxies, print_agent_proxies};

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

/// Diffs two JSON values. Returns one line per removed (`-`) or added (`+`) value, including its path.
fn difference(before: &Value, now: &Value) -> Vec<String> {
    let mut old = BTreeMap::new();
    let mut new = BTreeMap::new();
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

/// Returns the arguments if `argv` is a `weft proxy run` invocation. This is checked before the clap command tree is
/// built, to reduce the proxy process's memory usage.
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
    let response = client.get("/v1/agent/connect/proxies", &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&response);
    }
    let proxies: Vec<AgentProxyEntry> = decode(&response)?;
    print_agent_proxies(&client, &proxies)?;
    // Also warn about config entries that no local proxy reports on. If the entries cannot be fetched, skip this step,
    // because the proxy list is already printed.
    let Ok(entries) = client.get_in_all_namespaces("/v1/config/", &[]).await else {
        return Ok(());
    };
    let agent: AgentSelfResponse = client
        .without_namespace()
        .get_as("/v1/agent/self", &[])
        .await?;
    let ignored = warnings_without_proxy(
        &proxies,
        settings_without_effect(&entries, &agent.config.datacenter),
    );
    if !ignored.is_empty() {
        output::lines([
            "",
            "Config entries without effect, or with settings that have none:",
        ])?;
    }
    ignored.into_iter().try_for_each(output::line)
}

/// Returns the warnings that no proxy already reports as a problem.
fn warnings_without_proxy(proxies: &[AgentProxyEntry], warnings: BTreeSet<String>) -> Vec<String> {
    // Match by substring, because a proxy's message may include extra details such as the upstream.
    let is_shown = |warning: &String| {
        let mut problems = proxies.iter().flat_map(|proxy| &proxy.problems);
        problems.any(|problem| problem.detail.contains(warning))
    };
    warnings
        .into_iter()
        .filter(|warning| !is_shown(warning))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_diff_lists_removed_and_added_values() {
        let before = serde_json::json!({"A": {"B": [1, 2]}, "C": "x", "D": []});
        let now = serde_json::json!({"A": {"B": [1]}, "C": "y", "D": []});
        assert_eq!(
            difference(&before, &now),
            ["- A.B[1] = 2", "- C = \"x\"", "+ C = \"y\""]
        );
    }

    #[test]
    fn warning_already_reported_by_proxy_is_omitted() {
        let proxies = serde_json::json!([{"Problems": [{"Reason": "proxy.leaf_unknown", "Detail": "no server"}]}]);
        let proxies: Vec<AgentProxyEntry> = decode(&proxies).unwrap();
        let entries = ["tcp-route r has no effect: x", "no server"].map(str::to_owned);
        assert_eq!(
            warnings_without_proxy(&proxies, entries.into()),
            ["tcp-route r has no effect: x"]
        );
    }
}
