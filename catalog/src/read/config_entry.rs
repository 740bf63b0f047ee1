//! Queries on config entries.
//!
//! Defines the result index for a single entry, for a kind, and for a missing entry. Callers are responsible for
//! filtering and authorization.

use std::sync::Arc;

use crate::config_entry::mesh::ExportedService;
use crate::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use crate::intention::intentions;
use crate::keys::{self, FoldedName, NamePairRef, NameTripleRef};
use crate::read::{IndexedResult, StateReader};
use crate::topics::{TableTopic, WatchTopic};

/// Config entry kinds that are named after the service they configure.
const KINDS_OF_SERVICES: [Kind; 5] = [
    Kind::ServiceDefaults,
    Kind::ServiceRouter,
    Kind::ServiceSplitter,
    Kind::ServiceResolver,
    Kind::ServiceIntentions,
];

impl<'a> StateReader<'a> {
    /// Looks up a config entry by kind and name, ignoring case.
    ///
    /// Blocking queries watch only this entry. If the entry does not exist, the result index is the last change to any
    /// entry of this kind, but writes to other entries still do not wake watchers.
    #[must_use]
    pub fn config_entry(
        &self,
        kind: Kind,
        name: &str,
    ) -> IndexedResult<Option<&'a Arc<ParsedConfigEntry>>> {
        self.trace
            .note(|| WatchTopic::ConfigEntry(FoldedName::from(kind.as_str()), keys::name(name)));
        let row = self
            .state
            .config
            .get(&NamePairRef(kind.as_str(), &keys::fold(name)));
        let index = row.map_or_else(|| self.kind_index(kind), |row| row.modify_index);
        self.answer(index, row)
    }

    /// Returns all entries of a kind, sorted by name. Blocking queries watch all entries of that kind.
    #[must_use]
    pub fn config_entries(&self, kind: Kind) -> IndexedResult<Vec<&'a Arc<ParsedConfigEntry>>> {
        self.trace
            .note(|| WatchTopic::ConfigKind(FoldedName::from(kind.as_str())));
        let rows = self.state.config.range(NamePairRef(kind.as_str(), "")..);
        let rows = rows
            .take_while(|(key, _)| *key.0 == *kind.as_str())
            .map(|(_, row)| row);
        self.answer(self.kind_index(kind), rows.collect())
    }

    /// Returns the services exported to peered clusters, each with its list of consumers. Blocking queries watch all
    /// `exported-services` entries.
    pub fn exported_services(&self) -> impl Iterator<Item = &'a ExportedService> + use<'a> {
        let entries = self.config_entries(Kind::ExportedServices).rows.into_iter();
        entries.flat_map(|entry| match &entry.body {
            ConfigEntryBody::ExportedServices(exported) => &exported.services[..],
            _ => &[],
        })
    }

    /// Returns `true` if any config entry configures the service, or references it as a routing target, a terminating
    /// gateway's service or an intention source. Blocking queries watch the config entries table.
    #[must_use]
    pub fn is_configured(&self, service: &str) -> bool {
        self.trace.note_table(TableTopic::ConfigEntries);
        let state = self.state;
        let service = keys::fold(service);
        let has_entry = |kind: &Kind| {
            state
                .config
                .contains_key(&NamePairRef(kind.as_str(), &service))
        };
        let mut targets = state
            .config_references
            .range(NameTripleRef(&service, "", "")..);
        let is_linked = |kind: Kind| {
            let links = &state.gateway_links;
            let mut links = links.range(NameTripleRef(kind.as_str(), &service, "")..);
            let first = links.next();
            first.is_some_and(|link| *link.0 == *kind.as_str() && *link.1 == *service)
        };
        let is_source = |entry: &Arc<ParsedConfigEntry>| {
            let mut sources = intentions(entry).into_iter().flat_map(|body| &body.sources);
            sources.any(|source| keys::fold(&source.name) == service)
        };
        KINDS_OF_SERVICES.iter().any(has_entry)
            || targets.next().is_some_and(|target| *target.0 == *service)
            || is_linked(Kind::TerminatingGateway)
            || self
                .config_entries(Kind::ServiceIntentions)
                .rows
                .into_iter()
                .any(is_source)
    }

    fn kind_index(&self, kind: Kind) -> u64 {
        self.state
            .config_kinds
            .get(kind.as_str())
            .copied()
            .unwrap_or_default()
    }
}
