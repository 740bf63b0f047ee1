//! Dependencies between services, derived from routing config entries and from proxy upstreams.
//!
//! Used to find the services and proxies that a change affects. Does not compile discovery chains.

use std::collections::{BTreeMap, BTreeSet};

use weft_catalog::StateReader;
use weft_catalog::config_entry::{ConfigEntryBody, Kind};
use weft_catalog::mesh::registration::ProxyRegistration;

/// Config entry kinds that can route requests to other services.
pub(crate) const ROUTING_KINDS: [Kind; 3] = [
    Kind::ServiceRouter,
    Kind::ServiceSplitter,
    Kind::ServiceResolver,
];

/// Returns the services that a router, splitter or resolver routes requests to. An empty name refers to the entry's own
/// service.
pub(crate) fn destinations(body: &ConfigEntryBody) -> Vec<&str> {
    match body {
        ConfigEntryBody::Router(router) => {
            let routes = router.routes.iter();
            let destinations = routes.filter_map(|route| route.destination.as_ref());
            // A mirror receives copies of the requests, so it also counts as a destination.
            let services = destinations.flat_map(|destination| {
                let mirror = destination.mirror.as_ref();
                let mirror = mirror.map(|mirror| mirror.service.as_str());
                [destination.service.as_str()].into_iter().chain(mirror)
            });
            services.collect()
        }
        ConfigEntryBody::Splitter(splitter) => {
            let splits = splitter.splits.iter();
            splits.map(|split| split.service.as_str()).collect()
        }
        ConfigEntryBody::Resolver(resolver) => {
            let redirect = resolver.redirect.iter().map(|to| to.service.as_str());
            let failover = resolver.failover.values().flat_map(|failover| {
                let targets = failover.targets.iter().map(|to| to.service.as_str());
                targets.chain([failover.service.as_str()])
            });
            redirect.chain(failover).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the lowercase names of `service` and of all services with config entries that route to `service`, directly
/// or indirectly.
pub(crate) fn services_leading_to(reader: StateReader<'_>, service: &str) -> BTreeSet<String> {
    services_leading_to_any(reader, [service.to_ascii_lowercase()].into())
}

/// Like [`services_leading_to`], but for a set of lowercase service names.
pub(crate) fn services_leading_to_any(
    reader: StateReader<'_>,
    mut found: BTreeSet<String>,
) -> BTreeSet<String> {
    let mut owners: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for entry in ROUTING_KINDS
        .into_iter()
        .flat_map(|kind| reader.config_entries(kind).rows)
    {
        for destination in destinations(&entry.body) {
            let owners = owners.entry(destination.to_ascii_lowercase()).or_default();
            owners.push(entry.name.to_ascii_lowercase());
        }
    }
    let mut open = Vec::from_iter(found.iter().cloned());
    while let Some(next) = open.pop() {
        for owner in owners.remove(&next).unwrap_or_default() {
            if found.insert(owner.clone()) {
                open.push(owner);
            }
        }
    }
    found
}

/// Returns the lowercase names of all services that have instances or routing config entries.
pub(crate) fn all_services(reader: StateReader<'_>) -> BTreeSet<String> {
    let registered = reader.services().rows.into_keys();
    let routed = ROUTING_KINDS
        .into_iter()
        .flat_map(|kind| reader.config_entries(kind).rows);
    let routed = routed.map(|entry| entry.name.as_str());
    let names = registered.chain(routed);
    names.map(str::to_ascii_lowercase).collect()
}

/// A sidecar proxy in the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LinkedProxy {
    /// Node of the agent that runs and reports on this proxy. For a pod, this differs from the proxy's node in the
    /// catalog.
    pub(crate) node: String,
    pub(crate) id: String,
    /// Name of the service that this proxy is the sidecar for.
    pub(crate) service: String,
    /// Services in the local cluster that the proxy's registration lists as upstreams.
    pub(crate) upstreams: Vec<String>,
}

/// Returns all sidecar proxies that have a valid registration.
pub(crate) fn registered_proxies(reader: StateReader<'_>) -> Vec<LinkedProxy> {
    let instances = reader.all_instances().rows.into_iter();
    let proxies = instances.filter_map(|row| {
        let proxy = ProxyRegistration::from_service(row.service).ok()?;
        let upstreams = proxy.upstreams.into_iter().filter(|upstream| {
            matches!(upstream.destination_type.as_str(), "" | "service") && upstream.peer.is_empty()
        });
        Some(LinkedProxy {
            node: weft_mesh::agent_node(row.node).to_owned(),
            id: row.service.id.clone(),
            service: proxy.destination_name,
            upstreams: upstreams.map(|upstream| upstream.name).collect(),
        })
    });
    proxies.collect()
}
