//! `weft services export|exported-services|imported-services`.
//!
//! `export` edits the `exported-services` config entry, from which the servers derive the exports.
//!
//! See Consul docs, "Commands: Services".

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use weft_api::mesh::peering::{ExportedServiceEntry, ImportedServiceEntry};
use weft_catalog::filter::{self, Selectable, SelectedValue, SelectorType};
use weft_proto::service_name::ServiceName;

use super::catalog_names;
use super::client::{AgentHttpClient, ClientArgs, decode};
use super::config_entry;
use super::expose::member_list;
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, note, row};
use super::peering::peer_spelling_hint;
use super::proxy_wait::ProxyWaitArgs;
use super::service_names::set_name;

/// API path of the config entry that lists all exported services.
const ENTRY: &str = "/v1/config/exported-services/default";

#[derive(clap::Args)]
pub(super) struct ExportArgs {
    /// Name of the service; * for all
    #[arg(long)]
    name: Option<String>,
    /// Peers that may use the service, separated by commas
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    consumer_peers: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
pub(super) struct PeeredServicesArgs {
    /// Show only services that match this filter expression
    #[arg(long, value_name = "EXPRESSION")]
    filter: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) fn export(args: &ExportArgs) -> CliResult {
    super::with_client(&args.client, |client| add_export(client, args))
}

pub(super) fn exported(args: &PeeredServicesArgs) -> CliResult {
    super::with_client(&args.client, |client| async move {
        let services = filtered::<ExportedServiceRow>(&client, args, "/v1/exported-services");
        let services = services.await?;
        if services.is_empty() {
            return print_none(&client, "No exported services found");
        }
        let cells = services.iter().map(|service| {
            let peers = service.peers.join(", ");
            vec![service.name.clone(), peers]
        });
        let values = services.iter().map(|service| service.value.clone());
        print(&client, ["Service", "Consumer Peers"], cells, values)
    })
}

pub(super) fn imported(args: &PeeredServicesArgs) -> CliResult {
    super::with_client(&args.client, |client| async move {
        let services = filtered::<ImportedServiceRow>(&client, args, "/v1/imported-services");
        let services = services.await?;
        if services.is_empty() {
            return print_none(&client, "No imported services found");
        }
        let cells = services
            .iter()
            .map(|service| vec![service.name.clone(), service.peer.clone()]);
        let values = services.iter().map(|service| service.value.clone());
        print(&client, ["Service", "Source Peer"], cells, values)
    })
}

fn print_none(client: &AgentHttpClient, text: &str) -> CliResult {
    output::print_result(client.format(), text, json!([]))
}

fn print(
    client: &AgentHttpClient,
    head: [&str; 2],
    cells: impl Iterator<Item = Vec<String>>,
    values: impl Iterator<Item = Value>,
) -> CliResult {
    match client.format() {
        OutputFormat::Json => output::json(&values.collect()),
        OutputFormat::Table => {
            let rows: Vec<_> = std::iter::once(row(head)).chain(cells).collect();
            output::table(&rows)
        }
    }
}

/// Fetches a list and applies `-filter` on the client side, because the endpoint does not support filtering.
async fn filtered<Row: Selectable + TryFrom<Value, Error = CliFailure>>(
    client: &AgentHttpClient,
    args: &PeeredServicesArgs,
    path: &str,
) -> Result<Vec<Row>, CliFailure> {
    let expression = args.filter.as_deref().filter(|text| !text.is_empty());
    let refuse = |error: filter::RecordFilterError| {
        let text = format!("Error while creating filter: {error}");
        CliFailure::new(CliExit::Negative, text)
    };
    let filter = expression.map(filter::parse).transpose().map_err(refuse)?;
    if let Some(filter) = &filter {
        filter.check::<Row>().map_err(refuse)?;
    }
    let answer = client.get(path, &[]).await?;
    let rows = answer.as_array().into_iter().flatten().cloned();
    let mut rows = rows.map(Row::try_from).collect::<Result<Vec<_>, _>>()?;
    rows.retain(|row| filter.as_ref().is_none_or(|filter| filter.matches(row)));
    Ok(rows)
}

struct ExportedServiceRow {
    name: String,
    peers: Vec<String>,
    value: Value,
}

impl TryFrom<Value> for ExportedServiceRow {
    type Error = CliFailure;

    fn try_from(value: Value) -> Result<Self, CliFailure> {
        let entry: ExportedServiceEntry = decode(&value)?;
        Ok(Self {
            name: ServiceName::new(&entry.namespace, &entry.service)
                .key()
                .into_owned(),
            peers: entry.consumers.peers,
            value,
        })
    }
}

impl Selectable for ExportedServiceRow {
    fn kind(selector: &[&str]) -> Option<SelectorType> {
        match selector {
            ["Service"] => Some(SelectorType::Text),
            ["Consumers", "Peers"] => Some(SelectorType::List),
            _ => None,
        }
    }

    fn any(&self, selector: &[&str], test: &mut dyn FnMut(SelectedValue<'_>) -> bool) -> bool {
        match selector {
            ["Service"] => test(SelectedValue::Text(&self.name)),
            ["Consumers", "Peers"] => test(SelectedValue::Texts(&self.peers)),
            _ => false,
        }
    }
}

struct ImportedServiceRow {
    name: String,
    peer: String,
    value: Value,
}

impl TryFrom<Value> for ImportedServiceRow {
    type Error = CliFailure;

    fn try_from(value: Value) -> Result<Self, CliFailure> {
        let entry: ImportedServiceEntry = decode(&value)?;
        Ok(Self {
            name: ServiceName::new(&entry.namespace, &entry.service)
                .key()
                .into_owned(),
            peer: entry.source_peer,
            value,
        })
    }
}

impl Selectable for ImportedServiceRow {
    fn kind(selector: &[&str]) -> Option<SelectorType> {
        matches!(selector, ["Service" | "SourcePeer"]).then_some(SelectorType::Text)
    }

    fn any(&self, selector: &[&str], test: &mut dyn FnMut(SelectedValue<'_>) -> bool) -> bool {
        match selector {
            ["Service"] => test(SelectedValue::Text(&self.name)),
            ["SourcePeer"] => test(SelectedValue::Text(&self.peer)),
            _ => false,
        }
    }
}

/// The fields of the `exported-services` config entry that `export` reads.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct PeeredExportsEntry {
    services: Vec<PeeredExportItem>,
    modify_index: u64,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct PeeredExportItem {
    name: String,
    namespace: String,
    consumers: Vec<PeeredExportConsumer>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct PeeredExportConsumer {
    peer: String,
}

async fn add_export(client: AgentHttpClient, args: &ExportArgs) -> CliResult {
    let missing = |flag: &str| {
        let text = format!("Missing the required {flag} flag");
        CliFailure::new(CliExit::Negative, text)
    };
    let name = args.name.as_deref().filter(|name| !name.is_empty());
    let name = &client.key(name.ok_or_else(|| missing("-name"))?);
    let client = client.without_namespace();
    if args.consumer_peers.is_empty() {
        return Err(missing("-consumer-peers"));
    }
    if args.consumer_peers.iter().any(String::is_empty) {
        return Err(CliFailure::usage("-consumer-peers has an empty name"));
    }
    let answer = client.send(Method::GET, ENTRY, &[], Bytes::new()).await?;
    let mut entry = match answer.status {
        StatusCode::OK => answer.json()?,
        StatusCode::NOT_FOUND => {
            json!({"Kind": "exported-services", "Name": "default", "Services": []})
        }
        _ => return Err(answer.failure_of_status()),
    };
    let index = decode::<PeeredExportsEntry>(&entry)?.modify_index;
    if add_consumers(&mut entry, name, &args.consumer_peers)? {
        config_entry::put_entry(&client, &entry, Some(index), &ProxyWaitArgs::default()).await?;
    }
    catalog_names::warn_if_unknown(&client, &[name]).await;
    for peer in &args.consumer_peers {
        if let Some(hint) = peer_spelling_hint(&client, peer).await {
            note!("warning: there is no peering {peer}; {hint}");
        }
    }
    let peers = args.consumer_peers.join(",");
    output::print_result(
        client.format(),
        format!("Successfully exported service {name:?} to cluster peers {peers:?}"),
        json!({"exported": name, "peers": args.consumer_peers}),
    )
}

/// Adds `peers` as consumers of `service` in the config entry. Returns `true` if the entry changed.
fn add_consumers(entry: &mut Value, service: &str, peers: &[String]) -> Result<bool, CliFailure> {
    let exports = decode::<PeeredExportsEntry>(entry)?.services;
    let position = exports.iter().position(|item| {
        ServiceName::new(&item.namespace, &item.name)
            .key()
            .eq_ignore_ascii_case(service)
    });
    let consumers = position.iter().flat_map(|&at| &exports[at].consumers);
    let mut known_peers: Vec<&str> = consumers.map(|consumer| consumer.peer.as_str()).collect();
    let services = member_list(entry, "Services");
    let position = position.unwrap_or_else(|| {
        let mut new = json!({});
        set_name(&mut new, ServiceName::parse(service));
        services.push(new);
        services.len() - 1
    });
    let consumers = member_list(&mut services[position], "Consumers");
    let count_before = consumers.len();
    for peer in peers {
        if !known_peers
            .iter()
            .any(|known| known.eq_ignore_ascii_case(peer))
        {
            known_peers.push(peer);
            consumers.push(json!({"Peer": peer}));
        }
    }
    Ok(consumers.len() > count_before)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_adds_only_missing_consumers() {
        let peers = ["west", "north"].map(str::to_owned);
        let mut entry = json!({"Services": [{"Name": "Web", "Consumers": [{"Peer": "west"}]}]});
        assert!(add_consumers(&mut entry, "web", &peers).unwrap());
        assert!(!add_consumers(&mut entry, "web", &peers).unwrap());
        assert!(add_consumers(&mut entry, "db", &peers[..1]).unwrap());
        let expected = json!({"Services": [
            {"Name": "Web", "Consumers": [{"Peer": "west"}, {"Peer": "north"}]},
            {"Name": "db", "Consumers": [{"Peer": "west"}]},
        ]});
        assert_eq!(entry, expected);
    }

    #[test]
    fn filter_selectors_use_consul_field_names() {
        let web = json!({"Service": "web", "Consumers": {"Peers": ["west"]}});
        let web = ExportedServiceRow::try_from(web).unwrap();
        for (expression, expected) in [
            ("west in Consumers.Peers", true),
            ("Consumers.Peers contains east", false),
            ("Service == web", true),
        ] {
            let filter = filter::parse(expression).unwrap();
            assert_eq!(filter.check::<ExportedServiceRow>(), Ok(()));
            assert_eq!(filter.matches(&web), expected, "{expression}");
        }
    }
}
