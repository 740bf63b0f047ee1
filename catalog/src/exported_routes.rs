//! Handles exported services that route traffic to other services.
//!
//! L7 requests are routed by the mesh gateways of the exporting cluster, so the peer needs neither the routes nor their
//! targets. For TCP, a gateway cannot pass the caller's identity to the target. The peer therefore follows redirects
//! and failover itself, and their targets are exported together with the service (ADR 49).
//!
//! This module decides which services the gateways route, and marks them for the peer. It does not resolve discovery
//! chains.

use std::sync::Arc;

use serde_json::{Value, json};
use weft_proto::v1;

pub use crate::config_entry::header_rules::PEER_CALLER;
use crate::config_entry::service::L7;
use crate::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use crate::{CatalogState, ReadTrace};

/// Service identity that mesh gateways use when routing requests, regardless of their registered name. Destination
/// proxies trust the caller identity that this service forwards.
pub const ROUTING_GATEWAY: &str = "mesh-gateway";
/// `Meta` key in an imported service's `service-defaults` that marks the service as routed by the peer's gateways.
const ROUTED: &str = "weft-routed-by-gateways";
/// Value of the `ROUTED` key if the service can serve requests even without a healthy instance.
const ALWAYS: &str = "always";
/// Maximum number of redirect and failover targets collected for one resolver, including transitive targets.
const TARGETS_MAX: usize = 128;

/// Callback that looks up a config entry by kind and name.
pub type EntryLookup<'a> = dyn FnMut(Kind, &str) -> Option<Arc<ParsedConfigEntry>> + 'a;

/// Returns `true` if mesh gateways route peer requests for `service`, given its `protocol`.
pub fn is_routed(service: &str, protocol: &str, entry: &mut EntryLookup<'_>) -> bool {
    L7.contains(&protocol)
        && (entry(Kind::ServiceRouter, service).is_some()
            || entry(Kind::ServiceSplitter, service).is_some()
            || !resolver_targets(service, entry).is_empty())
}

/// Returns the lowercase names of the other local services that `service` can reach through redirects and failover.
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

/// Returns the redirect and failover targets that must be exported together with `service`. Empty for L7 services,
/// which gateways route.
pub(crate) fn targets_to_export(state: &CatalogState, service: &str) -> Vec<String> {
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

/// If gateways route the exported service, removes its router, splitter and resolver, and sets the `ROUTED` marker in
/// its `service-defaults`.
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

/// Returns whether an imported service with these `service-defaults` is currently available through the peer's
/// gateways. Returns `None` if the gateways do not route the service, in which case callers select an instance
/// themselves.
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
    fn gateways_route_only_l7_services_with_local_resolver_targets() {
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
