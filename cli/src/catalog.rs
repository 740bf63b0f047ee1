//! `weft catalog nodes|services|datacenters`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use weft_api::catalog::{CatalogNodeEntry, NodeServicesResponse};
use weft_proto::service_name::{ServiceName, WILDCARD};

use super::catalog_names;
use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::{CliFailure, CliResult};
use super::output::{self, OutputFormat, key_value_list, note, row};
use super::service_names::locate;

/// The tags of each service, as in `/v1/catalog/services`.
type ServiceTagsResponse = BTreeMap<String, Vec<String>>;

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
    /// List nodes; `weft nodes` also shows their health
    #[command(
        after_help = "Examples:\n  weft catalog nodes -detailed\n  weft catalog nodes -service=web -node-meta=rack=r2"
    )]
    Nodes(CatalogNodesArgs),
    /// List the names of services; `weft services list` also shows their health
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
    output::lines(decode::<Vec<String>>(&answer)?)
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
    let mut nodes: Vec<(CatalogNodeEntry, Value)> = client.get_items(&path, &query).await?;
    // List each node once, even if it runs several instances of the service.
    let mut seen = BTreeSet::new();
    nodes.retain(|(node, _)| seen.insert(node.node.clone()));
    if args.near.is_none() {
        nodes.sort_by(|(a, _), (b, _)| a.node.cmp(&b.node));
    }
    let (nodes, originals): (Vec<_>, Vec<_>) = nodes.into_iter().unzip();
    if client.format() == OutputFormat::Json {
        return output::json(&originals.into());
    }
    if nodes.is_empty() {
        note_no_match(&client, "nodes");
        if let Some(service) = args.service.as_deref() {
            catalog_names::warn_if_unknown(&client, &[&client.key(service)]).await;
        }
        return Ok(());
    }
    output::table(&node_rows(&nodes, args.detailed || output::is_wide()))
}

/// Prints Consul's "no match" message, unless the result is probably empty because of ACLs. Consul does not treat an
/// empty result as a failure, and scripts rely on that.
fn note_no_match(client: &AgentHttpClient, what: &str) {
    if client.empty_result_explanation().is_none() {
        note!("No {what} match the given query - try expanding your search.");
    }
}

fn node_rows(nodes: &[CatalogNodeEntry], is_detailed: bool) -> Vec<Vec<String>> {
    let mut rows = vec![row(["Node", "ID", "Address", "DC"])];
    if is_detailed {
        rows[0].extend(row(["TaggedAddresses", "Meta"]));
    }
    for node in nodes {
        let id_length = if is_detailed { usize::MAX } else { 8 };
        let id: String = node.id.chars().take(id_length).collect();
        let mut cells = row([&node.node, &id, &node.address, &node.datacenter]);
        if is_detailed {
            cells.push(key_value_list(&node.tagged_addresses, ", "));
            cells.push(key_value_list(&node.meta, ", "));
        }
        rows.push(cells);
    }
    rows
}

async fn services(client: AgentHttpClient, args: &CatalogServicesArgs) -> CliResult {
    let pairs = node_meta_query(&args.node_meta)?;
    let query: Vec<(&str, &str)> = pairs
        .iter()
        .map(|pair| ("node-meta", pair.as_str()))
        .collect();
    let response = match &args.node {
        Some(node) => {
            let path = format!("/v1/catalog/node/{node}");
            let node = client.get_as(&path, &query).await?;
            serde_json::json!(services_of_node(&node, client.namespace()))
        }
        None => client.get("/v1/catalog/services", &query).await?,
    };
    if client.format() == OutputFormat::Json {
        return output::json(&response);
    }
    let shows_tags = args.tags || output::is_wide();
    let rows: Vec<Vec<String>> = decode::<ServiceTagsResponse>(&response)?
        .into_iter()
        .map(|(name, tags)| {
            // Without tags there is no second column to align.
            if shows_tags && !tags.is_empty() {
                vec![name, tags.join(",")]
            } else {
                vec![name]
            }
        })
        .collect();
    if rows.is_empty() {
        note_no_match(&client, "services");
        if let Some(node) = &args.node {
            catalog_names::warn_if_unknown_node(&client, node).await;
        }
        return Ok(());
    }
    output::table_with_gap(&rows, 6)
}

fn services_of_node(node: &NodeServicesResponse, namespace: &str) -> ServiceTagsResponse {
    let mut services = ServiceTagsResponse::new();
    for instance in node.services.values() {
        let name = match namespace {
            WILDCARD => ServiceName::new(&instance.namespace, &instance.service).key(),
            _ => instance.service.as_str().into(),
        };
        let tags = services.entry(name.into_owned()).or_default();
        for tag in &instance.tags {
            if !tags.contains(tag) {
                tags.push(tag.clone());
            }
        }
    }
    services
}
