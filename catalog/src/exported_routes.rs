//! Exported services whose calls may lead to other services.
//!
//! Requests are routed in the service's own cluster, by its mesh gateways: the peer neither sees the routes nor needs their
//! targets. A gateway cannot name the caller of a TCP connection to the target, so there the peer follows redirects and
//! failover itself, and their targets are exported with the service (ADR 49).
//!
//! Owns: which services are routed by gateways, and how a peer learns that.
//! Never: resolves a chain.

use std::sync::Arc;

use serde_json::{Value, json};
use weft_proto::v1;

pub use crate::config_entry::header_rules::PEER_CALLER;
use crate::config_entry::service::L7;
use crate::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use crate::{CatalogState, ReadTrace};

/// The service as which mesh gateways route requests, whatever their registered name is. Called proxies believe what it says
/// about the caller.
pub const ROUTING_GATEWAY: &str = "mesh-gateway";
/// Key of `Meta` in the imported `service-defaults` of a routed service.
const ROUTED: &str = "weft-routed-by-gateways";
/// Its value if the service can answer while it has no healthy instance.
const ALWAYS: &str = "always";
/// Maximum number of services that one resolver leads to, with those behind them.
const TARGETS_MAX: usize = 128;

/// Reads a config entry, if it exists.
pub type EntryLookup<'a> = dyn FnMut(Kind, &str) -> Option<Arc<ParsedConfigEntry>> + 'a;

/// Whether mesh gateways route the requests of peers to a service with this protocol.
pub fn is_routed(service: &str, protocol: &str, entry: &mut EntryLookup<'_>) -> bool {
    L7.contains(&protocol)
        && (entry(Kind::ServiceRouter, service).is_some()
            || entry(Kind::ServiceSplitter, service).is_some()
            || !resolver_targets(service, entry).is_empty())
}

/// The other services of this cluster to which redirects and failover lead from `service`, in lower case.
pub fn resolver_targets(service: &str, entry: &mut EntryLookup<'_>) -> Vec<String> {
    let mut found = vec![service.to_ascii_lowercase()];
    let mut next = 0;
    while next < found.len().min(TARGETS_MAX) {
        let resolver = entry(Kind::ServiceResolver, &found[next]);
        next += 1;
        let Some(ConfigEntryBody::Resolver(resolver)) =
            resolver.as_deref().map(|entry| &entry.body)
        else {
            continue;
        };
        let failover = resolver.failover.values();
        let targets = resolver
            .redirect
            .iter()
            .chain(failover.clone().flat_map(|one| &one.targets));
        let names = targets
            .filter(|to| to.peer.is_empty() && to.datacenter.is_empty())
            .map(|to| &to.service);
        let others = failover
            .filter(|one| one.datacenters.is_empty())
            .map(|one| &one.service);
        for name in names.chain(others).map(|name| name.to_ascii_lowercase()) {
            if !name.is_empty() && !found.contains(&name) && found.len() <= TARGETS_MAX {
                found.push(name);
            }
        }
    }
    found.split_off(1)
}

/// The services that are exported because calls to the exported `service` lead to them.
pub(crate) fn followed_by_peers(state: &CatalogState, service: &str) -> Vec<String> {
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    if L7.contains(&&*reader.protocol(service).rows) {
        Vec::new()
    } else {
        resolver_targets(service, &mut |kind, name| {
            reader.config_entry(kind, name).rows.cloned()
        })
    }
}

/// Replaces the router, splitter and resolver of an exported service by a mark, if gateways apply them.
pub fn leave_routes_to_gateways(state: &CatalogState, service: &mut v1::PeerService) {
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let entry = &mut |kind, name: &str| reader.config_entry(kind, name).rows.cloned();
    if !is_routed(&service.name, &reader.protocol(&service.name).rows, entry) {
        return;
    }
    let is_independent =
        service.instances.is_empty() || !resolver_targets(&service.name, entry).is_empty();
    service
        .entries
        .retain(|entry| entry.kind == Kind::ServiceDefaults.as_str());
    for defaults in &mut service.entries {
        let mut content: Value = serde_json::from_str(&defaults.json).unwrap_or_default();
        content["Meta"] = json!({ROUTED: if is_independent { ALWAYS } else { "while healthy" }});
        defaults.json = content.to_string();
    }
}

/// Whether an imported service with these `service-defaults` can be called through the peer's gateways now; `None`: they do
/// not route it, and callers choose its instances.
#[must_use]
pub fn is_routed_service_available(
    defaults: &ParsedConfigEntry,
    has_healthy_instance: bool,
) -> Option<bool> {
    let mark = defaults.body.meta().get(ROUTED)?;
    Some(has_healthy_instance || mark == ALWAYS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_targets_in_this_datacenter_make_gateways_route_a_service() {
        let targets = [
            json!({"Service": "C"}),
            json!({"Service": "d", "Peer": "east"}),
        ];
        let entries = [
            json!({"Name": "a", "Redirect": {"Service": "b"}}),
            json!({"Name": "b", "Failover": {"*": {"Targets": targets}}}),
            json!({"Name": "c", "Failover": {"*": {"Service": "a"}}}),
            json!({"Name": "far", "Redirect": {"Service": "b", "Datacenter": "dc2"}}),
        ]
        .map(|mut entry| {
            entry["Kind"] = "service-resolver".into();
            Arc::new(ParsedConfigEntry::parse(&entry).unwrap())
        });
        let lookup = &mut |kind, name: &str| {
            let found = entries.iter().find(|entry| entry.name == name);
            found.filter(|_| kind == Kind::ServiceResolver).cloned()
        };
        assert_eq!(resolver_targets("a", lookup), ["b", "c"]);
        assert!(is_routed("a", "http", lookup));
        assert!(!is_routed("a", "tcp", lookup));
        assert!(!is_routed("far", "http", lookup));
    }
}
