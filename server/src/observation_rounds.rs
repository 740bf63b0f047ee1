//! Observations of all nodes: one round of calls to all servers for each query.
//!
//! Each agent is connected to one of the servers, so every server is queried, and none has a special role. If one does
//! not reply, its agents are missing until they have connected to another one.
//!
//! Owns: these rounds, and sharing one among equal queries, such as those of several web browsers.
//! Never: waits for a server longer than two seconds, or hides that it did not reply.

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

/// Maximum time for the reply of another server.
const SERVER_REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which a round serves equal queries.
const ROUND_LIFETIME: Duration = Duration::from_millis(500);
/// As [`ROUND_LIFETIME`], for queries that wait until the proxies have settled.
const SETTLING_ROUND_LIFETIME: Duration = Duration::from_millis(100);
/// Maximum number of different queries that are shared at a time. Further ones have a round of their own.
const ROUNDS_MAX: usize = 64;
/// Interval at which demands and reports expire.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

type ObservationRound = Shared<BoxFuture<'static, Arc<ClusterObservations>>>;

/// Observes the cluster through all servers.
pub(crate) struct ObservationRounds {
    server: Arc<ServerCore>,
    pub(crate) store: Arc<ObservationStore>,
    /// By encoded query, with the time until which it is shared.
    shared: Mutex<HashMap<Vec<u8>, (ObservationRound, Duration)>>,
}

/// A server of the membership. Without an address, it is this one.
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

    /// Observations of all nodes that have reported.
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

    /// The current round for `query`, or a new one.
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
        // Agents change their server from time to time. Until the previous one has dropped their reports, their traffic
        // is counted twice.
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

    /// This server, then all others of the membership.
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

    /// The observations of this server's own agents. Makes them report.
    pub(crate) async fn reply(
        &self,
        query: v1::ObserveRequest,
    ) -> Result<v1::ObserveReply, ObservationRefusal> {
        let selected = self.store.select(&query)?;
        let state = self.server.state();
        let metrics = self.store.metrics.clone();
        // Adding up the traffic of a thousand nodes takes too long for the threads that serve other requests.
        let building =
            tokio::task::spawn_blocking(move || build_reply(selected, &query, &state, &metrics));
        // Without a result the process is ending, or has logged a defect.
        Ok(building.await.unwrap_or_default())
    }

    fn refresh(&self) {
        self.store.refresh();
        let now = self.server.clock.monotonic();
        self.shared.lock().retain(|_, (_, until)| *until > now);
    }
}

/// Lets demands, reports and shared rounds expire, until the server stops. Without a demand there is nothing to do.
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
