//! `weft rtt`: estimates the round-trip time between two nodes from their network coordinates.

use serde::Deserialize;
use weft_api::coordinates::{DatacenterCoordinatesEntry, NodeCoordinateEntry};
use weft_proto::coordinate::Coordinate;

use super::absent_objects::similar_name;
use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat};

/// Estimate the round-trip time between two nodes
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft rtt db-1 web-1\n  weft rtt -wan s1.dc1 s2.dc1")]
pub struct RttArgs {
    /// Use WAN coordinates; the nodes are servers of any datacenter, written as NODE.DATACENTER
    #[arg(long)]
    wan: bool,
    /// One or two nodes; the second node defaults to the agent's node
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

/// The part of `/v1/agent/self` that identifies the agent.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RttAgentSelf {
    config: RttAgentConfig,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RttAgentConfig {
    node_name: String,
    datacenter: String,
}

pub fn run(args: RttArgs) -> CliResult {
    if !(1..=2).contains(&args.nodes.len()) {
        return Err(CliFailure::usage("One or two node names must be specified"));
    }
    super::with_client(&args.client, |client| rtt(client, &args))
}

async fn rtt(client: AgentHttpClient, args: &RttArgs) -> CliResult {
    let first = args.nodes[0].clone();
    let second = match args.nodes.get(1) {
        Some(node) => node.clone(),
        None => own_name(&client, args.wan).await?,
    };
    let known = if args.wan {
        in_datacenters(&client, &[&first, &second]).await?
    } else {
        let nodes: Vec<_> = client.get_as("/v1/coordinate/nodes", &[]).await?;
        named(&nodes, "")
    };
    let milliseconds = find(&known, &first)?.distance(&find(&known, &second)?) * 1e3;
    let pool = if args.wan { "WAN" } else { "LAN" };
    if client.format() == OutputFormat::Json {
        return output::json(&serde_json::json!({
            "Nodes": [first, second],
            "Pool": pool,
            "Milliseconds": milliseconds,
        }));
    }
    output::line(format!(
        "Estimated {first} <-> {second} rtt: {milliseconds:.3} ms (using {pool} coordinates)"
    ))
}

fn find(known: &[(String, Coordinate)], node: &str) -> Result<Coordinate, CliFailure> {
    if let Some((_, coordinate)) = known
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(node))
    {
        return Ok(*coordinate);
    }
    // Always mention the delay. A new node has no coordinate yet, and its name may merely resemble another node's name.
    let delay = "a node gets a coordinate about ten seconds after its agent has joined";
    let hint = match similar_name(node, known.iter().map(|(name, _)| name.as_str())) {
        Some(name) => format!("did you mean {name}? Otherwise, {delay}"),
        None => delay.to_owned(),
    };
    let message = format!("Could not find a coordinate for node {node:?}");
    Err(CliFailure::new(CliExit::NotFound, message).hint(hint))
}

async fn own_name(client: &AgentHttpClient, wan: bool) -> Result<String, CliFailure> {
    let RttAgentSelf { config } = client.get_as("/v1/agent/self", &[]).await?;
    Ok(if wan {
        format!("{}.{}", config.node_name, config.datacenter)
    } else {
        config.node_name
    })
}

async fn in_datacenters(
    client: &AgentHttpClient,
    nodes: &[&str],
) -> Result<Vec<(String, Coordinate)>, CliFailure> {
    if nodes.iter().any(|node| !node.contains('.')) {
        return Err(CliFailure::usage(
            "Node names must be specified as <node name>.<datacenter> with -wan",
        ));
    }
    let datacenters: Vec<DatacenterCoordinatesEntry> =
        client.get_as("/v1/coordinate/datacenters", &[]).await?;
    Ok(datacenters
        .iter()
        .flat_map(|entry| named(&entry.coordinates, &format!(".{}", entry.datacenter)))
        .collect())
}

/// Returns each node's name, with `suffix` appended, and its coordinate. Skips coordinates with an unexpected number of
/// dimensions.
fn named(nodes: &[NodeCoordinateEntry], suffix: &str) -> Vec<(String, Coordinate)> {
    let convert = |entry: &NodeCoordinateEntry| {
        let coordinate = Coordinate {
            vector: entry.coord.vector.as_slice().try_into().ok()?,
            error: entry.coord.error,
            adjustment: entry.coord.adjustment,
            height: entry.coord.height,
        };
        Some((format!("{}{suffix}", entry.node), coordinate))
    };
    nodes.iter().filter_map(convert).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coordinate_lookup_ignores_case_and_skips_invalid_coordinates() {
        let response = serde_json::json!([
            {"Node": "web-1", "Coord": {"Vec": [0.5, 0, 0, 0, 0, 0, 0, 0], "Error": 1.5, "Adjustment": -0.25, "Height": 1e-5}},
            {"Node": "db-1", "Coord": {"Vec": [0.5]}},
        ]);
        let known = named(&weft_api::decode::<Vec<_>>(&response).unwrap(), ".dc1");
        let web = find(&known, "WEB-1.dc1").unwrap();
        assert_eq!(
            [web.vector[0], web.error, web.adjustment, web.height],
            [0.5, 1.5, -0.25, 1e-5]
        );
        assert!(find(&known, "db-1.dc1").is_err());
        let misspelled = format!("{:?}", find(&known, "wbe-1.dc1").unwrap_err());
        assert!(
            misspelled.contains("did you mean web-1.dc1?"),
            "{misspelled}"
        );
    }
}
