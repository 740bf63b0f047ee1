//! Determines the service subset of the instance that received a call.
//!
//! Uses the filters of the service's resolver, which the proxies also use for routing, and falls back to
//! `Meta.version`.

use std::collections::HashMap;

use weft_catalog::config_entry::{ConfigEntryBody, Kind};
use weft_catalog::filter::{self, RecordFilter};
use weft_catalog::mesh::registration::ProxyRegistration;
use weft_catalog::{InstanceHealth, StateReader};

/// Looks up and caches subsets in a single snapshot of the catalog.
pub(super) struct SubsetDirectory<'a> {
    reader: StateReader<'a>,
    /// Cached subsets, keyed by node, proxy and destination service.
    known: HashMap<[String; 3], String>,
    /// Filters of the subsets of each service.
    filters: HashMap<String, Vec<(String, RecordFilter)>>,
}

impl<'a> SubsetDirectory<'a> {
    pub(super) fn new(reader: StateReader<'a>) -> Self {
        Self {
            reader,
            known: HashMap::new(),
            filters: HashMap::new(),
        }
    }

    /// Returns the subset of `service` that contains the instance behind a proxy, or an empty string if there is no
    /// such subset. `proxy` is the proxy's registration id.
    pub(super) fn subset_of(&mut self, node: &str, proxy: &str, service: &str) -> String {
        let key = [node, proxy, service].map(str::to_owned);
        if let Some(subset) = self.known.get(&key) {
            return subset.clone();
        }
        let subset = self.find(node, proxy, service).unwrap_or_default();
        self.known.insert(key, subset.clone());
        subset
    }

    /// Returns the ID and the `Meta.version` of the instance behind a proxy. If the proxy is no longer registered, the ID
    /// is derived from the proxy's ID.
    pub(super) fn instance_of(&self, node: &str, proxy: &str) -> (String, Option<String>) {
        let row = |id: &str| self.reader.instance_health(node, id).rows;
        let registration =
            row(proxy).and_then(|row| ProxyRegistration::from_service(row.service).ok());
        let id = registration
            .map(|registration| registration.destination_id)
            .filter(|id| !id.is_empty());
        let id = id.unwrap_or_else(|| proxy.trim_end_matches("-sidecar-proxy").to_owned());
        let mut rows = [row(&id), row(proxy)].into_iter().flatten();
        let version = rows.find_map(|row| row.service.meta.get("version").cloned());
        (id, version)
    }

    fn find(&mut self, node: &str, proxy: &str, service: &str) -> Option<String> {
        let proxy = self.reader.instance_health(node, proxy).rows?;
        let registration = ProxyRegistration::from_service(proxy.service).ok();
        let instance = registration.and_then(|registration| {
            let id = &registration.destination_id;
            self.reader.instance_health(node, id).rows
        });
        // Check the proxy's registration first, because callers filter on it. It usually has the same tags and metadata
        // as its instance.
        let rows = [Some(proxy), instance];
        let rows = || rows.iter().flatten();
        let filters = self
            .filters
            .entry(service.to_owned())
            .or_insert_with(|| subset_filters(self.reader, service));
        let subset = rows().find_map(|row| filters.iter().find(|(_, filter)| filter.matches(row)));
        let version = |row: &InstanceHealth<'_>| row.service.meta.get("version").cloned();
        subset
            .map(|(name, _)| name.clone())
            .or_else(|| rows().find_map(version))
    }
}

/// Returns the resolver's subsets that have a filter. Filters were validated when they were stored.
fn subset_filters(reader: StateReader<'_>, service: &str) -> Vec<(String, RecordFilter)> {
    let entry = reader.config_entry(Kind::ServiceResolver, service).rows;
    let Some(ConfigEntryBody::Resolver(resolver)) = entry.map(|entry| &entry.body) else {
        return Vec::new();
    };
    let subsets = resolver.subsets.iter();
    let subsets = subsets
        .filter(|(_, subset)| !subset.filter.is_empty())
        .filter_map(|(name, subset)| Some((name.clone(), filter::parse(&subset.filter).ok()?)));
    let mut subsets: Vec<_> = subsets.collect();
    // An instance may match several subsets, so prefer the two disjoint subsets that a canary compares.
    let canary = reader.config_entry(Kind::Canary, service).rows;
    if let Some(ConfigEntryBody::Canary(canary)) = canary.map(|entry| &entry.body) {
        let compared = [&canary.target, &canary.baseline].map(|side| &side.service_subset);
        subsets.sort_by_key(|(name, _)| !compared.contains(&name));
    }
    subsets
}

#[cfg(test)]
mod tests {
    use weft_catalog::{Catalog, ReadTrace};
    use weft_proto::v1;
    use weft_proto::v1::stamped::Command;

    use super::*;

    /// Returns an instance of `db` with the given version, and its proxy.
    fn instance(id: &str, version: &str) -> [v1::Service; 2] {
        let service = v1::Service {
            id: id.to_owned(),
            name: "db".to_owned(),
            meta: [("version".to_owned(), version.to_owned())].into(),
            ..v1::Service::default()
        };
        let proxy = v1::Service {
            id: format!("{id}-proxy"),
            name: "db-proxy".to_owned(),
            kind: "connect-proxy".to_owned(),
            proxy_json: format!(
                r#"{{"DestinationServiceName":"db","DestinationServiceID":"{id}"}}"#
            ),
            ..v1::Service::default()
        };
        [service, proxy]
    }

    fn catalog(commands: impl IntoIterator<Item = Command>) -> Catalog {
        let mut catalog = Catalog::new();
        for command in commands {
            catalog.apply_accepted(command);
        }
        catalog
    }

    fn register(service: v1::Service) -> Command {
        Command::Register(v1::Register {
            node: Some(v1::Node {
                name: "n1".into(),
                address: "10.0.0.1".into(),
                ..v1::Node::default()
            }),
            service: Some(service),
            ..v1::Register::default()
        })
    }

    #[test]
    fn subset_comes_from_resolver_and_falls_back_to_version() {
        let services = [instance("db-1", "1.4"), instance("db-2", "2.0")];
        let services = services.into_iter().flatten().map(register);
        let json = r#"{"Kind":"service-resolver","Name":"db","Subsets":{
            "all":{},"next":{"Filter":"Service.Meta.version == \"2.0\""}}}"#;
        let resolver = Command::ConfigEntry(v1::ConfigEntryCommand {
            verb: v1::ConfigEntryVerb::Set.into(),
            entry: Some(v1::ConfigEntry {
                kind: "service-resolver".into(),
                name: "db".into(),
                json: json.into(),
                ..v1::ConfigEntry::default()
            }),
        });
        let catalog = catalog(services.chain([resolver]));
        let trace = ReadTrace::off();
        let mut subsets = SubsetDirectory::new(catalog.state().read(&trace));
        for (proxy, expected) in [
            ("db-1-proxy", "1.4"),
            ("db-2-proxy", "next"),
            ("db-2", "next"),
            ("gone", ""),
        ] {
            assert_eq!(subsets.subset_of("N1", proxy, "db"), expected, "{proxy}");
            assert_eq!(subsets.subset_of("N1", proxy, "db"), expected, "{proxy}");
        }
    }
}
