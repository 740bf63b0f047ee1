//! Names of other datacenters, and prepared queries that fail over to them.
//!
//! Owns: which catalog answers a query. Never: reads it; the resolver does, as that of this datacenter.
//! Source: Consul docs, "DNS interface"; Consul HTTP API, "Prepared queries".

use std::sync::Arc;

use hickory_proto::rr::RecordType;
use weft_catalog::prepared_query::{render, select};
use weft_catalog::view::ViewTopic;
use weft_catalog::{CatalogState, ReadTrace};
use weft_cluster::query_failover::{FAILOVER_AGE_MAX, failover_datacenters, instances_topic};
use weft_cluster::{CatalogView, CatalogViewState};
use weft_proto::v1::PreparedQuery;

use super::{CompiledOptions, DnsResolver, MissingData, QueryProgress, WAITS_MAX};
use crate::name::QueriedName;
use crate::options::DnsOptions;
use crate::permissions::DnsPermissions;

/// A view of another datacenter's catalog.
pub(super) struct RemoteView {
    pub(super) datacenter: String,
    pub(super) catalog: Arc<dyn CatalogView>,
    pub(super) topic: ViewTopic,
    /// Without it, another datacenter can answer the query.
    pub(super) is_optional: bool,
}

/// A prepared query that another datacenter answers.
pub(super) struct RemoteExecution {
    pub(super) query: PreparedQuery,
    pub(super) state: Arc<CatalogState>,
    /// The settings for names of that datacenter.
    pub(super) compiled: Arc<CompiledOptions>,
}

impl CompiledOptions {
    fn in_datacenter(&self, name: &str, catalog: Arc<dyn CatalogView>) -> Arc<Self> {
        Arc::new(Self {
            options: DnsOptions {
                datacenter: name.to_owned(),
                uses_wan_addresses: self.options.translate_wan_addrs,
                ..self.options.clone()
            },
            domains: self.domains.clone(),
            primary_domain: self.primary_domain.clone(),
            remote: Some(catalog),
        })
    }

    /// The view that a query has to wait for.
    pub(super) fn missing_view(&self, topic: ViewTopic) -> MissingData {
        match &self.remote {
            None => MissingData::View(topic),
            Some(catalog) => MissingData::RemoteView(RemoteView {
                datacenter: self.options.datacenter.clone(),
                catalog: catalog.clone(),
                topic,
                is_optional: false,
            }),
        }
    }
}

impl DnsResolver {
    /// In `<service>.virtual.<label>`, a label that is no datacenter names a peer.
    pub(super) fn with_peer(&self, target: QueriedName, here: &str) -> QueriedName {
        let is_datacenter = |label: &str| {
            // While the datacenters are not known, the label may be one.
            let names = self
                .datacenters
                .as_ref()
                .map_or(Some(Vec::new()), |directory| directory.names());
            label.eq_ignore_ascii_case(here)
                || names
                    .is_none_or(|names| names.iter().any(|name| name.eq_ignore_ascii_case(label)))
        };
        match target {
            QueriedName::Virtual {
                name,
                datacenter: Some(peer),
            } if !is_datacenter(&peer) => QueriedName::Imported {
                peer,
                target: Box::new(QueriedName::Virtual {
                    name,
                    datacenter: None,
                }),
            },
            target => target,
        }
    }

    /// The settings for a name: with the catalog of another datacenter, if it is one of its names. An unknown one has no
    /// names. `None`: the datacenters are not known yet.
    pub(super) fn options_for(
        &self,
        target: &QueriedName,
        qtype: RecordType,
        own: &Arc<CompiledOptions>,
    ) -> Option<Arc<CompiledOptions>> {
        // These records are those of the domain itself, whatever the name.
        let is_apex = matches!(qtype, RecordType::SOA | RecordType::NS);
        let here = &own.options.datacenter;
        let other = target
            .datacenter()
            .filter(|name| !is_apex && !name.eq_ignore_ascii_case(here));
        let (Some(name), Some(directory)) = (other, &self.datacenters) else {
            return Some(own.clone());
        };
        let names = directory.names()?;
        let is_listed = names.iter().any(|one| one.eq_ignore_ascii_case(name));
        if matches!(target, QueriedName::EmptyNonTerminal { .. }) && !is_listed {
            // Any word can stand there, and no catalog is read for these names.
            return Some(own.clone());
        }
        Some(match directory.catalog(name) {
            Some(catalog) => own.in_datacenter(name, catalog),
            None => own.clone(),
        })
    }

    /// Finds the datacenter that answers a prepared query without instances here. `Ok(None)`: the query has instances,
    /// or no other datacenter has. The error is a view to wait for.
    pub(super) fn fail_over(
        &self,
        target: &QueriedName,
        state: &CatalogState,
        compiled: &Arc<CompiledOptions>,
        reader: &DnsPermissions<'_>,
        progress: &QueryProgress,
    ) -> Result<Option<RemoteExecution>, MissingData> {
        let (QueriedName::Query { name, .. }, None, Some(directory)) =
            (target, &compiled.remote, &self.datacenters)
        else {
            return Ok(None);
        };
        let trace = ReadTrace::off();
        let stored = state.read(&trace).find_prepared_query(name);
        let stored = stored.filter(|query| query.failover.is_some());
        let query = stored.and_then(|query| render(query, name, &self.expressions).ok());
        let Some(query) = query.filter(|query| !has_instances(state, query, reader)) else {
            return Ok(None);
        };
        let topic = instances_topic(&query);
        for datacenter in failover_datacenters(&query, &directory.names().unwrap_or_default()) {
            let Some(catalog) = directory.catalog(&datacenter) else {
                continue;
            };
            match catalog.read_topic(&topic) {
                CatalogViewState::Ready { state, age }
                    if age <= FAILOVER_AGE_MAX && has_instances(&state, &query, reader) =>
                {
                    let compiled = compiled.in_datacenter(&datacenter, catalog);
                    return Ok(Some(RemoteExecution {
                        query,
                        state,
                        compiled,
                    }));
                }
                CatalogViewState::Unknown
                    if progress.views < WAITS_MAX && !progress.away.contains(&datacenter) =>
                {
                    return Err(MissingData::RemoteView(RemoteView {
                        datacenter,
                        catalog,
                        topic,
                        is_optional: true,
                    }));
                }
                _ => {}
            }
        }
        Ok(None)
    }
}

fn has_instances(state: &CatalogState, query: &PreparedQuery, reader: &DnsPermissions<'_>) -> bool {
    let trace = ReadTrace::off();
    let rows = select(&state.read(&trace), query);
    rows.iter()
        .any(|row| reader.shows_instance(row.node, row.service))
}
