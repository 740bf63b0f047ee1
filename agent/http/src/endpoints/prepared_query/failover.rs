//! Executes a prepared query in remote datacenters and peers when it finds no local instances.
//!
//! The failover targets are tried one at a time, in the order given by [`failover_places`].

use std::sync::Arc;
use std::time::Duration;

use rand::seq::SliceRandom as _;
use weft_catalog::prepared_query::select;
use weft_catalog::{CatalogState, ReadTrace};
use weft_client::datacenters::RemoteDatacenters;
use weft_cluster::query_failover::{QueryPlace, failover_places, instances_topic};
use weft_proto::v1::PreparedQuery;

use super::{QueryToken, executed};
use crate::request::call::ApiCall;
use crate::request::error::WEFT_REASON;
use crate::request::reply::ApiReply;

/// Timeout for confirming that the cached instances of a remote datacenter are up to date.
const CONFIRMATION: Duration = Duration::from_secs(3);

/// Executes a rendered query against each failover target until a target returns instances. `local` is the empty
/// response from the local datacenter, which is returned if there are no targets.
pub(super) async fn fail_over(
    call: &ApiCall,
    query: &PreparedQuery,
    token: &QueryToken,
    limit: usize,
    local: ApiReply,
) -> ApiReply {
    let datacenters = call.api.deps.datacenters.as_ref();
    let known = datacenters
        .map(RemoteDatacenters::names)
        .unwrap_or_default();
    let mut last = None;
    for (place, tried) in failover_places(query, &known).into_iter().zip(1..) {
        let (state, datacenter, peer) = match place {
            QueryPlace::Peer(peer) => (
                call.api.deps.backend.state().imported(&peer),
                String::new(),
                peer,
            ),
            QueryPlace::Datacenter(name) => (
                instances_in(call, &name, query).await.unwrap_or_default(),
                name,
                String::new(),
            ),
        };
        let query = PreparedQuery {
            peer,
            ..query.clone()
        };
        let (reply, is_empty) =
            execute_there(call, &query, token, limit, &state, &datacenter, tried);
        last = Some(reply);
        if !is_empty {
            break;
        }
    }
    let Some(mut reply) = last else { return local };
    // As in Consul, keep the index and staleness headers of the local datacenter.
    let mut headers = local.headers;
    headers.remove(WEFT_REASON);
    headers.extend(std::mem::take(&mut reply.headers));
    ApiReply { headers, ..reply }
}

/// Returns a state with the query's instances in the datacenter `name`, or `None` if that datacenter is unreachable.
pub(super) async fn instances_in(
    call: &ApiCall,
    name: &str,
    query: &PreparedQuery,
) -> Option<Arc<CatalogState>> {
    let views = call.api.deps.datacenters.as_ref()?.views(name)?;
    let topic = instances_topic(query);
    let known = views.wait(&topic, views.first_wait()).await;
    let current = match known {
        Ok(_) => views.sync(CONFIRMATION).await,
        Err(unknown) => Err(unknown.to_string()),
    };
    if let Err(error) = current {
        if let Some(repeated) = call.api.admit_warning("dc.unreachable") {
            tracing::warn!(reason = "dc.unreachable", http.dc = name, %error, repeated, "a prepared query cannot be executed in another datacenter");
        }
        return None;
    }
    views.look(&topic).map(|seen| seen.state)
}

/// Executes the query against a failover target's `state`. Returns the response, and `true` if no instances were found.
fn execute_there(
    call: &ApiCall,
    query: &PreparedQuery,
    token: &QueryToken,
    limit: usize,
    state: &CatalogState,
    datacenter: &str,
    failovers: u64,
) -> (ApiReply, bool) {
    let trace = ReadTrace::off();
    let mut rows = select(&state.read(&trace), query);
    rows.retain(|row| token.may_see(call, query, row));
    rows.shuffle(&mut *call.api.rng.lock());
    rows.truncate(limit);
    (
        executed(call, query, &rows, datacenter, failovers),
        rows.is_empty(),
    )
}
