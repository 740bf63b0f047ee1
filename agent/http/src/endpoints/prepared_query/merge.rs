//! Executes a prepared query that merges the instances of several datacenters and peers.
//!
//! Remote datacenters are asked in parallel. A source that does not answer in time is named in the response, and the
//! request fails only if no source answers.

use std::sync::Arc;

use futures::future::join_all;
use http::{HeaderValue, StatusCode};
use rand::seq::SliceRandom as _;
use weft_catalog::prepared_query::select;
use weft_catalog::{CatalogState, InstanceHealth, ReadTrace};
use weft_cluster::DatacenterDirectory;
use weft_cluster::distance::nearest_first;
use weft_cluster::query_merge::{MERGE_TIMEOUT, MergeOutcome, MergeSources};
use weft_proto::json::JsonObject;
use weft_proto::v1::{PreparedQuery, QueryMerge};

use super::failover::instances_in;
use super::{QueryToken, near, refuse_unknown_fields, service_name, write_instance};
use crate::request::call::ApiCall;
use crate::request::error::{ApiError, WEFT_REASON};
use crate::request::reply::ApiReply;

/// Reason ID of a response that lacks the instances of at least one source.
const PARTIAL_REASON: &str = "query.merge.partial";

/// A source that has answered.
struct AnsweredSource {
    state: Arc<CatalogState>,
    /// The query, with `peer` set if the source is a peer.
    query: PreparedQuery,
    is_local: bool,
}

/// The sources of one execution.
struct QueriedSources {
    /// Datacenters, nearest first, and then peers.
    answered: Vec<AnsweredSource>,
    failed_datacenters: Vec<String>,
    failed_peers: Vec<String>,
}

/// Parses a query's `Merge` object.
pub(super) fn parse(object: &JsonObject<'_>) -> Result<QueryMerge, ApiError> {
    refuse_unknown_fields(object, &["Datacenters", "Peers"])?;
    Ok(QueryMerge {
        datacenters: object.texts("Datacenters")?,
        peers: object.texts("Peers")?,
    })
}

/// Executes a rendered query in all of its sources. `local` is the response to the read of the query's definition, which
/// provides the index and staleness headers.
pub(super) async fn execute(
    call: &ApiCall,
    query: &PreparedQuery,
    token: &QueryToken,
    limit: usize,
    local: ApiReply,
) -> Result<ApiReply, ApiError> {
    let sources = QueriedSources::read(call, query).await;
    let failed = sources.failed_datacenters.len() + sources.failed_peers.len();
    let outcome = MergeOutcome::of(sources.answered.len(), failed);
    call.api.metrics.count_merged_query(outcome);
    if outcome == MergeOutcome::Unavailable {
        let text = format!(
            "No source of this prepared query has answered: {}. Check them with `weft members -wan` and `weft peering list`",
            sources.failures()
        );
        let status = StatusCode::SERVICE_UNAVAILABLE;
        return Err(ApiError::new(status, "query.merge.unavailable", text));
    }
    let mut reply = sources.reply(call, query, token, limit);
    let mut headers = local.headers;
    headers.extend(std::mem::take(&mut reply.headers));
    if outcome == MergeOutcome::Partial {
        headers.insert(WEFT_REASON, HeaderValue::from_static(PARTIAL_REASON));
        if let Some(repeated) = call.api.admit_warning(PARTIAL_REASON) {
            tracing::warn!(reason = PARTIAL_REASON, query.name = %query.name, failed = %sources.failures(), repeated, "a prepared query has returned a partial result");
        }
    }
    Ok(ApiReply { headers, ..reply })
}

impl QueriedSources {
    async fn read(call: &ApiCall, query: &PreparedQuery) -> Self {
        let deps = &call.api.deps;
        let merge = query.merge.clone().unwrap_or_default();
        let here = &deps.info.datacenter;
        let state = deps.backend.state();
        let directory = deps.datacenters.as_ref();
        let remote = directory.map_or(Some(Vec::new()), DatacenterDirectory::names);
        let datacenters = MergeSources::datacenters(&merge, here, remote.as_deref());
        let peers = MergeSources::peers(&merge, Some(&state));
        let mut sources = Self {
            answered: Vec::new(),
            failed_datacenters: datacenters.failed,
            failed_peers: peers.failed,
        };
        let reads = datacenters.known.iter();
        let reads = reads.map(|name| read_datacenter(call, name, query));
        let results = join_all(reads).await;
        for (name, result) in datacenters.known.into_iter().zip(results) {
            match result {
                Some(state) => sources.answered.push(AnsweredSource {
                    state,
                    query: query.clone(),
                    is_local: name == *here,
                }),
                None => sources.failed_datacenters.push(name),
            }
        }
        sources.failed_datacenters.sort();
        let imports = peers.known.into_iter().map(|peer| AnsweredSource {
            state: state.imported(&peer),
            query: PreparedQuery {
                peer,
                ..query.clone()
            },
            is_local: false,
        });
        sources.answered.extend(imports);
        sources
    }

    /// Lists the failed sources for a message, as in `datacenter "dc2", peer "east"`.
    fn failures(&self) -> String {
        let datacenters = self.failed_datacenters.iter();
        let datacenters = datacenters.map(|name| format!("datacenter {name:?}"));
        let peers = self
            .failed_peers
            .iter()
            .map(|name| format!("peer {name:?}"));
        Vec::from_iter(datacenters.chain(peers)).join(", ")
    }

    fn reply(
        &self,
        call: &ApiCall,
        query: &PreparedQuery,
        token: &QueryToken,
        limit: usize,
    ) -> ApiReply {
        let trace = ReadTrace::off();
        let mut rows = self.instances(call, query, token, &trace);
        rows.truncate(limit);
        ApiReply::json_from(|json| {
            json.object(|json| {
                service_name::write(json, call, query);
                json.key("Nodes")
                    .list(&rows, |json, (row, peer)| write_instance(json, row, peer));
                json.key("DNS")
                    .object(|json| json.key("TTL").string(&query.dns_ttl));
                json.key("Datacenter")
                    .string(&call.api.deps.info.datacenter);
                json.key("Failovers").number(0);
                json.key("PeerName").string("");
                for (key, names) in [
                    ("FailedDatacenters", &self.failed_datacenters),
                    ("FailedPeers", &self.failed_peers),
                ] {
                    if !names.is_empty() {
                        json.key(key).strings(names);
                    }
                }
            });
        })
    }

    /// Returns the readable instances, each with its peer. With `Near`, the sources keep their order, and local instances
    /// are sorted by distance. Otherwise, all instances are shuffled together.
    fn instances<'a>(
        &'a self,
        call: &ApiCall,
        query: &PreparedQuery,
        token: &QueryToken,
        trace: &'a ReadTrace,
    ) -> Vec<(InstanceHealth<'a>, &'a str)> {
        let near = near(call, query);
        let mut all = Vec::new();
        for source in &self.answered {
            let mut rows = select(&source.state.read(trace), &source.query);
            rows.retain(|row| token.may_see(call, &source.query, row));
            let rng = &mut *call.api.rng.lock();
            rows.shuffle(rng);
            // The coordinates of different datacenters are not comparable.
            if source.is_local {
                let node = call.agent_node();
                nearest_first(&mut rows, near, node, call.source(), &source.state, rng);
            }
            all.extend(
                rows.into_iter()
                    .map(|row| (row, source.query.peer.as_str())),
            );
        }
        if near.is_empty() {
            all.shuffle(&mut *call.api.rng.lock());
        }
        all
    }
}

/// Returns a current state with the query's instances in the datacenter `name`, or `None` if it does not answer in time.
async fn read_datacenter(
    call: &ApiCall,
    name: &str,
    query: &PreparedQuery,
) -> Option<Arc<CatalogState>> {
    let deps = &call.api.deps;
    if name == deps.info.datacenter {
        return Some(deps.backend.state());
    }
    let reading = instances_in(call, name, query);
    tokio::time::timeout(MERGE_TIMEOUT, reading).await.ok()?
}
