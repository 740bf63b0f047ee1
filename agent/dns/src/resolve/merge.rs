//! Resolves a prepared query that merges the instances of several datacenters and peers.
//!
//! Each source is a catalog view. A query waits once, in parallel, for the views that are missing, and is then answered
//! from the views that are available. These responses are never cached.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::rr::RecordType;
use rand::seq::SliceRandom as _;
use weft_base::LogThrottle;
use weft_catalog::prepared_query::{render, select};
use weft_catalog::view::ViewTopic;
use weft_catalog::{CatalogState, ReadTrace};
use weft_cluster::distance::{NEAR_CLIENT, nearest_first};
use weft_cluster::query_failover::{FAILOVER_AGE_MAX, instances_topic};
use weft_cluster::query_merge::{MergeOutcome, MergeSources};
use weft_cluster::{CatalogView, CatalogViewState};
use weft_proto::duration;
use weft_proto::v1::{PreparedQuery, QueryMerge};

use super::datacenters::RemoteView;
use super::zone::ZoneSnapshot;
use super::{CompiledOptions, DnsResolver, MissingData, QueryProgress};
use crate::answer::{ResponseBuilder, ResponseSections};
use crate::lookup::{InstanceOrigin, LookupResult, SelectedInstances, WeightedInstance, selected};
use crate::metrics::EmptyResponseCause;
use crate::name::QueriedName;

/// Maximum number of views that [`FailedSources`] remembers.
const FAILED_VIEWS_MAX: usize = 4_096;
/// Time without queries after which a query waits for a failed view again.
const FAILED_VIEW_TTL: Duration = Duration::from_mins(10);
/// Minimum interval between two warnings about the same prepared query.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// A rendered query with the views of its sources.
pub(super) struct MergedExecution {
    query: PreparedQuery,
    /// Datacenters, nearest first, and then peers.
    answered: Vec<SourceView>,
    /// Names of the datacenters and peers without a current view.
    failed: Vec<String>,
}

struct SourceView {
    state: Arc<CatalogState>,
    datacenter: String,
    peer: Option<String>,
    /// True if `state` is the view that also contains the query, with the coordinates of the nodes.
    has_query: bool,
}

/// The resolver's memory of sources that have failed.
pub(super) struct FailedSources {
    /// The views that did not arrive in time, by datacenter and topic, each with the time of the last query. Queries do
    /// not wait for them again, so that an unreachable datacenter does not delay every response.
    views: HashMap<(String, ViewTopic), Duration>,
    warnings: LogThrottle<String>,
}

impl Default for FailedSources {
    fn default() -> Self {
        Self {
            views: HashMap::new(),
            warnings: LogThrottle::new(WARNING_INTERVAL),
        }
    }
}

impl FailedSources {
    /// Returns `true` if a query should wait for a view that is missing. `has_waited` is true if the query already did.
    fn should_wait(&mut self, view: &RemoteView, has_waited: bool, now: Duration) -> bool {
        let key = (view.datacenter.clone(), view.topic.clone());
        let last_query = self.views.get(&key);
        if !has_waited && last_query.is_none_or(|last| now > *last + FAILED_VIEW_TTL) {
            return true;
        }
        if last_query.is_none() && self.views.len() >= FAILED_VIEWS_MAX {
            self.views.clear();
        }
        self.views.insert(key, now);
        false
    }
}

/// Reads the views of one execution, and collects the missing views that are worth waiting for.
struct SourceReader<'a> {
    resolver: &'a DnsResolver,
    own: &'a CompiledOptions,
    has_waited: bool,
    missing: Vec<RemoteView>,
}

impl SourceReader<'_> {
    /// Returns the view of `topic` in `datacenter`, or `None` if it is missing or outdated.
    fn read(&mut self, datacenter: &str, topic: ViewTopic) -> Option<Arc<CatalogState>> {
        let options = &self.own.options;
        let (catalog, age_max): (Arc<dyn CatalogView>, _) =
            if datacenter.eq_ignore_ascii_case(&options.datacenter) {
                (self.resolver.view.clone(), options.max_stale)
            } else {
                let directory = self.resolver.datacenters.as_ref()?;
                let age_max = FAILOVER_AGE_MAX.min(options.max_stale);
                (directory.catalog(datacenter)?, age_max)
            };
        if let CatalogViewState::Ready { state, age } = catalog.read_topic(&topic) {
            return (age <= age_max).then_some(state);
        }
        let view = RemoteView {
            datacenter: datacenter.to_owned(),
            catalog,
            topic,
            is_optional: true,
        };
        let now = self.resolver.clock.monotonic();
        let mut failed = self.resolver.failed_sources.lock();
        if failed.should_wait(&view, self.has_waited, now) {
            self.missing.push(view);
        }
        None
    }

    /// Reads the datacenters. `with_query` is the view that contains the query, if that is a view of the local catalog.
    fn add_datacenters(
        &mut self,
        execution: &mut MergedExecution,
        merge: &QueryMerge,
        with_query: Option<&Arc<CatalogState>>,
    ) {
        let own = self.own;
        let here = &own.options.datacenter;
        let directory = self.resolver.datacenters.as_ref();
        let remote = directory.map_or(Some(Vec::new()), |directory| directory.names());
        let sources = MergeSources::datacenters(merge, here, remote.as_deref());
        if let Some((directory, unknown)) = directory.zip(sources.failed.first()) {
            // Asking for an unknown datacenter makes a client agent refresh its list of datacenters early.
            drop(directory.catalog(unknown));
        }
        execution.failed.extend(sources.failed);
        for datacenter in sources.known {
            let with_query = with_query.filter(|_| datacenter == *here);
            let topic = instances_topic(&execution.query);
            match with_query
                .cloned()
                .or_else(|| self.read(&datacenter, topic))
            {
                Some(state) => execution.answered.push(SourceView {
                    state,
                    datacenter,
                    peer: None,
                    has_query: with_query.is_some(),
                }),
                None => execution.failed.push(datacenter),
            }
        }
    }

    /// Reads the peers of `datacenter`, which is the datacenter that stores the query.
    fn add_peers(&mut self, execution: &mut MergedExecution, merge: &QueryMerge, datacenter: &str) {
        if merge.peers.is_empty() {
            return;
        }
        let peerings = self.read(datacenter, ViewTopic::Peerings);
        let sources = MergeSources::peers(merge, peerings.as_deref());
        execution.failed.extend(sources.failed);
        for peer in sources.known {
            let topic = ViewTopic::of_peer(&peer, instances_topic(&execution.query));
            match self.read(datacenter, topic) {
                Some(state) => execution.answered.push(SourceView {
                    state,
                    datacenter: datacenter.to_owned(),
                    peer: Some(peer),
                    has_query: false,
                }),
                None => execution.failed.push(peer),
            }
        }
    }
}

impl DnsResolver {
    /// Returns the rendered query that `target` names, if that query merges sources and `qtype` asks for its instances.
    pub(super) fn merged_query(
        &self,
        target: &QueriedName,
        qtype: RecordType,
        state: &CatalogState,
    ) -> Option<PreparedQuery> {
        let QueriedName::Query { name, .. } = target else {
            return None;
        };
        let trace = ReadTrace::off();
        let stored = state.read(&trace).find_prepared_query(name)?;
        if stored.merge.is_none() || matches!(qtype, RecordType::SOA | RecordType::NS) {
            return None;
        }
        render(stored, name, &self.expressions).ok()
    }

    /// Reads the sources of a merged query. `state` contains the query, and `compiled` has the settings for the datacenter
    /// that stores it. The error contains the views that the caller must wait for.
    pub(super) fn read_sources(
        &self,
        query: PreparedQuery,
        state: &Arc<CatalogState>,
        compiled: &CompiledOptions,
        progress: &QueryProgress,
    ) -> Result<MergedExecution, MissingData> {
        let own = self.options.load_full();
        let mut reader = SourceReader {
            resolver: self,
            own: &own,
            has_waited: progress.has_missed_sources,
            missing: Vec::new(),
        };
        let merge = query.merge.clone().unwrap_or_default();
        let mut execution = MergedExecution {
            query,
            answered: Vec::new(),
            failed: Vec::new(),
        };
        let with_query = compiled.remote.is_none().then_some(state);
        reader.add_datacenters(&mut execution, &merge, with_query);
        reader.add_peers(&mut execution, &merge, &compiled.options.datacenter);
        if !reader.missing.is_empty() {
            return Err(MissingData::Sources(reader.missing));
        }
        self.report_outcome(&execution);
        Ok(execution)
    }

    fn report_outcome(&self, execution: &MergedExecution) {
        let outcome = MergeOutcome::of(execution.answered.len(), execution.failed.len());
        self.metrics.count_merged_query(outcome);
        if outcome == MergeOutcome::Complete {
            return;
        }
        let query = &execution.query;
        let now = self.clock.monotonic();
        let admitted = self.failed_sources.lock().warnings.admit(&query.id, now);
        if let Some(repeated) = admitted {
            let reason = EmptyResponseCause::SourcesFailed.reason();
            tracing::warn!(reason, query.name = %query.name, failed = %execution.failed.join(","), repeated, "a prepared query is answered without some of its datacenters or peers");
        }
    }
}

impl MergedExecution {
    /// Builds the response sections. `here` is the agent's datacenter.
    ///
    /// Fails if there are no instances and a source has failed. A resolver would cache NXDOMAIN, although the
    /// failed source may have instances.
    pub(super) fn sections(
        &self,
        zone: &ZoneSnapshot<'_>,
        builder: &ResponseBuilder<'_>,
        here: &str,
        rng: &mut impl rand::Rng,
    ) -> Result<ResponseSections, EmptyResponseCause> {
        let query = &self.query;
        let options = &zone.compiled.options;
        let origins = self.answered.iter().map(|source| InstanceOrigin {
            datacenter: &source.datacenter,
            peer: source.peer.as_deref(),
            uses_wan_addresses: options.translate_wan_addrs
                && !source.datacenter.eq_ignore_ascii_case(here),
        });
        let origins: Vec<_> = origins.collect();
        let trace = ReadTrace::off();
        let ordered = !query.near.is_empty();
        let mut serving = Vec::new();
        let mut cause = EmptyResponseCause::NothingHealthy;
        for (source, origin) in self.answered.iter().zip(&origins) {
            let reader = zone.query_reader.clone();
            let reader = reader.for_peer(origin.peer.unwrap_or_default());
            let mut rows = select(&source.state.read(&trace), query);
            if !rows.is_empty() {
                cause = EmptyResponseCause::Denied;
            }
            rows.retain(|row| reader.can_read_selected_instance(query, row));
            if ordered {
                rows.shuffle(rng);
            }
            // The coordinates of different datacenters are not comparable.
            if source.has_query {
                let client = Some(zone.client);
                nearest_first(
                    &mut rows,
                    &query.near,
                    &options.node,
                    client,
                    &source.state,
                    rng,
                );
            }
            serving.extend(
                rows.iter()
                    .filter_map(selected)
                    .map(|one| WeightedInstance {
                        origin: Some(origin),
                        ..one
                    }),
            );
        }
        if serving.is_empty() {
            return if self.failed.is_empty() {
                Ok(builder.sections(LookupResult::NoName(cause), rng))
            } else {
                Err(EmptyResponseCause::SourcesFailed)
            };
        }
        let found = LookupResult::Query(SelectedInstances {
            serving,
            ttl: duration::parse(&query.dns_ttl).ok(),
            ordered,
            for_client: query.near == NEAR_CLIENT,
        });
        Ok(builder.sections(found, rng))
    }
}
