//! Selects the catalog for names in remote datacenters and for prepared queries that fail over.
//!
//! The resolver then reads the selected catalog in the same way as the local catalog.
//!
//! See "DNS interface" in the Consul docs and "Prepared queries" in the Consul HTTP API docs.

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
    /// Whether the query can fail over to another datacenter if this view is unavailable.
    pub(super) is_optional: bool,
}

/// A prepared query that is executed against the catalog of a remote datacenter or a peer.
pub(super) struct RemoteExecution {
    pub(super) query: PreparedQuery,
    pub(super) state: Arc<CatalogState>,
    /// Settings for resolving names in the target datacenter.
    pub(super) compiled: Arc<CompiledOptions>,
}

impl RemoteExecution {
    /// Rewrites the queried name so that it refers to the catalog of the target datacenter or peer.
    pub(super) fn name_in_target_catalog(&self, name: QueriedName) -> QueriedName {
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

    /// Returns the local or remote view of `topic` that a query must wait for.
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
    /// Treats the label in `<service>.virtual.<label>` as a peer name if it is not a known datacenter.
    pub(super) fn with_peer(&self, target: QueriedName, here: &str) -> QueriedName {
        let is_datacenter = |label: &str| {
            // Assume that the label is a datacenter while the list of datacenters is unavailable.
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

    /// Returns the settings for resolving `target`, which include the remote catalog if `target` is in another
    /// datacenter.
    ///
    /// An unknown datacenter uses the local settings, under which the name does not exist. Returns `None` if the list
    /// of datacenters is not available yet.
    pub(super) fn options_for(
        &self,
        target: &QueriedName,
        qtype: RecordType,
        own: &Arc<CompiledOptions>,
    ) -> Option<Arc<CompiledOptions>> {
        // SOA and NS queries always return the records of the zone apex, regardless of the name.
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
            // The label may be an arbitrary word rather than a datacenter, and empty non-terminals do not need a
            // catalog.
            return Some(own.clone());
        }
        Some(match directory.catalog(name) {
            Some(catalog) => own.in_datacenter(name, catalog),
            None => own.clone(),
        })
    }

    /// Selects the datacenter or peer to fail over to when a prepared query has no local instances.
    ///
    /// Returns `Ok(None)` if the query has local instances or no failover target has instances. The error contains a
    /// view that the caller must wait for.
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
                    if progress.views < WAITS_MAX
                        && !progress.unresponsive_datacenters.contains(&datacenter) =>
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
        // A query that names a peer must not fall back to the local catalog, where a service with the same name is
        // unrelated.
        own_peer.map(at_peer).transpose()
    }
}

fn has_instances(state: &CatalogState, query: &PreparedQuery, reader: &DnsPermissions<'_>) -> bool {
    let trace = ReadTrace::off();
    let rows = select(&state.read(&trace), query);
    rows.iter()
        .any(|row| reader.can_read_selected_instance(query, row))
}
