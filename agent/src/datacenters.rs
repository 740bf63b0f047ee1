//! Discovers and connects to other datacenters. Servers discover them through the WAN gossip pool, and client agents
//! query their servers.
//!
//! This module joins the WAN pool, computes the distance to each datacenter and opens the connections. The HTTP API,
//! DNS and the mesh decide which requests are sent to another datacenter.
//!
//! See the Consul docs, "WAN federation".

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Limited};
use prometheus_client::registry::Registry;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use weft_acl::{AccessControl, TokenSlot};
use weft_client::datacenters::{
    DatacenterConnector, ReachableDatacenter, RemoteDatacenters, RemoteDatacentersConfig,
};
use weft_client::views::SubscriptionStreams;
use weft_client::{DialResult, ReportedServers, ServerAddress, ServerClient, ServerStream};
use weft_cluster::{PoolMembership, RelayBody, RelayCall, RelayTimeout, RequestRelay as _};
use weft_config::RuntimeConfig;
use weft_gossip::{Gossip, GossipDriverConfig, GossipMember, GossipMemberStatus};
use weft_identity::SealingKey;
use weft_local::LocalState;
use weft_proto::clock::Clock;
use weft_proto::coordinate::Coordinate;
use weft_proto::v1;
use weft_server::{DatacenterServers, Server, ServerTransport};

use super::health_thread;
use super::node::WAN_PORT_TAG;
use super::settings::gossip::wan_gossip_config;
use super::settings::views::views_config;
use super::tls::ConfiguredTls;
use crate::role::agent_role::AgentRole;
use crate::role::client_role;
use crate::role::client_role::ViewStreams;
use crate::role::server_backend::GossipMembership;
use crate::role::server_discovery;

/// Interval for updating datacenter distances and for looking for local servers that are missing from the WAN pool.
const UPDATE_INTERVAL: Duration = Duration::from_secs(30);
/// Interval at which a client agent refreshes the datacenter list. Up to 50% jitter is added.
const NAMES_INTERVAL: Duration = Duration::from_secs(60);
/// Retry interval for fetching the datacenter list while no server responds.
const NAMES_RETRY: Duration = Duration::from_secs(1);
/// Minimum interval between datacenter list refreshes triggered by requests for an unknown datacenter.
const NAMES_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Time for which a client agent retains a datacenter that its servers no longer report. A server that has just started
/// has not yet discovered the other datacenters.
const ABSENCE_MAX: Duration = Duration::from_mins(5);
/// Time for which a restarted server expects the datacenters that it knew before. The wait is limited, because such a
/// datacenter may have been removed.
const REJOIN_WAIT: Duration = Duration::from_mins(5);
const NAMES_BYTES_MAX: usize = 64 << 10;

/// Connections to other datacenters and, on servers, the WAN gossip pool used to discover them.
pub(crate) struct DatacenterLinks {
    pub(crate) remote: RemoteDatacenters,
    pool: Option<Arc<Gossip>>,
}

/// Agent components required by [`DatacenterLinks::start`].
pub(crate) struct LinkDependencies<'a> {
    pub(crate) config: &'a RuntimeConfig,
    pub(crate) node_id: &'a str,
    pub(crate) tls: &'a ConfiguredTls,
    pub(crate) role: &'a AgentRole,
    /// The gossip pool of this datacenter.
    pub(crate) lan: Arc<Gossip>,
    /// The runtime for gossip.
    pub(crate) health: &'a Handle,
    pub(crate) sealing: &'a SealingKey,
    pub(crate) access: AccessControl,
    pub(crate) local: LocalState,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) seed: u64,
    pub(crate) stop: CancellationToken,
}

impl DatacenterLinks {
    /// Keeps the datacenter list up to date until `stop` is cancelled. On a server, also joins the WAN gossip pool.
    ///
    /// Returns an error if the gossip key is invalid.
    pub(crate) async fn start(deps: LinkDependencies<'_>) -> anyhow::Result<Self> {
        let config = deps.config;
        let own = config.datacenter.clone();
        let remote = remote_datacenters(&deps);
        let pool = match deps.role {
            AgentRole::Server(server, _) => {
                let raft_id = deps.role.raft_id();
                let settings =
                    wan_gossip_config(config, deps.node_id, raft_id.as_deref(), deps.sealing)?;
                // Until the WAN pool has its own keyring, it uses the LAN pool's current keys, which may differ from
                // the configured keys.
                let settings = settings.map(|settings| GossipDriverConfig {
                    keyring: deps.lan.keyring().or(settings.keyring),
                    ..settings
                });
                let pool = start_pool(config, settings, deps.health, deps.clock).await;
                if let Some(pool) = &pool {
                    let following = PoolFollower {
                        pool: pool.clone(),
                        server: server.clone(),
                        remote: remote.clone(),
                        own: own.clone(),
                        joins_other_datacenters: joins_other_datacenters(config),
                    };
                    tokio::spawn(following.run(deps.stop));
                    tokio::spawn(join_own_servers(deps.lan, pool.clone(), own));
                } else {
                    remote.set_datacenters(Vec::new());
                }
                pool
            }
            AgentRole::Client(role) => {
                let names = DatacenterNames {
                    client: role.client.clone(),
                    remote: remote.clone(),
                    own,
                    // Add jitter so that agents started at the same time do not send their requests at the same time.
                    interval: NAMES_INTERVAL
                        + Duration::from_millis(deps.seed % (NAMES_INTERVAL.as_secs() * 500)),
                };
                tokio::spawn(names.run(deps.lan));
                None
            }
        };
        Ok(Self { remote, pool })
    }

    /// Returns the WAN gossip pool. Only servers have this pool.
    pub(crate) fn pool(&self) -> Option<&Arc<Gossip>> {
        self.pool.as_ref()
    }

    /// Returns the WAN pool's membership interface for the HTTP API.
    pub(crate) fn membership(&self) -> Option<Arc<dyn PoolMembership>> {
        let pool = self.pool.clone()?;
        Some(Arc::new(GossipMembership(pool)))
    }

    pub(crate) fn register_metrics(&self, registry: &mut Registry) {
        self.remote.register_metrics(registry);
    }

    /// Leaves the WAN pool gracefully, so that other datacenters do not mark this server as failed.
    pub(crate) async fn leave(&self, limit: Duration) {
        if let Some(pool) = &self.pool {
            pool.leave(limit).await;
        }
    }

    pub(crate) async fn shutdown(&self) {
        if let Some(pool) = &self.pool {
            pool.shutdown().await;
        }
    }
}

fn remote_datacenters(deps: &LinkDependencies<'_>) -> RemoteDatacenters {
    let config = deps.config;
    let connector = AgentConnector {
        transport: ServerTransport::new(deps.tls.rpc(), config.limits.rpc_handshake_timeout),
        greeting: v1::AgentGreeting {
            cluster_id: String::new(),
            datacenter: String::new(),
            node_name: config.node.name.clone(),
            node_id: deps.node_id.to_owned(),
            origin: config.datacenter.clone(),
            forwarded: config.server,
            ..v1::AgentGreeting::default()
        },
        sends_token: client_role::sends_token(config),
        is_server: config.server,
        access: deps.access.clone(),
        local: deps.local.clone(),
    };
    let access = deps.access.clone();
    let settings = RemoteDatacentersConfig {
        client: client_role::client_config(config, deps.seed),
        views: views_config(config, "", deps.seed),
        agent_token: Arc::new(move || access.token(TokenSlot::Agent)),
        clock: deps.clock.clone(),
        stop: deps.stop.clone(),
    };
    RemoteDatacenters::new(settings, Arc::new(connector))
}

/// Starts the WAN gossip pool. If the port is in use, the server runs without the pool, which the local cluster does
/// not need.
///
/// The failure is logged as an error only if the server is configured to join another datacenter, because running
/// several servers on one machine is common.
async fn start_pool(
    config: &RuntimeConfig,
    settings: Option<GossipDriverConfig>,
    health: &Handle,
    clock: Arc<dyn Clock>,
) -> Option<Arc<Gossip>> {
    match health_thread::start_gossip(health, settings?, clock).await {
        Ok(pool) => return Some(Arc::new(pool)),
        Err(cause) if !joins_other_datacenters(config) => {
            tracing::info!(reason = "gossip.wan_off", error = %cause, "other datacenters cannot join this server; if there are any, set ports.serf_wan to a free port");
        }
        Err(cause) => {
            tracing::error!(reason = "gossip.wan_off", error = %cause, "this server is not connected to other datacenters: set ports.serf_wan to a free port, and restart it");
        }
    }
    None
}

/// Returns `true` if the configuration lists servers of other datacenters to join.
fn joins_other_datacenters(config: &RuntimeConfig) -> bool {
    let join = &config.join_wan;
    !join.retry_join.is_empty() || !join.clouds.is_empty()
}

/// Opens connections to other datacenters. A server dials the remote servers directly, and a client agent connects
/// through its local servers.
struct AgentConnector {
    transport: ServerTransport,
    greeting: v1::AgentGreeting,
    is_server: bool,
    sends_token: bool,
    access: AccessControl,
    local: LocalState,
}

impl DatacenterConnector for AgentConnector {
    fn dial(&self, datacenter: &str, address: &str) -> BoxFuture<'static, DialResult> {
        let transport = self.transport.clone();
        let address = address.to_owned();
        let token = self
            .sends_token
            .then(|| self.access.token(TokenSlot::Agent).to_string());
        let greeting = v1::AgentGreeting {
            datacenter: datacenter.to_owned(),
            token: token.unwrap_or_default(),
            ..self.greeting.clone()
        };
        let is_server = self.is_server;
        async move {
            let (stream, _) = if is_server {
                transport.dial_datacenter(&address, &greeting).await?
            } else {
                transport.dial_agent(&address, &greeting).await?
            };
            Ok(Box::new(stream) as Box<dyn ServerStream>)
        }
        .boxed()
    }

    fn view_streams(&self, client: ServerClient) -> Arc<dyn SubscriptionStreams> {
        Arc::new(ViewStreams {
            client,
            local: self.local.clone(),
            access: self.access.clone(),
        })
    }
}

/// Keeps a server's datacenter list in sync with the WAN gossip pool.
struct PoolFollower {
    pool: Arc<Gossip>,
    server: Server,
    remote: RemoteDatacenters,
    own: String,
    joins_other_datacenters: bool,
}

impl PoolFollower {
    async fn run(self, stop: CancellationToken) {
        let mut events = self.pool.events();
        let rejoin_deadline = tokio::time::Instant::now() + REJOIN_WAIT;
        let knew_others = has_other_datacenter(self.pool.remembered_names(), &self.own);
        loop {
            let is_rejoining = knew_others && tokio::time::Instant::now() < rejoin_deadline;
            self.update(self.joins_other_datacenters || is_rejoining)
                .await;
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = self.pool.ended() => break,
                // Missed events do not matter, because the whole list is read again.
                _ = events.next() => {}
                () = tokio::time::sleep(UPDATE_INTERVAL) => {}
            }
        }
        if let Some(fatal_error) = self.pool.take_fatal_error() {
            tracing::error!(reason = fatal_error.reason(), error = %fatal_error, "this server left the WAN gossip pool; restart it after the cause is removed");
        }
    }

    async fn update(&self, expects_others: bool) {
        let reports = self.pool.diagnose().await.unwrap_or_default();
        let coordinates = reports
            .into_iter()
            .filter_map(|report| Some((report.name, report.coordinate?)));
        let coordinates = coordinates.collect();
        let here = self.pool.coordinate();
        let found = reachable(&self.pool.members(), &self.own, here, &coordinates);
        if found.is_empty() && expects_others && !self.remote.is_listed() {
            // Other datacenters exist but are not joined yet. Do not publish an empty list, or their names would
            // be reported as unknown.
            return;
        }
        let addresses = found.iter().map(|one| {
            let addresses_of = |servers: &[ServerAddress]| {
                servers
                    .iter()
                    .map(|server| server.address.clone())
                    .collect()
            };
            let servers = DatacenterServers {
                alive: addresses_of(&one.servers.alive),
                failed: addresses_of(&one.servers.failed),
            };
            (one.name.clone(), servers)
        });
        self.server.set_remote_servers(addresses.collect());
        self.remote.set_datacenters(found);
    }
}

/// Returns `true` if one of these members of the WAN pool, which are named `NODE.DATACENTER`, is outside `own`.
fn has_other_datacenter(names: &[String], own: &str) -> bool {
    let mut datacenters = names.iter().filter_map(|name| name.rsplit_once('.'));
    datacenters.any(|(_, datacenter)| !datacenter.eq_ignore_ascii_case(own))
}

/// Returns the other datacenters, sorted by the median round-trip time to their servers. If a datacenter has no live
/// server, its failed servers are listed as alive so that requests keep trying them for a while.
fn reachable(
    members: &[Arc<GossipMember>],
    own: &str,
    here: Option<Coordinate>,
    coordinates: &BTreeMap<String, Coordinate>,
) -> Vec<ReachableDatacenter> {
    let mut found: BTreeMap<&str, Vec<(&GossipMember, ServerAddress)>> = BTreeMap::new();
    for member in members {
        let datacenter = member.tag("dc");
        let Ok(port) = member.tag("port").parse::<u16>() else {
            continue;
        };
        let is_server = member.tag("role") == "consul";
        if is_server && datacenter != own && member.status != GossipMemberStatus::Left {
            let address = ServerAddress {
                address: std::net::SocketAddr::new(member.address, port).to_string(),
                name: member.name.clone(),
            };
            let servers = found.entry(datacenter).or_default();
            servers.push((member, address));
        }
    }
    let mut sorted: Vec<_> = found
        .into_iter()
        .map(|(name, mut servers)| {
            let is_alive = |member: &GossipMember| member.status == GossipMemberStatus::Alive;
            let mut failed = Vec::new();
            if servers.iter().any(|(member, _)| is_alive(member)) {
                failed = servers
                    .iter()
                    .filter(|(member, _)| member.status == GossipMemberStatus::Failed)
                    .map(|(_, address)| address.clone())
                    .collect();
                servers.retain(|(member, _)| is_alive(member));
            }
            let places = servers
                .iter()
                .filter_map(|(member, _)| coordinates.get(&member.name));
            let distances = here.map(|here| places.map(|place| here.distance(place)).collect());
            let alive = servers.into_iter().map(|(_, address)| address).collect();
            let datacenter = ReachableDatacenter {
                name: name.to_owned(),
                servers: ReportedServers { alive, failed },
            };
            (median(distances.unwrap_or_default()), datacenter)
        })
        .collect();
    sorted.sort_by(|(a, _), (b, _)| a.total_cmp(b));
    sorted.into_iter().map(|(_, one)| one).collect()
}

/// Returns the median, or infinity if `values` is empty.
fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values
        .get(values.len() / 2)
        .copied()
        .unwrap_or(f64::INFINITY)
}

/// Joins all servers of this datacenter to the WAN pool, so that only one server needs to join another datacenter
/// explicitly.
async fn join_own_servers(lan: Arc<Gossip>, pool: Arc<Gossip>, datacenter: String) {
    let mut events = lan.events();
    loop {
        let members = pool.members();
        let is_wan_member = |name: &str| {
            let name = format!("{name}.{datacenter}");
            members
                .iter()
                .any(|member| member.name == name && member.status.is_active())
        };
        let missing = server_discovery::live_servers(&lan, &datacenter, |member, _| {
            let port = member.tag(WAN_PORT_TAG).parse().ok()?;
            let address = std::net::SocketAddr::new(member.address, port);
            (!is_wan_member(&member.name)).then(|| address.to_string())
        });
        let missing: Vec<_> = missing.into_iter().flatten().collect();
        if !missing.is_empty() {
            for (address, cause) in pool.join(&missing).await.errors {
                tracing::debug!(peer.addr = %address, error = %cause, "a server of this datacenter is not in the WAN gossip pool yet");
            }
        }
        tokio::select! {
            biased;
            () = lan.ended() => return,
            () = pool.ended() => return,
            _ = events.next() => {}
            () = tokio::time::sleep(UPDATE_INTERVAL) => {}
        }
    }
}

/// Other datacenters reported by the servers, nearest first, with the time each was last reported.
#[derive(Default)]
struct NamedDatacenters(Vec<(String, tokio::time::Instant)>);

impl NamedDatacenters {
    fn update(&mut self, found: Vec<String>, now: tokio::time::Instant) {
        let mut absent = std::mem::take(&mut self.0);
        absent.retain(|(name, named)| !found.contains(name) && now - *named < ABSENCE_MAX);
        let found = found.into_iter().map(|name| (name, now));
        self.0 = found.chain(absent).collect();
    }
}

/// Keeps a client agent's datacenter list in sync with its servers.
struct DatacenterNames {
    client: ServerClient,
    remote: RemoteDatacenters,
    own: String,
    interval: Duration,
}

impl DatacenterNames {
    async fn run(self, lan: Arc<Gossip>) {
        let mut events = lan.events();
        let mut names: Option<NamedDatacenters> = None;
        let mut next = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        let mut requested_at = next.deadline();
        loop {
            let mut is_new = false;
            tokio::select! {
                biased;
                () = lan.ended() => return,
                () = &mut next => {
                    let answer = self.fetch_names().await;
                    requested_at = tokio::time::Instant::now();
                    let wait = match answer {
                        Ok(found) => {
                            names.get_or_insert_default().update(found, requested_at);
                            is_new = true;
                            self.interval
                        }
                        Err(error) => {
                            tracing::debug!(%error, "no server has sent the list of datacenters");
                            NAMES_RETRY
                        }
                    };
                    next.as_mut().reset(requested_at + wait);
                }
                () = self.remote.missed() => {
                    let soon = next.deadline().min(requested_at + NAMES_INTERVAL_MIN);
                    next.as_mut().reset(soon);
                }
                _ = events.next() => {}
            }
            let Some(NamedDatacenters(names)) = &names else {
                continue;
            };
            // Connections are forwarded by the local servers, which may have changed. If there are no other
            // datacenters, skip listing the servers so that pool events stay cheap.
            let servers = if names.is_empty() {
                ReportedServers::default()
            } else {
                server_discovery::reported_servers(&lan, &self.own)
            };
            let all = names.iter().map(|(name, _)| ReachableDatacenter {
                name: name.clone(),
                servers: servers.clone(),
            });
            self.remote.set_datacenters(all.collect());
            if is_new {
                self.remote.confirm_list(NAMES_INTERVAL_MIN);
            }
        }
    }

    /// Fetches the names of the other datacenters from a server, nearest first.
    async fn fetch_names(&self) -> anyhow::Result<Vec<String>> {
        let request = http::Request::get("/v1/catalog/datacenters").body(())?;
        let call = RelayCall {
            head: request.into_parts().0,
            body: RelayBody::Whole(Bytes::new()),
            limit: RelayTimeout::Ordinary,
        };
        let answer = self.client.relay(call).await?;
        anyhow::ensure!(answer.status().is_success(), "{}", answer.status());
        let body = Limited::new(answer.into_body(), NAMES_BYTES_MAX);
        let body = body
            .collect()
            .await
            .map_err(|cause| anyhow::anyhow!(cause))?;
        let mut names: Vec<String> = serde_json::from_slice(&body.to_bytes())?;
        names.retain(|name| *name != self.own);
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(name: &str, datacenter: &str, status: GossipMemberStatus) -> Arc<GossipMember> {
        let tags = [("role", "consul"), ("dc", datacenter), ("port", "8300")];
        Arc::new(GossipMember {
            name: format!("{name}.{datacenter}"),
            id: String::new(),
            address: [192, 0, 2, 1].into(),
            port: 8302,
            tags: tags
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            status,
            incarnation: 1,
        })
    }

    fn at(seconds: f64) -> Coordinate {
        let mut place = Coordinate::default();
        place.vector[0] = seconds;
        place
    }

    #[tokio::test]
    async fn unreported_datacenter_is_retained_for_grace_period() {
        let mut known = NamedDatacenters::default();
        let start = tokio::time::Instant::now();
        for (seconds, found, expected) in [
            (0, "dc2 dc3", "dc2 dc3"),
            (60, "", "dc2 dc3"),
            (120, "dc3", "dc3 dc2"),
            (299, "dc3", "dc3 dc2"),
            (300, "dc3", "dc3"),
        ] {
            let found = found.split_whitespace().map(str::to_owned);
            known.update(found.collect(), start + Duration::from_secs(seconds));
            let names: Vec<_> = known.0.iter().map(|(name, _)| name.as_str()).collect();
            assert_eq!(names.join(" "), expected, "after {seconds} s");
        }
    }

    #[test]
    fn reachable_sorts_by_distance_and_includes_failed_servers() {
        use GossipMemberStatus::{Alive, Failed, Left};
        let members = [
            server("s1", "dc1", Alive),
            server("s1", "dc2", Alive),
            server("s2", "dc2", Failed),
            server("s1", "dc3", Alive),
            server("s1", "dc4", Failed),
            server("s1", "dc5", Left),
        ];
        let coordinates = [("s1.dc2", 0.3), ("s1.dc3", 0.1)];
        let coordinates = coordinates.map(|(name, seconds)| (name.to_owned(), at(seconds)));
        let found = reachable(&members, "dc1", Some(at(0.0)), &coordinates.into());
        let found: Vec<_> = found
            .iter()
            .map(|one| {
                (
                    one.name.as_str(),
                    one.servers.alive.len(),
                    one.servers.failed.len(),
                )
            })
            .collect();
        assert_eq!(found, [("dc3", 1, 0), ("dc2", 1, 1), ("dc4", 1, 0)]);
    }
}
