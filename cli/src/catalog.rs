//! `weft catalog nodes|services|datacenters`.

use serde_json::Value;
use weft_proto::service_name::WILDCARD;

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliFailure, CliResult};
use super::output::{self, OutputFormat, field_text, note, row};
use super::service_names::{key_of, locate};

/// List nodes, services and datacenters in the catalog
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft catalog services -tags\n  weft catalog nodes -service=web"
)]
pub struct CatalogArgs {
    #[command(subcommand)]
    what: CatalogSubcommand,
}

#[derive(clap::Subcommand)]
enum CatalogSubcommand {
    /// List the known datacenters
    #[command(
        after_help = "Examples:\n  weft catalog datacenters\n  weft catalog datacenters -o json"
    )]
    Datacenters(DatacentersArgs),
    /// List nodes
    #[command(
        after_help = "Examples:\n  weft catalog nodes -detailed\n  weft catalog nodes -service=web -node-meta=rack=r2"
    )]
    Nodes(CatalogNodesArgs),
    /// List services
    #[command(
        after_help = "Examples:\n  weft catalog services -tags\n  weft catalog services -node=vm-7\n  weft catalog services -namespace='*'"
    )]
    Services(CatalogServicesArgs),
}

#[derive(clap::Args)]
struct DatacentersArgs {
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct CatalogNodesArgs {
    /// Also show tagged addresses and metadata
    #[arg(long)]
    detailed: bool,
    /// Only nodes with an instance of this service
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
    /// Only nodes with this metadata, key=value; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    node_meta: Vec<String>,
    /// Sort by distance from this node
    #[arg(long, value_name = "NODE")]
    near: Option<String>,
    /// Filter expression evaluated by the agent
    #[arg(long, value_name = "EXPRESSION")]
    filter: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct CatalogServicesArgs {
    /// Only services of this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Only services of nodes with this metadata, key=value; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    node_meta: Vec<String>,
    /// Show each service's tags
    #[arg(long)]
    tags: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: CatalogArgs) -> CliResult {
    match args.what {
        CatalogSubcommand::Datacenters(args) => super::with_client(&args.client, datacenters),
        CatalogSubcommand::Nodes(args) => {
            super::with_client(&args.client, |client| nodes(client, &args))
        }
        CatalogSubcommand::Services(args) => {
            super::with_client(&args.client, |client| services(client, &args))
        }
    }
}

/// Converts `key=value` to the API's `key:value`.
fn node_meta_query(pairs: &[String]) -> Result<Vec<String>, CliFailure> {
    let convert = |pair: &String| match pair.split_once('=') {
        Some((key, value)) => Ok(format!("{key}:{value}")),
        None => Err(CliFailure::usage(format!(
            "-node-meta {pair:?} is not key=value"
        ))),
    };
    pairs.iter().map(convert).collect()
}

async fn datacenters(client: AgentHttpClient) -> CliResult {
    let answer = client.get("/v1/catalog/datacenters", &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&answer);
    }
    let names: Vec<&str> = answer
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    output::lines(names)
}

async fn nodes(client: AgentHttpClient, args: &CatalogNodesArgs) -> CliResult {
    let pairs = node_meta_query(&args.node_meta)?;
    let mut query: Vec<(&str, &str)> = pairs
        .iter()
        .map(|pair| ("node-meta", pair.as_str()))
        .collect();
    query.extend(args.near.as_deref().map(|near| ("near", near)));
    query.extend(args.filter.as_deref().map(|filter| ("filter", filter)));
    let (client, path) = match &args.service {
        Some(service) => {
            let (client, key) = locate(&client, service).await;
            (client, format!("/v1/catalog/service/{key}"))
        }
        None => (client, "/v1/catalog/nodes".into()),
    };
    let answer = client.get(&path, &query).await?;
    let mut nodes: Vec<Value> = answer.as_array().cloned().unwrap_or_default();
    // Two instances on one node are one node.
    let mut seen = std::collections::BTreeSet::new();
    nodes.retain(|node| seen.insert(field_text(node, "Node")));
    if args.near.is_none() {
        nodes.sort_by_cached_key(|node| field_text(node, "Node"));
    }
    if client.format() == OutputFormat::Json {
        return output::json(&nodes.into());
    }
    if nodes.is_empty() {
        // No failure in Consul, and scripts rely on that.
        note!("No nodes match the given query - try expanding your search.");
        return Ok(());
    }
    output::table(&if args.detailed {
        detailed_node_rows(&nodes)
    } else {
        node_rows(&nodes)
    })
}

fn node_rows(nodes: &[Value]) -> Vec<Vec<String>> {
    let mut rows = vec![row(["Node", "ID", "Address", "DC"])];
    for node in nodes {
        let id: String = field_text(node, "ID").chars().take(8).collect();
        rows.push(vec![
            field_text(node, "Node"),
            id,
            field_text(node, "Address"),
            field_text(node, "Datacenter"),
        ]);
    }
    rows
}

fn detailed_node_rows(nodes: &[Value]) -> Vec<Vec<String>> {
    let mut rows = vec![row([
        "Node",
        "ID",
        "Address",
        "DC",
        "TaggedAddresses",
        "Meta",
    ])];
    for node in nodes {
        let meta = if node["NodeMeta"].is_object() {
            &node["NodeMeta"]
        } else {
            &node["Meta"]
        };
        let names = ["Node", "ID", "Address", "Datacenter"];
        let mut cells: Vec<String> = names.iter().map(|name| field_text(node, name)).collect();
        cells.extend([pairs(&node["TaggedAddresses"]), pairs(meta)]);
        rows.push(cells);
    }
    rows
}

fn pairs(map: &Value) -> String {
    let all = map.as_object().into_iter().flatten();
    all.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()))
        .collect::<Vec<_>>()
        .join(", ")
}

async fn services(client: AgentHttpClient, args: &CatalogServicesArgs) -> CliResult {
    let pairs = node_meta_query(&args.node_meta)?;
    let query: Vec<(&str, &str)> = pairs
        .iter()
        .map(|pair| ("node-meta", pair.as_str()))
        .collect();
    let services = match &args.node {
        Some(node) => services_of_node(
            &client
                .get(&format!("/v1/catalog/node/{node}"), &query)
                .await?,
            client.namespace(),
        ),
        None => client.get("/v1/catalog/services", &query).await?,
    };
    if client.format() == OutputFormat::Json {
        return output::json(&services);
    }
    let mut rows = Vec::new();
    for (name, tags) in services.as_object().into_iter().flatten() {
        let tags: Vec<&str> = tags
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect();
        // Without tags there is no second column to align.
        rows.push(if args.tags && !tags.is_empty() {
            vec![name.clone(), tags.join(",")]
        } else {
            vec![name.clone()]
        });
    }
    if rows.is_empty() {
        note!("No services match the given query - try expanding your search.");
        return Ok(());
    }
    output::table_with_gap(&rows, 6)
}

/// Converts a node's services to the format of `/v1/catalog/services`: names with their tags.
fn services_of_node(answer: &Value, namespace: &str) -> Value {
    let mut out: std::collections::BTreeMap<String, Vec<Value>> = std::collections::BTreeMap::new();
    for service in answer["Services"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(_, service)| service)
    {
        let name = match namespace {
            WILDCARD => key_of(service, "Service"),
            _ => field_text(service, "Service"),
        };
        let tags = out.entry(name).or_default();
        for tag in service["Tags"].as_array().into_iter().flatten() {
            if !tags.contains(tag) {
                tags.push(tag.clone());
            }
        }
    }
    serde_json::json!(out)
}
