//! Services that this cluster exports to its peers or imports from them.
//!
//! Defines the representation in which a service is sent between clusters. That representation contains no secrets and
//! no proxies: callers reach an instance through mesh gateways, using its [`instance_label`]. This module performs no
//! I/O and does not modify the state. Imports are applied in `apply`.
//!
//! See the Consul docs, "Cluster peering" and "Exported services".

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use prost::Message as _;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use weft_proto::service_name::ServiceName;
use weft_proto::v1;

use crate::config_entry::namespaces::STORED_NAMESPACE;
use crate::config_entry::{Kind, ParsedConfigEntry};
use crate::digest::WordHasher;
use crate::exported_routes::targets_to_export;
use crate::keys::{self, FoldedName, NamePair, NamePairRef};
use crate::mesh::{self, CONNECT_PROXY};
use crate::state::{CatalogState, InstanceGroup, InstanceRow};
use crate::topics::ReadTrace;

/// Minimum cluster version that supports importing changes to individual instances.
pub const INSTANCE_CHANGES_MIN_VERSION: u32 = 6;
/// Kinds of config entries that are exported with a service.
pub(crate) const EXPORTED_KINDS: [Kind; 4] = [
    Kind::ServiceDefaults,
    Kind::ServiceResolver,
    Kind::ServiceSplitter,
    Kind::ServiceRouter,
];
/// Service name under which the servers are registered. This service is never exported.
const SERVERS: &str = "consul";
/// Number of hash bytes in an instance label.
const LABEL_BYTES: usize = 8;
/// Address tags for virtual IPs, which are only valid within the cluster that assigned them.
const VIRTUAL_ADDRESSES: [&str; 2] = ["virtual", "consul-virtual"];

/// Identifies an exported or imported instance by its case-folded node name and service ID.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct InstanceKey(NamePair);

impl From<&v1::PeerInstance> for InstanceKey {
    fn from(instance: &v1::PeerInstance) -> Self {
        let node = instance.node.as_ref().map_or("", |node| &node.name);
        let id = instance.service.as_ref().map_or("", |service| &service.id);
        Self(NamePair(keys::name(node), keys::name(id)))
    }
}

impl From<&v1::PeerInstanceKey> for InstanceKey {
    fn from(key: &v1::PeerInstanceKey) -> Self {
        Self(NamePair(keys::name(&key.node), keys::name(&key.id)))
    }
}

impl From<&InstanceKey> for v1::PeerInstanceKey {
    fn from(InstanceKey(NamePair(node, id)): &InstanceKey) -> Self {
        Self {
            node: node.to_string(),
            id: id.to_string(),
        }
    }
}

/// The inputs to [`exported_service`], used to detect changes without iterating over instances.
pub struct ExportSources {
    /// The instances and their proxies.
    groups: [Option<InstanceGroup>; 2],
    config_sum: u64,
    is_behind_gateway: bool,
}

impl ExportSources {
    /// Captures the export inputs for a service. `name` must be case-folded.
    #[must_use]
    pub fn of(state: &CatalogState, name: &str) -> Self {
        let tables = [
            &state.instances_by_service,
            &state.instances_by_mesh_service,
        ];
        Self {
            groups: tables.map(|table| table.get(name).cloned()),
            config_sum: state.config.sum(),
            is_behind_gateway: state.is_behind_gateway(name),
        }
    }

    /// Returns `true` if both sets of inputs are known to produce the same exported service. May return `false` even if
    /// the service is unchanged.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        let mut groups = self.groups.iter().zip(&other.groups);
        self.config_sum == other.config_sum
            && self.is_behind_gateway == other.is_behind_gateway
            && groups.all(|pair| match pair {
                (Some(one), Some(other)) => one.ptr_eq(other),
                (one, other) => one.is_none() && other.is_none(),
            })
    }
}

/// Returns the label (16 hex digits) that callers in other clusters use to select an instance in the TLS handshake.
/// `service_id` is the ID of the application, not of its proxy.
#[must_use]
pub fn instance_label(node: &str, service_id: &str) -> String {
    let mut hasher = Sha256::new();
    hasher.update(keys::fold(node).as_bytes());
    hasher.update([0]);
    hasher.update(keys::fold(service_id).as_bytes());
    hex::encode(&hasher.finalize()[..LABEL_BYTES])
}

/// Resolves the key of an exported or imported service to a namespace and name.
///
/// A key such as `team/api` can also be a service in `default` with a slash in its name, so the instances are checked
/// to disambiguate.
#[must_use]
pub fn name_of_key<'k>(state: &CatalogState, key: &'k str) -> ServiceName<'k> {
    let group = state.instances_by_service.get(&*keys::fold(key));
    match group.and_then(|group| group.values().next()) {
        Some(row) if row.service.namespace.is_empty() => ServiceName::new("", key),
        _ => ServiceName::parse(key),
    }
}

/// Returns the case-folded keys of the services exported to a peer.
///
/// A wildcard expands to all services registered in its namespace. Explicitly listed services are exported even if they
/// are not registered. Servers, proxies and gateways are never exported.
#[must_use]
pub fn exported_services(state: &CatalogState, peer: &str) -> BTreeSet<Arc<str>> {
    let trace = ReadTrace::off();
    let mut names = BTreeSet::new();
    for service in state.read(&trace).exported_services() {
        let mut consumers = service.consumers.iter();
        if !consumers.any(|consumer| consumer.peer.eq_ignore_ascii_case(peer)) {
            continue;
        }
        if mesh::is_wildcard(&service.name) {
            let wildcard = ServiceName::parse(&service.name);
            let registered = state.instances_by_service.keys();
            let covered = registered.filter(|key| wildcard.covers(name_of_key(state, key)));
            names.extend(covered.cloned());
        } else {
            names.insert(keys::name(&service.name));
        }
    }
    let targets = names.iter().flat_map(|name| targets_to_export(state, name));
    let targets: Vec<FoldedName> = targets.map(|name| keys::name(&name)).collect();
    names.extend(targets);
    names.retain(|name| {
        let group = state.instances_by_service.get(name);
        let is_application =
            group.is_none_or(|group| group.values().any(|row| row.service.kind.is_empty()));
        is_application && **name != *SERVERS
    });
    names
}

/// Builds the representation of a service that is sent to peers. `exported` is the result of [`exported_services`].
///
/// Each instance has a single health check, which reports the worst status among the instance, its node and its sidecar
/// proxy. Addresses are local to this cluster.
#[must_use]
pub fn exported_service(
    state: &CatalogState,
    name: &str,
    exported: &BTreeSet<Arc<str>>,
) -> v1::PeerService {
    let name = keys::name(name);
    let proxies = sidecars(state, &name);
    let group = state.instances_by_service.get(&name);
    let rows = group.into_iter().flat_map(|group| group.iter());
    let applications = rows.filter(|(_, row)| row.service.kind.is_empty());
    let is_behind_gateway = proxies.is_empty() && state.is_behind_gateway(&name);
    let instances = applications.map(|(key, row)| {
        let of_node = || proxies.get(&NamePair(key.0.clone(), FoldedName::from("")));
        let proxy = proxies.get(key).or_else(of_node);
        exported_instance(row, proxy.copied(), is_behind_gateway)
    });
    v1::PeerService {
        instances: instances.collect(),
        entries: exported_entries(state, &name, exported),
        name: name.to_string(),
    }
}

/// Returns a service's sidecar proxies, keyed by node and by the ID of the proxied instance. The ID is empty if the
/// proxy's registration does not specify it.
fn sidecars<'a>(state: &'a CatalogState, name: &FoldedName) -> BTreeMap<NamePair, &'a InstanceRow> {
    let group = state.instances_by_mesh_service.get(name);
    let rows = group.into_iter().flat_map(|group| group.iter());
    let proxies = rows.filter(|(_, row)| row.service.kind == CONNECT_PROXY);
    let by_instance = proxies.map(|(key, row)| {
        let id = keys::name(&mesh::destination_id(&row.service));
        (NamePair(key.0.clone(), id), &**row)
    });
    by_instance.collect()
}

fn exported_instance(
    row: &InstanceRow,
    proxy: Option<&InstanceRow>,
    is_behind_gateway: bool,
) -> v1::PeerInstance {
    let node = v1::Node {
        create_index: 0,
        modify_index: 0,
        ..v1::Node::clone(&row.node)
    };
    let is_in_mesh = proxy.is_some() || row.offers.is_some() || is_behind_gateway;
    let mut service = v1::Service {
        // Mark mesh-enabled instances as native, so that callers can reach them through the mesh.
        connect_json: if is_in_mesh {
            r#"{"Native":true}"#.to_owned()
        } else {
            String::new()
        },
        proxy_json: String::new(),
        socket_path: String::new(),
        create_index: 0,
        modify_index: 0,
        ..v1::Service::clone(&row.service)
    };
    for tag in VIRTUAL_ADDRESSES {
        service.tagged_addresses.remove(tag);
    }
    let checks = row.checks.iter();
    let checks = checks.chain(proxy.into_iter().flat_map(|proxy| &proxy.checks));
    let check = v1::Check {
        node: node.name.clone(),
        id: format!("{}:overall-check", service.id),
        name: "overall-check".to_owned(),
        status: worst_status(checks).to_owned(),
        service_id: service.id.clone(),
        service_name: service.name.clone(),
        service_tags: service.tags.clone(),
        namespace: service.namespace.clone(),
        ..v1::Check::default()
    };
    v1::PeerInstance {
        node: Some(node),
        service: Some(service),
        checks: vec![check],
    }
}

fn worst_status<'a>(checks: impl Iterator<Item = &'a Arc<v1::Check>>) -> &'static str {
    let mut worst = "passing";
    for check in checks {
        match check.status.as_str() {
            "passing" => {}
            "warning" => worst = "warning",
            _ => return "critical",
        }
    }
    worst
}

/// Returns the config entries that callers need to build the service's discovery chain.
///
/// The `service-defaults` entry contains only the protocol. It is always included, so that the peer also learns about
/// services that have no instances.
fn exported_entries(
    state: &CatalogState,
    name: &FoldedName,
    exported: &BTreeSet<Arc<str>>,
) -> Vec<v1::ConfigEntry> {
    let trace = ReadTrace::off();
    let protocol = state.read(&trace).protocol(name).rows;
    let kind = Kind::ServiceDefaults.as_str();
    let mut content = json!({"Kind": kind, "Name": &**name, "Protocol": protocol});
    let service = name_of_key(state, name);
    if !service.is_in_default() {
        content[STORED_NAMESPACE] = service.namespace().into();
    }
    let defaults = v1::ConfigEntry {
        kind: kind.to_owned(),
        name: name.to_string(),
        json: content.to_string(),
        ..v1::ConfigEntry::default()
    };
    let others = stored_entries(state, name);
    let others = others.filter(|entry| entry.kind != Kind::ServiceDefaults);
    std::iter::once(defaults)
        .chain(others.filter_map(|entry| crate::exported_entry::for_peer(entry, exported)))
        .collect()
}

fn stored_entries<'a>(
    state: &'a CatalogState,
    name: &'a str,
) -> impl Iterator<Item = &'a Arc<ParsedConfigEntry>> {
    let kinds = EXPORTED_KINDS.into_iter();
    kinds.filter_map(move |kind| state.config.get(&NamePairRef(kind.as_str(), name)))
}

/// Returns the case-folded name and [`service_hash`] of each service imported from a peer, for comparison with the
/// peer's current exports.
#[must_use]
pub fn imported_services(state: &CatalogState, peer: &str) -> BTreeMap<String, u64> {
    let import = state.imported(peer);
    let kind = Kind::ServiceDefaults.as_str();
    let entries = import.config.range(NamePairRef(kind, "")..);
    let entries = entries.take_while(|(key, _)| *key.0 == *kind);
    let mut names: BTreeSet<FoldedName> = entries.map(|(key, _)| key.1.clone()).collect();
    names.extend(import.instances_by_service.keys().cloned());
    let hashed = names.iter().map(|name| {
        let service = imported_service(&import, name);
        (service.name.clone(), service_hash(&service))
    });
    hashed.collect()
}

/// Returns the encoded size of all rows imported from a peer. Iterates over every imported row.
#[must_use]
pub fn imported_bytes(state: &CatalogState, peer: &str) -> usize {
    let import = state.imported(peer);
    let nodes = import.nodes.values().map(|node| node.encoded_len());
    let instances = import.services.values().map(|row| row.encoded_len());
    let checks = import.checks.values().map(|check| check.encoded_len());
    let entries = import.config.values().map(|entry| entry.json().len());
    nodes.chain(instances).chain(checks).chain(entries).sum()
}

/// Returns an imported service in the form in which the peer sent it. `import` is the result of
/// [`CatalogState::imported`], and `name` must be case-folded.
#[must_use]
pub fn imported_service(import: &CatalogState, name: &str) -> v1::PeerService {
    let group = import.instances_by_service.get(name);
    let rows = group.into_iter().flat_map(|group| group.values());
    v1::PeerService {
        name: name.to_owned(),
        instances: rows.map(|row| instance_without_indexes(row)).collect(),
        entries: imported_entries(import, name),
    }
}

/// Returns a single instance of an imported service. See [`imported_service`].
#[must_use]
pub fn imported_instance(
    import: &CatalogState,
    name: &str,
    key: &InstanceKey,
) -> Option<v1::PeerInstance> {
    let row = import.instances_by_service.get(name)?.get(&key.0)?;
    Some(instance_without_indexes(row))
}

/// Returns the config entries of an imported service. See [`imported_service`].
#[must_use]
pub fn imported_entries(import: &CatalogState, name: &str) -> Vec<v1::ConfigEntry> {
    let entries = stored_entries(import, name);
    entries.map(|entry| entry.row_without_indexes()).collect()
}

fn instance_without_indexes(row: &InstanceRow) -> v1::PeerInstance {
    let checks = row.checks.iter().map(|check| v1::Check {
        create_index: 0,
        modify_index: 0,
        ..v1::Check::clone(check)
    });
    v1::PeerInstance {
        node: Some(v1::Node {
            create_index: 0,
            modify_index: 0,
            ..v1::Node::clone(&row.node)
        }),
        service: Some(v1::Service {
            create_index: 0,
            modify_index: 0,
            ..v1::Service::clone(&row.service)
        }),
        checks: checks.collect(),
    }
}

/// Hashes an exported service. Peered clusters compare these hashes to determine which services must be resent.
#[must_use]
pub fn service_hash(service: &v1::PeerService) -> u64 {
    message_hash(service)
}

/// Hashes a part of an exported service, such as an instance.
#[must_use]
pub fn message_hash(message: &impl prost::Message) -> u64 {
    let mut fold = WordHasher::new();
    fold.bytes(&message.encode_to_vec());
    fold.finish()
}

/// Returns the addresses (`host:port`) at which other clusters can reach this cluster's mesh gateways, excluding
/// gateways in critical health. Prefers the `wan` tagged address and falls back to the gateway's regular address.
#[must_use]
pub fn mesh_gateways(state: &CatalogState) -> Vec<String> {
    let groups = state.instances_by_service.values();
    let rows = groups.flat_map(|group| group.values());
    let gateways = rows.filter(|row| {
        row.service.kind == "mesh-gateway" && worst_status(row.checks.iter()) != "critical"
    });
    let addresses: BTreeSet<String> = gateways.map(|row| wan_address(row)).collect();
    addresses.into_iter().collect()
}

fn wan_address(row: &InstanceRow) -> String {
    let node = &row.node;
    let service = &row.service;
    let tagged = service.tagged_addresses.get("wan");
    let tagged = tagged.filter(|wan| !wan.address.is_empty());
    let port = tagged.map_or(0, |wan| wan.port);
    let port = if port == 0 { service.port } else { port };
    let own = Some(&service.address).filter(|address| !address.is_empty());
    let address = tagged.map(|wan| &wan.address).or(own);
    let address = address.or_else(|| node.tagged_addresses.get("wan"));
    let address = address.unwrap_or(&node.address);
    match address.parse::<IpAddr>() {
        Ok(IpAddr::V6(address)) => format!("[{address}]:{port}"),
        _ => format!("{address}:{port}"),
    }
}
