//! Starts the background tasks that run once the agent serves requests: reporting, the tasks of the server or client
//! role, and joining the gossip pools.

use std::sync::Arc;

use tokio::task::JoinHandle;
use weft_config::runtime::BootstrapSetting;
use weft_containers::ContainerStatuses;
use weft_http::InProcessApi;
use weft_mesh::NodeMesh;

use super::{AgentBase, ClusterParts, certificate_tasks};
use crate::cloud_join::JoinAddresses;
use crate::diagnosis::history_recorder::HistoryRecorder;
use crate::diagnosis::observation_reporter::{ObservationReporter, ReporterMetrics};
use crate::diagnosis::own_facts::OwnFacts;
use crate::diagnosis::probes::NodeProber;
use crate::diagnosis::requested_findings::RequestedFindings;
use crate::diagnosis::resolver_watch::own_dns_name;
use crate::diagnosis::traffic_recorder::TrafficRecorder;
use crate::join;
use crate::replication::{PrimaryFollower, PrimaryServers};
use crate::role::agent_role::AgentRole;
use crate::role::{client_role, leadership};

pub(super) fn start_reporter(
    base: &AgentBase,
    parts: &ClusterParts,
    mesh: &NodeMesh,
    containers: ContainerStatuses,
    api: InProcessApi,
) {
    let AgentBase {
        config,
        clock,
        registry,
        stop,
        ..
    } = base;
    let facts = Arc::new(OwnFacts {
        api: api.clone(),
        access: parts.access.clone(),
    });
    let recorder = Arc::new(HistoryRecorder::new(
        config,
        registry.clone(),
        parts.gossip.clone(),
        parts.local.clone(),
    ));
    let requested = Arc::new(RequestedFindings::new(
        facts.clone(),
        recorder.clone(),
        clock.clone(),
        &mut registry.lock(),
    ));
    api.attach_diagnostics(Arc::downgrade(&requested) as _);
    let reporter = ObservationReporter {
        node_name: config.node.name.clone(),
        sink: parts.backends.observations.clone(),
        mesh: mesh.clone(),
        facts: Some(facts),
        containers,
        prober: NodeProber {
            mesh: mesh.clone(),
            access: parts.access.clone(),
            dns: config.network.dns.first().copied(),
            own_dns_name: own_dns_name(config),
        },
        history: TrafficRecorder::new(mesh.clone(), clock.clone(), config.data_dir.as_deref()),
        clock: clock.clone(),
        metrics: ReporterMetrics::default(),
    };
    reporter.metrics.register(&mut registry.lock());
    reporter.history.register(&mut registry.lock());
    let reporting = reporter.run(stop.clone());
    let clock = clock.clone();
    let stop = stop.clone();
    tokio::spawn(async move {
        tokio::join!(reporting, stop.run_until_cancelled(recorder.run(&*clock)));
        drop(requested);
    });
}

/// Starts the tasks that are specific to the server or client role. On a client agent, returns the task that maintains
/// the catalog views.
pub(super) fn start_role_tasks(
    base: &AgentBase,
    parts: &ClusterParts,
    primary: Option<PrimaryServers>,
) -> Option<JoinHandle<()>> {
    let AgentBase {
        config,
        clock,
        registry,
        stop,
        ..
    } = base;
    let ClusterParts {
        role,
        gossip,
        backends,
        local,
        access,
        ..
    } = parts;
    if let (AgentRole::Server(server, _), Some(primary)) = (role, primary) {
        let follower = PrimaryFollower::new(
            server.clone(),
            config,
            primary,
            access.clone(),
            clock.clone(),
        );
        follower.register_metrics(&mut registry.lock());
        tokio::spawn(follower.run(stop.clone()));
    }
    if let AgentRole::Server(server, _) = role {
        tokio::spawn(leadership::log_leaders(server.clone(), stop.clone()));
        // Secondary datacenters replicate their config entries from the primary datacenter.
        if config.primary_datacenter == config.datacenter {
            let entries = config.first_entries.clone();
            tokio::spawn(crate::role::first_entries::write_as_leader(
                server.clone(),
                entries,
                stop.clone(),
            ));
        }
        let node = config.node.name.clone();
        tokio::spawn(leadership::log_synced(server.clone(), node, stop.clone()));
    }
    if let AgentRole::Client(client) = role {
        tokio::spawn(client.clone().run(stop.clone()));
        tokio::spawn(client_role::follow_cluster(gossip.clone(), local.clone()));
    }
    certificate_tasks::start(base, parts);
    backends
        .views
        .clone()
        .zip(role.client())
        .map(|(views, client)| {
            let streams = client_role::ViewStreams {
                client: client.clone(),
                access: access.clone(),
                local: local.clone(),
            };
            tokio::spawn(views.run(Arc::new(streams), stop.clone()))
        })
}

/// Starts joining the gossip pools. Returns a receiver that becomes `true` once the LAN pool is joined, and a receiver
/// for the error if the agent gives up.
pub(super) fn start_joining(
    base: &AgentBase,
    parts: &ClusterParts,
    join_addresses: JoinAddresses,
) -> (
    tokio::sync::watch::Receiver<bool>,
    tokio::sync::mpsc::Receiver<String>,
) {
    let config = &base.config;
    let ClusterParts {
        gossip,
        datacenters,
        ..
    } = parts;
    let wan_addresses = JoinAddresses::new(&config.join_wan, base.clock.clone());
    let (give_up, given_up) = tokio::sync::mpsc::channel(1);
    if let Some(pool) = datacenters.pool() {
        let pool = pool.clone();
        let join = config.join_wan.clone();
        tokio::spawn(async move {
            let joining = join::retry_join(pool, join, "WAN", &wan_addresses, true);
            // A failed WAN join is not fatal, because the local cluster does not depend on other datacenters.
            if let Err(cause) = joining.await {
                tracing::error!(reason = "gossip.wan_join", error = %cause, "this server has stopped trying to join other datacenters; run `weft join -wan` to retry");
            }
        });
    }
    let (set_joined, joined) = tokio::sync::watch::channel(false);
    tokio::spawn({
        let gossip = gossip.clone();
        let join = config.join.clone();
        let forms_alone = config.bootstrap == BootstrapSetting::SingleServer;
        let client_of = (!config.server).then(|| config.datacenter.clone());
        async move {
            match join::retry_join(
                gossip.clone(),
                join.clone(),
                "LAN",
                &join_addresses,
                forms_alone,
            )
            .await
            {
                Ok(()) => {
                    set_joined.send_replace(true);
                    if let Some(datacenter) = client_of {
                        join::rejoin_without_servers(&gossip, &join, &join_addresses, &datacenter)
                            .await;
                    }
                }
                Err(cause) => {
                    let _ = give_up.send(cause.to_string()).await;
                }
            }
        }
    });
    (joined, given_up)
}
