//! Names of other datacenters, and prepared queries that fail over to them.
//!
//! Owns: which catalog answers a query. Never: reads it; the resolver does, as that of this datacenter.
//! Source: Consul docs, "DNS interface"; Consul HTTP API, "Prepared queries".

use std::sync::Arc;

use hickory_proto::rr::RecordType;
use weft_catalog::prepared_query::{render, select};
use weft_catalog::view::ViewTopic;
use weft_catalog::{CatalogState, ReadTrace};
use weft_cluster::query_failover::{
    FAILOVER_AGE_MAX, QueryPlace, failover_places, instances_topic,
};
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

/// A prepared query that another datacenter answers, or the peer that it names.
pub(super) struct RemoteExecution {
    pub(super) query: PreparedQuery,
    pub(super) state: Arc<CatalogState>,
    /// The settings for names of that datacenter.
    pub(super) compiled: Arc<CompiledOptions>,
}

impl RemoteExecution {
    /// The queried name as one of the catalog that answers.
    pub(super) fn name_there(&self, name: QueriedName) -> QueriedName {
        let name = name.without_datacenter();
        match self.query.peer.as_str() {
            "" => name,
            peer => QueriedName::Imported {
                peer: peer.to_owned(),
                target: Box::new(name),
            },
        }
    }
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

    /// Finds the datacenter or peer that answers a prepared query without instances here. `Ok(None)`: the query has instances,
    /// or no other datacenter has. The error is a view to wait for.
    pub(super) fn fail_over(
        &self,
        target: &QueriedName,
        state: &CatalogState,
        compiled: &Arc<CompiledOptions>,
        reader: &DnsPermissions<'_>,
        progress: &QueryProgress,
    ) -> Result<Option<RemoteExecution>, MissingData> {
        let QueriedName::Query { name, .. } = target else {
            return Ok(None);
        };
        let trace = ReadTrace::off();
        let stored = state.read(&trace).find_prepared_query(name);
        let stored = stored.filter(|query| query.failover.is_some() || !query.peer.is_empty());
        let query = stored.and_then(|query| render(query, name, &self.expressions).ok());
        let Some(mut query) =
            query.filter(|query| !query.peer.is_empty() || !has_instances(state, query, reader))
        else {
            return Ok(None);
        };
        let own_peer = Some(std::mem::take(&mut query.peer)).filter(|peer| !peer.is_empty());
        let directory = self.datacenters.as_ref();
        let mut places = Vec::from_iter(own_peer.clone().map(QueryPlace::Peer));
        if compiled.remote.is_none() {
            places.extend(failover_places(
                &query,
                &directory.and_then(|all| all.names()).unwrap_or_default(),
            ));
        }
        let topic = instances_topic(&query);
        let at_peer = |peer: String| {
            let topic = ViewTopic::of_peer(&peer, topic.clone());
            match compiled
                .remote
                .as_ref()
                .unwrap_or(&self.view)
                .read_topic(&topic)
            {
                CatalogViewState::Ready { state, .. } => Ok(RemoteExecution {
                    query: PreparedQuery {
                        peer,
                        ..query.clone()
                    },
                    state,
                    compiled: compiled.clone(),
                }),
                CatalogViewState::Unknown => Err(compiled.missing_view(topic)),
            }
        };
        for place in places {
            let datacenter = match place {
                QueryPlace::Datacenter(name) => name,
                QueryPlace::Peer(peer) => {
                    let found = at_peer(peer)?;
                    if has_instances(
                        &found.state,
                        &query,
                        &reader.clone().for_peer(&found.query.peer),
                    ) {
                        return Ok(Some(found));
                    }
                    continue;
                }
            };
            let Some(catalog) = directory.and_then(|all| all.catalog(&datacenter)) else {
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
        // A service of the same name in this cluster is another one.
        own_peer.map(at_peer).transpose()
    }
}

fn has_instances(state: &CatalogState, query: &PreparedQuery, reader: &DnsPermissions<'_>) -> bool {
    let trace = ReadTrace::off();
    let rows = select(&state.read(&trace), query);
    rows.iter().any(|row| reader.shows_selected(query, row))
}
