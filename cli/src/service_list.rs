//! `weft services list`.

use std::collections::BTreeSet;

use serde::Serialize;
use weft_proto::service_name::ServiceName;

use super::catalog_names::closest_name;
use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::inventory::{ClusterInventory, ServiceOverview, summarize_services};
use super::output::{self, OutputFormat, abbreviated_list, cell, key_value_list, note, row};
use super::service_names::locate;
use super::traffic_rates::{ClusterTraffic, TrafficRates};

/// Maximum number of nodes listed per service with `-o wide`.
const NODES_SHOWN: usize = 5;

#[derive(clap::Args)]
pub(crate) struct ServiceListArgs {
    /// List the instances of this service, as NAME or NAMESPACE/NAME
    service: Option<String>,
    /// Also list sidecar proxies
    #[arg(long)]
    sidecars: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// A service and its request rates over the last minute.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ServiceWithTraffic {
    #[serde(flatten)]
    pub(crate) summary: ServiceOverview,
    /// Request rates, or `None` if they are unknown or the service has no proxy to measure them.
    pub(crate) traffic: Option<TrafficRates>,
}

impl ServiceWithTraffic {
    pub(crate) fn new(summary: ServiceOverview, traffic: Option<&ClusterTraffic>) -> Self {
        let has_proxy = !summary.kind.is_empty() && summary.kind != "connect-proxy"
            || summary
                .instances
                .iter()
                .any(|instance| instance.has_sidecar);
        let traffic = traffic.map(|traffic| traffic.received_by(&summary.name));
        Self {
            traffic: traffic.filter(|rates| has_proxy || rates.requests > 0),
            summary,
        }
    }
}

pub(crate) fn run(args: &ServiceListArgs) -> CliResult {
    super::with_client(&args.client, async |client: AgentHttpClient| {
        match &args.service {
            Some(service) => list_instances(&client, crate::require_path_segment(service)?).await,
            None => list_services(&client, args.sidecars).await,
        }
    })
}

async fn list_services(client: &AgentHttpClient, lists_sidecars: bool) -> CliResult {
    crate::namespace_lookup::require_selected(client).await?;
    let inventory = ClusterInventory::read(client).await?;
    let summaries = summarize_services(&inventory.nodes, lists_sidecars);
    let traffic = if summaries.is_empty() {
        None
    } else {
        read_traffic(client).await
    };
    let services: Vec<ServiceWithTraffic> = summaries
        .into_iter()
        .map(|summary| ServiceWithTraffic::new(summary, traffic.as_ref()))
        .collect();
    inventory.note_limitations();
    match client.format() {
        OutputFormat::Json => output::serialized(&services),
        OutputFormat::Table => output::table(&service_rows(&services, output::is_wide())),
    }
}

/// Fetches the traffic rates. On failure, prints a note and returns `None`, because the service list is still useful
/// without rates.
async fn read_traffic(client: &AgentHttpClient) -> Option<ClusterTraffic> {
    match ClusterTraffic::read(client).await {
        Ok(traffic) => {
            for gap in &traffic.gaps {
                note!("note: the rates are incomplete: {gap}");
            }
            Some(traffic)
        }
        Err(failure) => {
            note!("note: the rates are unknown: {failure}");
            None
        }
    }
}

pub(crate) fn service_rows(services: &[ServiceWithTraffic], is_wide: bool) -> Vec<Vec<String>> {
    let mut rows = vec![
        [
            row(["Service", "Status", "Instances"]),
            row(TrafficRates::HEADERS),
        ]
        .concat(),
    ];
    if is_wide {
        rows[0].extend(row(["Kind", "Sidecars", "Tags", "Nodes"]));
    }
    for ServiceWithTraffic { summary, traffic } in services {
        let instances = format!("{}/{}", summary.healthy_instances, summary.total_instances);
        let mut cells = row([&summary.name, summary.status.name(), &instances]);
        cells.extend(traffic.map_or(["-"; 3].map(str::to_owned), TrafficRates::cells));
        if is_wide {
            let instances = summary.instances.iter();
            let tags: BTreeSet<&str> = instances
                .clone()
                .flat_map(|instance| &instance.tags)
                .map(String::as_str)
                .collect();
            let nodes: BTreeSet<&str> = instances
                .clone()
                .map(|instance| instance.node.as_str())
                .collect();
            cells.push(cell(&summary.kind));
            cells.push(
                instances
                    .filter(|instance| instance.has_sidecar)
                    .count()
                    .to_string(),
            );
            cells.push(cell(Vec::from_iter(tags).join(",")));
            cells.push(abbreviated_list(&Vec::from_iter(nodes), NODES_SHOWN));
        }
        rows.push(cells);
    }
    rows
}

async fn list_instances(client: &AgentHttpClient, argument: &str) -> CliResult {
    let (_, key) = locate(client, argument).await;
    // Read all namespaces, so that an error can suggest a service from another namespace.
    let inventory = ClusterInventory::read(&client.without_namespace()).await?;
    let services = summarize_services(&inventory.nodes, true);
    let Some(service) = services
        .iter()
        .find(|service| service.name.eq_ignore_ascii_case(&key))
    else {
        return Err(unknown_service(&key, &services, inventory.is_filtered));
    };
    inventory.note_limitations();
    match client.format() {
        OutputFormat::Json => output::serialized(&service.instances),
        OutputFormat::Table => output::table(&instance_rows(service, output::is_wide())),
    }
}

/// Returns the most similar service name, falling back to a service with the same name in another namespace.
pub(crate) fn closest_service<'a>(key: &str, services: &'a [ServiceOverview]) -> Option<&'a str> {
    let mut names = services.iter().map(|service| service.name.as_str());
    let without_namespace = ServiceName::parse(key).name();
    closest_name(key, names.clone())
        .or_else(|| names.find(|name| ServiceName::parse(name).name() == without_namespace))
}

fn unknown_service(key: &str, services: &[ServiceOverview], is_filtered: bool) -> CliFailure {
    let message = if is_filtered {
        format!("no service {key} in the catalog, or ACLs hide the service from this token")
    } else {
        format!("no service {key} in the catalog")
    };
    CliFailure::new(CliExit::NotFound, message).hint(match closest_service(key, services) {
        Some(closest) => format!("did you mean {closest}?"),
        None => "`weft services list` shows all services".to_owned(),
    })
}

fn instance_rows(service: &ServiceOverview, is_wide: bool) -> Vec<Vec<String>> {
    let mut rows = vec![row(["Instance", "Node", "Address", "Port", "Status"])];
    if is_wide {
        rows[0].extend(row(["Sidecar", "Tags", "Meta"]));
    }
    rows[0].push("Problem".to_owned());
    for instance in &service.instances {
        let port = Some(instance.port).filter(|port| *port != 0);
        let port = cell(port.map(|port| port.to_string()).unwrap_or_default());
        let mut cells = row([
            &instance.id,
            &instance.node,
            &instance.address,
            &port,
            instance.status.name(),
        ]);
        if is_wide {
            cells.push(if instance.has_sidecar { "yes" } else { "no" }.to_owned());
            cells.push(cell(instance.tags.join(",")));
            cells.push(cell(key_value_list(&instance.meta, ",")));
        }
        cells.push(cell(instance.problem.clone().unwrap_or_default()));
        rows.push(cells);
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inventory::sample_nodes;

    #[test]
    fn service_without_proxy_shows_dash_instead_of_zero_rate() {
        let traffic = ClusterTraffic::default();
        let services: Vec<_> = summarize_services(&sample_nodes(), false)
            .into_iter()
            .map(|summary| ServiceWithTraffic::new(summary, Some(&traffic)))
            .collect();
        let rows = service_rows(&services, true);
        assert_eq!(rows[3].join(" "), "shop/db critical 0/1 - - - - 0 - vm1");
        assert_eq!(rows[4].join(" "), "web degraded 1/2 0 - - - 1 v1 vm1, vm2");
    }

    #[test]
    fn instance_row_shows_failing_check() {
        let services = summarize_services(&sample_nodes(), false);
        assert_eq!(
            instance_rows(&services[2], false)[1].join(" "),
            "db vm1 10.0.1.1 5432 critical TCP: connection refused"
        );
    }

    #[test]
    fn suggestions_include_other_namespaces() {
        let services = summarize_services(&sample_nodes(), false);
        assert_eq!(closest_service("wbe", &services), Some("web"));
        assert_eq!(closest_service("db", &services), Some("shop/db"));
        assert_eq!(closest_service("invoices", &services), None);
    }
}
