//! `weft operator raft …`, `weft operator autopilot …` and `weft operator usage …`.

use bytes::Bytes;
use http::Method;
use serde::Serialize;
use serde_json::{Value, json};
use weft_api::operator::{
    AutopilotSettingsResponse, AutopilotStateResponse, LeaderTransferResponse,
    OperatorUsageResponse, RaftConfigurationResponse,
};

use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, row};

/// Manage the servers
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft operator raft list-peers\n  weft operator autopilot set-config -cleanup-dead-servers=false"
)]
pub struct OperatorArgs {
    #[command(subcommand)]
    what: OperatorSubcommand,
}

#[derive(clap::Subcommand)]
enum OperatorSubcommand {
    /// Manage the Raft membership
    #[command(
        subcommand,
        after_help = "Examples:\n  weft operator raft list-peers -stale\n  weft operator raft transfer-leader"
    )]
    Raft(RaftSubcommand),
    /// Manage autopilot, which promotes new servers and removes dead servers
    #[command(
        subcommand,
        after_help = "Examples:\n  weft operator autopilot get-config\n  weft operator autopilot set-config -min-quorum=3"
    )]
    Autopilot(AutopilotSubcommand),
    /// Show and finalize an upgrade
    #[command(
        subcommand,
        after_help = "Examples:\n  weft operator upgrade status\n  weft operator upgrade finalize"
    )]
    Upgrade(super::upgrade::UpgradeSubcommand),
    /// Count registered objects
    #[command(
        subcommand,
        after_help = "Examples:\n  weft operator usage instances\n  weft operator usage instances -o json"
    )]
    Usage(UsageSubcommand),
}

#[derive(clap::Subcommand)]
enum UsageSubcommand {
    /// Count services, instances and nodes
    #[command(
        after_help = "Examples:\n  weft operator usage instances\n  weft operator usage instances -o json"
    )]
    Instances(GetConfigArgs),
}

#[derive(clap::Subcommand)]
enum RaftSubcommand {
    /// List the servers
    #[command(
        after_help = "Examples:\n  weft operator raft list-peers\n  weft operator raft list-peers -stale"
    )]
    ListPeers(ListPeersArgs),
    /// Remove a server permanently
    #[command(
        after_help = "Examples:\n  weft operator raft remove-peer -id=3c1b…\n  weft operator raft remove-peer -address=10.0.0.3:8300"
    )]
    RemovePeer(RemovePeerArgs),
    /// Transfer leadership to another server
    #[command(
        after_help = "Examples:\n  weft operator raft transfer-leader\n  weft operator raft transfer-leader -id=3c1b…"
    )]
    TransferLeader(TransferLeaderArgs),
}

#[derive(clap::Args)]
struct ListPeersArgs {
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct RemovePeerArgs {
    /// Raft ID of the server
    #[arg(long)]
    id: Option<String>,
    /// RPC address of the server, host:port
    #[arg(long)]
    address: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct TransferLeaderArgs {
    /// Raft ID of the new leader; default: the most up-to-date server
    #[arg(long)]
    id: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Subcommand)]
enum AutopilotSubcommand {
    /// Show the autopilot configuration
    #[command(
        after_help = "Examples:\n  weft operator autopilot get-config\n  weft operator autopilot get-config -o json"
    )]
    GetConfig(GetConfigArgs),
    /// Change the autopilot configuration; omitted settings keep their values
    #[command(
        after_help = "Examples:\n  weft operator autopilot set-config -min-quorum=3\n  weft operator autopilot set-config -last-contact-threshold=300ms"
    )]
    SetConfig(SetConfigArgs),
    /// Show the health of each server; exits with 1 if any server is unhealthy
    #[command(
        after_help = "Examples:\n  weft operator autopilot state\n  weft operator autopilot state -o json"
    )]
    State(GetConfigArgs),
}

#[derive(clap::Args)]
struct GetConfigArgs {
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct SetConfigArgs {
    /// Remove dead servers automatically
    #[arg(long, value_name = "BOOL", value_parser = super::argv::go_bool)]
    cleanup_dead_servers: Option<bool>,
    /// Time without contact after which a server is unhealthy
    #[arg(long, value_name = "DURATION")]
    last_contact_threshold: Option<String>,
    /// Maximum lag of a healthy server in log entries
    #[arg(long, value_name = "NUMBER")]
    max_trailing_logs: Option<u64>,
    /// Minimum number of servers; dead servers are not removed if fewer servers would remain
    #[arg(long, value_name = "NUMBER")]
    min_quorum: Option<u64>,
    /// Time that a new server must be healthy before it becomes a voter
    #[arg(long, value_name = "DURATION")]
    server_stabilization_time: Option<String>,
    /// Accepted for compatibility if empty
    #[arg(long, hide = true)]
    redundancy_zone_tag: Option<String>,
    /// Accepted for compatibility if false
    #[arg(long, hide = true, value_parser = super::argv::go_bool)]
    disable_upgrade_migration: Option<bool>,
    /// Accepted for compatibility if empty
    #[arg(long, hide = true)]
    upgrade_version_tag: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

/// The autopilot settings that `set-config` changes.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AutopilotSettingsChange<'a> {
    cleanup_dead_servers: Option<bool>,
    last_contact_threshold: Option<&'a str>,
    max_trailing_logs: Option<u64>,
    min_quorum: Option<u64>,
    server_stabilization_time: Option<&'a str>,
}

impl AutopilotSettingsChange<'_> {
    /// Overwrites the settings that have a new value. All other fields remain, including unknown fields.
    fn apply_to(&self, config: &mut Value) {
        for (name, value) in json!(self).as_object().into_iter().flatten() {
            if !value.is_null() {
                config[name] = value.clone();
            }
        }
    }
}

pub fn run(args: OperatorArgs) -> CliResult {
    match args.what {
        OperatorSubcommand::Upgrade(command) => super::upgrade::run(&command),
        OperatorSubcommand::Raft(RaftSubcommand::ListPeers(args)) => {
            super::with_client(&args.client, list_peers)
        }
        OperatorSubcommand::Raft(RaftSubcommand::RemovePeer(args)) => {
            super::with_client(&args.client, |client| remove_peer(client, &args))
        }
        OperatorSubcommand::Raft(RaftSubcommand::TransferLeader(args)) => {
            super::with_client(&args.client, |client| transfer(client, &args))
        }
        OperatorSubcommand::Autopilot(AutopilotSubcommand::GetConfig(args)) => {
            super::with_client(&args.client, get_config)
        }
        OperatorSubcommand::Autopilot(AutopilotSubcommand::SetConfig(args)) => {
            super::with_client(&args.client, |client| set_config(client, &args))
        }
        OperatorSubcommand::Autopilot(AutopilotSubcommand::State(args)) => {
            super::with_client(&args.client, state)
        }
        OperatorSubcommand::Usage(UsageSubcommand::Instances(args)) => {
            super::with_client(&args.client, instances)
        }
    }
}

async fn state(client: AgentHttpClient) -> CliResult {
    let answer = client.get("/v1/operator/autopilot/state", &[]).await?;
    let state: AutopilotStateResponse = decode(&answer)?;
    if client.format() == OutputFormat::Json {
        output::json(&answer)?;
    } else {
        output::text(format!(
            "Healthy:           {}\nFailure tolerance: {}\n",
            state.healthy, state.failure_tolerance
        ))?;
        output::table(&state_rows(&state, output::is_wide()))?;
    }
    if state.healthy {
        return Ok(());
    }
    Err(CliFailure::new(
        CliExit::Negative,
        "not every server is healthy; see the columns Healthy, Serf and LastContact",
    ))
}

fn state_rows(state: &AutopilotStateResponse, is_wide: bool) -> Vec<Vec<String>> {
    let mut header = row([
        "Node",
        "ID",
        "Address",
        "State",
        "Serf",
        "Healthy",
        "LastContact",
        "LastIndex",
        "Since",
    ]);
    if is_wide {
        header.extend(row(["LastTerm", "Version"]));
    }
    let mut rows = vec![header];
    for server in state.servers.values() {
        let mut cells = row([
            &server.name,
            &server.id,
            &server.address,
            &server.status,
            &server.node_status,
            &server.healthy.to_string(),
            &server.last_contact,
            &server.last_index.to_string(),
            &server.stable_since,
        ]);
        if is_wide {
            cells.extend([server.last_term.to_string(), server.version.clone()]);
        }
        rows.push(cells);
    }
    rows
}

async fn instances(client: AgentHttpClient) -> CliResult {
    let answer = client.get("/v1/operator/usage", &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&answer["Usage"]);
    }
    output::table(&usage_rows(&decode(&answer)?))
}

fn usage_rows(response: &OperatorUsageResponse) -> Vec<Vec<String>> {
    let mut rows = vec![row([
        "Datacenter",
        "Nodes",
        "Services",
        "Instances",
        "Billable",
        "Connect",
    ])];
    for (datacenter, usage) in &response.usage {
        let connect: i64 = usage.connect_service_instances.values().sum();
        rows.push(vec![
            datacenter.clone(),
            usage.nodes.to_string(),
            usage.services.to_string(),
            usage.service_instances.to_string(),
            usage.billable_service_instances.to_string(),
            connect.to_string(),
        ]);
    }
    rows
}

async fn list_peers(client: AgentHttpClient) -> CliResult {
    let answer = client.get("/v1/operator/raft/configuration", &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&answer);
    }
    output::table(&peer_rows(&decode(&answer)?, output::is_wide()))
}

fn peer_rows(configuration: &RaftConfigurationResponse, is_wide: bool) -> Vec<Vec<String>> {
    let mut header = row(["Node", "ID", "Address", "State", "Voter", "RaftProtocol"]);
    header.extend(is_wide.then(|| "LastIndex".to_owned()));
    let mut rows = vec![header];
    for server in &configuration.servers {
        let state = if server.leader { "leader" } else { "follower" };
        let mut cells = row([
            &server.node,
            &server.id,
            &server.address,
            state,
            &server.voter.to_string(),
            &server.protocol_version,
        ]);
        if is_wide {
            cells.push(
                server
                    .last_index
                    .map(|index| index.to_string())
                    .unwrap_or_default(),
            );
        }
        for cell in cells.iter_mut().filter(|cell| cell.is_empty()) {
            cell.push_str("unknown");
        }
        rows.push(cells);
    }
    rows
}

async fn remove_peer(client: AgentHttpClient, args: &RemovePeerArgs) -> CliResult {
    let (name, value) = match (&args.id, &args.address) {
        (Some(id), None) => ("id", id),
        (None, Some(address)) => ("address", address),
        _ => {
            return Err(CliFailure::new(
                CliExit::Negative,
                "Error removing peer: an address or id is required for the peer to remove, and not both",
            ));
        }
    };
    client
        .call(
            Method::DELETE,
            "/v1/operator/raft/peer",
            &[(name, value)],
            Bytes::new(),
        )
        .await?;
    output::print_result(
        client.format(),
        format!("Removed peer with {name} \"{value}\""),
        json!({name: value, "done": "removed"}),
    )
}

async fn transfer(client: AgentHttpClient, args: &TransferLeaderArgs) -> CliResult {
    let query: Vec<(&str, &str)> = args.id.iter().map(|id| ("id", id.as_str())).collect();
    let answer = client
        .call(
            Method::POST,
            "/v1/operator/raft/transfer-leader",
            &query,
            Bytes::new(),
        )
        .await?
        .json()?;
    if decode::<LeaderTransferResponse>(&answer)?.success == Some(false) {
        return Err(CliFailure::new(
            CliExit::Negative,
            "Leadership was not transferred",
        ));
    }
    output::print_result(client.format(), "Success", answer)
}

const AUTOPILOT: &str = "/v1/operator/autopilot/configuration";

async fn get_config(client: AgentHttpClient) -> CliResult {
    let answer = client.get(AUTOPILOT, &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&answer);
    }
    output::lines(settings_lines(&decode(&answer)?))
}

/// Formats the autopilot settings as Consul does, with unquoted durations.
fn settings_lines(settings: &AutopilotSettingsResponse) -> [String; 8] {
    [
        format!("CleanupDeadServers = {}", settings.cleanup_dead_servers),
        format!("LastContactThreshold = {}", settings.last_contact_threshold),
        format!("MaxTrailingLogs = {}", settings.max_trailing_logs),
        format!("MinQuorum = {}", settings.min_quorum),
        format!(
            "ServerStabilizationTime = {}",
            settings.server_stabilization_time
        ),
        format!("RedundancyZoneTag = {:?}", settings.redundancy_zone_tag),
        format!(
            "DisableUpgradeMigration = {}",
            settings.disable_upgrade_migration
        ),
        format!("UpgradeVersionTag = {:?}", settings.upgrade_version_tag),
    ]
}

/// Rejects Consul Enterprise settings that are set to a non-default value.
fn refuse_enterprise(args: &SetConfigArgs) -> CliResult {
    let text = |given: &Option<String>| given.as_ref().is_some_and(|text| !text.is_empty());
    let refused = [
        ("-redundancy-zone-tag", text(&args.redundancy_zone_tag)),
        ("-upgrade-version-tag", text(&args.upgrade_version_tag)),
        (
            "-disable-upgrade-migration",
            args.disable_upgrade_migration == Some(true),
        ),
    ];
    match refused.into_iter().find(|(_, given)| *given) {
        Some((name, _)) => Err(CliFailure::usage(format!(
            "{name} has no effect in weft; remove it"
        ))),
        None => Ok(()),
    }
}

async fn set_config(client: AgentHttpClient, args: &SetConfigArgs) -> CliResult {
    refuse_enterprise(args)?;
    let mut config = client.get(AUTOPILOT, &[]).await?;
    let index = decode::<AutopilotSettingsResponse>(&config)?
        .modify_index
        .to_string();
    let change = AutopilotSettingsChange {
        cleanup_dead_servers: args.cleanup_dead_servers,
        last_contact_threshold: args.last_contact_threshold.as_deref(),
        max_trailing_logs: args.max_trailing_logs,
        min_quorum: args.min_quorum,
        server_stabilization_time: args.server_stabilization_time.as_deref(),
    };
    change.apply_to(&mut config);
    let answer = client
        .put(AUTOPILOT, &[("cas", &index)], config.to_string())
        .await?;
    if answer.text() == "true" {
        output::print_result(client.format(), "Configuration updated!", config)
    } else {
        Err(CliFailure::new(
            CliExit::Negative,
            "Configuration could not be atomically updated, please try again",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raft_peers_render_as_table_rows() {
        let response = json!({"Servers": [
            {"ID": "3c1b", "Node": "s1", "Address": "10.0.0.1:8300", "Leader": true, "ProtocolVersion": "3", "Voter": true, "LastIndex": 42},
            {"ID": "4d2c", "Node": "", "Address": "10.0.0.2:8300", "Leader": false, "ProtocolVersion": "", "Voter": false},
        ]});
        let line = |number: usize, is_wide| {
            peer_rows(&decode(&response).unwrap(), is_wide)[number].join(" ")
        };
        assert_eq!(line(1, true), "s1 3c1b 10.0.0.1:8300 leader true 3 42");
        assert_eq!(
            line(2, false),
            "unknown 4d2c 10.0.0.2:8300 follower false unknown"
        );
    }

    #[test]
    fn autopilot_state_and_usage_render_as_table_rows() {
        let state = json!({"Servers": {"3c1b": {"ID": "3c1b", "Name": "s1", "Address": "10.0.0.1:8300", "NodeStatus": "alive",
            "Version": "1.22.0", "LastContact": "0s", "LastTerm": 2, "LastIndex": 42, "Healthy": true, "StableSince": "T1", "Status": "leader"}}});
        let rows = state_rows(&decode(&state).unwrap(), true);
        assert_eq!(
            rows[1].join(" "),
            "s1 3c1b 10.0.0.1:8300 leader alive true 0s 42 T1 2 1.22.0"
        );
        let usage = json!({"Usage": {"dc1": {"Nodes": 3, "Services": 4, "ServiceInstances": 9, "BillableServiceInstances": 2,
            "ConnectServiceInstances": {"connect-proxy": 5, "mesh-gateway": 1}}}});
        assert_eq!(
            usage_rows(&decode(&usage).unwrap())[1].join(" "),
            "dc1 3 4 9 2 6"
        );
    }

    #[test]
    fn autopilot_update_preserves_unspecified_settings() {
        let mut config = json!({"CleanupDeadServers": true, "LastContactThreshold": "200ms", "MaxTrailingLogs": 250,
            "MinQuorum": 0, "ServerStabilizationTime": "10s", "RedundancyZoneTag": "", "Newer": null});
        let change = AutopilotSettingsChange {
            cleanup_dead_servers: None,
            last_contact_threshold: Some("1s"),
            max_trailing_logs: None,
            min_quorum: Some(3),
            server_stabilization_time: None,
        };
        change.apply_to(&mut config);
        assert_eq!(config.get("Newer"), Some(&Value::Null));
        let expected = [
            "CleanupDeadServers = true",
            "LastContactThreshold = 1s",
            "MaxTrailingLogs = 250",
            "MinQuorum = 3",
            "ServerStabilizationTime = 10s",
            r#"RedundancyZoneTag = """#,
            "DisableUpgradeMigration = false",
            r#"UpgradeVersionTag = """#,
        ];
        assert_eq!(settings_lines(&decode(&config).unwrap()), expected);
    }
}
