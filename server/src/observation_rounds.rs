//! Collects the observations of all nodes by fanning each query out to all servers.
//!
//! Each agent is connected to one server, so every server must be queried. A server that does not reply within two
//! seconds is reported as unreachable, and its agents are missing until they reconnect to another server.
//!
//! Identical queries, such as those from several web browsers, share one round of calls.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, join_all};
use parking_lot::Mutex;
use prost::Message as _;
use tonic::{Code, Status};
use weft_cluster::ClusterObservations;
use weft_proto::v1;

use crate::forward::PeerCallError;
use crate::observation::{
    ObservationRefusal, ObservationStore, ServerReply, build_reply, combine_replies,
    outdated_reports,
};
use crate::server_core::ServerCore;

/// Timeout for another server's reply.
const SERVER_REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which the result of a round is reused for identical queries.
const ROUND_LIFETIME: Duration = Duration::from_millis(500);
/// Like [`ROUND_LIFETIME`], but for queries that wait for the proxies to apply a change.
const SETTLING_ROUND_LIFETIME: Duration = Duration::from_millis(100);
/// Maximum number of distinct queries with a shared round. Additional queries are not shared.
const ROUNDS_MAX: usize = 64;
/// Interval at which expired demands and reports are removed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

type ObservationRound = Shared<BoxFuture<'static, Arc<ClusterObservations>>>;

/// Queries all servers for observations and merges their replies.
pub(crate) struct ObservationRounds {
    server: Arc<ServerCore>,
    pub(crate) store: Arc<ObservationStore>,
    /// Shared rounds and their expiry times, keyed by encoded query.
    shared: Mutex<HashMap<Vec<u8>, (ObservationRound, Duration)>>,
}

/// A Raft member to query. `address` is `None` for the local server.
#[derive(Clone)]
struct QueriedServer {
    name: String,
    address: Option<String>,
}

impl ObservationRounds {
    pub(crate) fn new(server: Arc<ServerCore>, store: Arc<ObservationStore>) -> Self {
        Self {
            server,
            store,
            shared: Mutex::default(),
        }
    }

    /// Returns the observations of all nodes that have reported.
    pub(crate) async fn observe(
        self: &Arc<Self>,
        query: v1::ObserveRequest,
    ) -> ClusterObservations {
        self.store.metrics.queried("client");
        let round = self.round(v1::ObserveRequest {
            now_millis: 0,
            outdated: Vec::new(),
            ..query
        });
        (*round.await).clone()
    }

    /// Returns the shared round for `query`, or starts a new round.
    fn round(self: &Arc<Self>, query: v1::ObserveRequest) -> ObservationRound {
        let key = query.encode_to_vec();
        let now = self.server.clock.monotonic();
        let mut shared = self.shared.lock();
        shared.retain(|_, (_, until)| *until > now);
        if let Some((round, _)) = shared.get(&key) {
            return round.clone();
        }
        let lifetime = match query.settle_index {
            0 => ROUND_LIFETIME,
            _ => SETTLING_ROUND_LIFETIME,
        };
        let rounds = self.clone();
        let round = async move { Arc::new(rounds.query_all(query).await) };
        let round = round.boxed().shared();
        if shared.len() < ROUNDS_MAX {
            shared.insert(key, (round.clone(), now + lifetime));
        }
        round
    }

    async fn query_all(&self, mut query: v1::ObserveRequest) -> ClusterObservations {
        let begun = self.server.clock.monotonic();
        let now_millis = self.server.clock.wall().get();
        query.now_millis = now_millis;
        let servers = self.servers();
        let calls = servers.iter().cloned();
        let calls = calls.map(|server| self.query_server(server, query.clone()));
        let mut replies = join_all(calls).await;
        // An agent that has switched servers is counted twice. Query its previous server again, which drops the
        // outdated report.
        let outdated = outdated_reports(&replies).into_iter().enumerate();
        let outdated = outdated.filter(|(_, outdated)| !outdated.is_empty());
        let calls = outdated.map(|(at, outdated)| {
            let query = v1::ObserveRequest {
                outdated,
                ..query.clone()
            };
            let call = self.query_server(servers[at].clone(), query);
            async move { (at, call.await) }
        });
        for (at, reply) in join_all(calls).await {
            if reply.reply.is_ok() {
                replies[at] = reply;
            }
        }
        let took = self.server.clock.monotonic().saturating_sub(begun);
        self.store.metrics.combined(took);
        combine_replies(replies, now_millis)
    }

    /// Returns this server, followed by all other Raft members.
    fn servers(&self) -> Vec<QueriedServer> {
        let status = self.server.status();
        let others = status.other_members().map(|member| QueriedServer {
            name: member.peer.name.clone(),
            address: Some(self.server.transport.address_of(&member.peer)),
        });
        let this = QueriedServer {
            name: self.server.config.node_name.clone(),
            address: None,
        };
        std::iter::once(this).chain(others).collect()
    }

    async fn query_server(&self, server: QueriedServer, query: v1::ObserveRequest) -> ServerReply {
        let reply = match &server.address {
            None => {
                let reply = self.reply(query).await;
                reply.map_err(|refusal| format!("{refusal} ({})", refusal.reason()))
            }
            Some(address) => self.call(address, query).await,
        };
        ServerReply {
            server: server.name,
            reply,
        }
    }

    async fn call(
        &self,
        address: &str,
        query: v1::ObserveRequest,
    ) -> Result<v1::ObserveReply, String> {
        let call =
            self.server
                .forwarder
                .call(address, SERVER_REPLY_TIMEOUT, async move |mut client| {
                    client.observe(query).await.map_err(explain_older_server)
                });
        call.await.map_err(|cause| match cause {
            PeerCallError::NotSent(why) | PeerCallError::Unknown(why) => why,
        })
    }

    /// Returns the observations of the agents connected to this server, and requests that they keep reporting.
    pub(crate) async fn reply(
        &self,
        query: v1::ObserveRequest,
    ) -> Result<v1::ObserveReply, ObservationRefusal> {
        let selected = self.store.select(&query)?;
        let state = self.server.state();
        let metrics = self.store.metrics.clone();
        // Aggregating the traffic of a thousand nodes is too slow for the async worker threads.
        let building =
            tokio::task::spawn_blocking(move || build_reply(selected, &query, &state, &metrics));
        // The task fails only if the runtime is shutting down or it panicked, which has already been logged.
        Ok(building.await.unwrap_or_default())
    }

    fn refresh(&self) {
        self.store.refresh();
        let now = self.server.clock.monotonic();
        self.shared.lock().retain(|_, (_, until)| *until > now);
    }
}

/// Periodically expires demands, reports and shared rounds until the server stops. Sleeps while there is no demand.
pub(crate) async fn run(rounds: Arc<ObservationRounds>) {
    let mut stop = rounds.server.stop.subscribe();
    let mut demands = rounds.store.demand.subscribe();
    loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stopped| *stopped) => break,
            _ = demands.wait_for(Option::is_some) => {}
        }
        tokio::select! {
            biased;
            _ = stop.wait_for(|stopped| *stopped) => break,
            () = tokio::time::sleep(REFRESH_INTERVAL) => rounds.refresh(),
        }
    }
    rounds.shared.lock().clear();
}

fn explain_older_server(status: Status) -> Status {
    match status.code() {
        Code::Unimplemented => Status::unimplemented(
            "the server has an older version, which cannot show observations; upgrade it",
        ),
        _ => status,
    }
}

#[cfg(test)]
mod tests;
