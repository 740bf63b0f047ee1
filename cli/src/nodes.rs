//! `weft nodes`.

use weft_api::agent::members::GossipMemberEntry;

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::CliResult;
use super::inventory::{ClusterInventory, NodeSummary, summarize_nodes};
use super::output::{self, OutputFormat, abbreviated_list, cell, key_value_list, row};

/// Maximum number of services listed per node. `-o wide` lists all services.
const SERVICES_SHOWN: usize = 3;

/// List the nodes of the cluster with their role, health and services
///
/// The status is healthy, warning, critical or maintenance according to the node's own checks, failed if its agent is
/// unreachable, and unchecked if the node has neither an agent nor a check. Sidecar proxies are not counted as instances.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft nodes\n  weft nodes -o wide")]
pub struct NodeListArgs {
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: NodeListArgs) -> CliResult {
    super::with_client(&args.client, list)
}

async fn list(client: AgentHttpClient) -> CliResult {
    crate::namespace_lookup::require_selected(&client).await?;
    let inventory = ClusterInventory::read(&client).await?;
    // Ignore errors: the member list is needed only for versions, which are then shown as unknown.
    let members: Vec<GossipMemberEntry> = client
        .without_namespace()
        .get_as("/v1/agent/members", &[])
        .await
        .unwrap_or_default();
    let nodes = summarize_nodes(&inventory.nodes, &members);
    inventory.note_limitations();
    match client.format() {
        OutputFormat::Json => output::serialized(&nodes),
        OutputFormat::Table => output::table(&rows(&nodes, output::is_wide())),
    }
}

fn rows(nodes: &[NodeSummary], is_wide: bool) -> Vec<Vec<String>> {
    let mut rows = vec![row([
        "Node",
        "Address",
        "Role",
        "Status",
        "Version",
        "Instances",
        "Services",
    ])];
    if is_wide {
        rows[0].extend(row(["ID", "Meta", "Problem"]));
    }
    let services_shown = if is_wide { usize::MAX } else { SERVICES_SHOWN };
    for node in nodes {
        let mut cells = row([&node.name, &node.address, node.role, node.status.name()]);
        cells.push(cell(node.version.clone().unwrap_or_default()));
        cells.push(format!(
            "{}/{}",
            node.healthy_instances, node.total_instances
        ));
        cells.push(cell(abbreviated_list(&node.services, services_shown)));
        if is_wide {
            cells.push(cell(&node.id));
            cells.push(cell(key_value_list(&node.meta, ",")));
            cells.push(cell(node.problem.clone().unwrap_or_default()));
        }
        rows.push(cells);
    }
    rows
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::inventory::sample_nodes;

    #[test]
    fn node_version_is_read_from_member_with_matching_id() {
        let member = |name: &str, id: &str| json!({"Name": name, "Tags": {"id": id, "build": "1.22.0:weft-0.3.0"}});
        let members: Vec<GossipMemberEntry> =
            weft_api::decode(&json!([member("s1", "1"), member("vm1", "9")])).unwrap();
        let rows = rows(&summarize_nodes(&sample_nodes(), &members), false);
        assert_eq!(
            rows[1].join(" "),
            "s1 10.0.0.1 server healthy 0.3.0 1/1 consul"
        );
        assert_eq!(
            rows[2].join(" "),
            "vm1 10.0.0.2 client healthy - 2/3 job, shop/db, web"
        );
    }
}
