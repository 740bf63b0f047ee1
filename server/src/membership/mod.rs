//! Cluster membership: forming a cluster, joining it, and admitting new servers.
//!
//! A new server discovers other servers in the gossip pool and identifies them with `hello` calls. If any of them
//! belongs to a cluster, the new server sends a join request to the leader (`join`). The leader rejects servers with
//! data from another cluster (`admission`) and adds the rest as learners. If no server belongs to a cluster yet, the
//! servers form a new cluster (`bootstrap`).
//!
//! A background loop runs until this server belongs to a cluster, and then keeps checking that it is still a member.
//! The leader's autopilot promotes and removes servers.

mod admission;
mod bootstrap;
mod bootstrap_single;
mod foreign;
mod hello;
mod join;
mod pool;
pub(crate) mod pool_identity;
mod reservation;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use weft_raft::RaftId;

use crate::config::BootstrapMode;
use crate::server_core::ServerCore;
pub(crate) use admission::supported_version;
use bootstrap::first_membership;
use foreign::{ForeignServer, QuorumUptime};
pub(crate) use hello::HELLO_TIMEOUT;
pub(crate) use pool::{PoolServer, pool_servers, tags};
use reservation::FormationReservation;

/// Interval between reads of the gossip pool until this server belongs to a cluster.
const FORMATION_INTERVAL: Duration = Duration::from_millis(200);

/// Manages this server's cluster membership.
pub(crate) struct Membership {
    server: Arc<ServerCore>,
    reservation: FormationReservation,
    /// Serializes the admission of new servers.
    admitting: tokio::sync::Mutex<()>,
}

/// Updates the transport's address directory, and forms or joins a cluster if this server is not a member yet.
pub(crate) async fn run(membership: Arc<Membership>) {
    let server = &membership.server;
    let mut stop = server.stop.subscribe();
    let mut log = FormationLog::default();
    let mut uptime = QuorumUptime::default();
    let clock = server.clock.clone();
    loop {
        membership.refresh_directory();
        if !server.raft.is_initialized() {
            if let Err(why) = membership.form_or_join().await {
                log.condition("no cluster yet", why);
            }
        } else if membership.is_cut_off()
            && let Err(why) = membership.rejoin().await
        {
            log.condition("no contact to the cluster", why);
        }
        uptime.note(clock.monotonic(), membership.has_quorum());
        match membership.find_foreign_server().await {
            Some(ForeignServer::OtherCluster(why)) => log.error(why),
            // A mistaken recovery by a minority must not stop the servers of the real cluster. After a legitimate
            // recovery, returning servers detect it before their quorum counts as established.
            Some(ForeignServer::RecoveredWithoutUs(by))
                if uptime.is_established(clock.monotonic()) =>
            {
                log.error(by.warning_message());
            }
            Some(ForeignServer::RecoveredWithoutUs(by)) => {
                let why = by.stop_message();
                tracing::error!(reason = "recover.superseded", "{why}");
                let why = format!("recover.superseded: {why}");
                server.failed.send_replace(Some(why));
                let _ = stop.wait_for(|stopped| *stopped).await;
                return;
            }
            None => {}
        }
        let pause = if server.raft.is_initialized() {
            clock.until_tick(Duration::from_secs(1))
        } else {
            FORMATION_INTERVAL
        };
        tokio::select! {
            biased;
            _ = stop.wait_for(|stopped| *stopped) => return,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Logs a condition only when it changes.
#[derive(Default)]
struct FormationLog(String);

impl FormationLog {
    fn error(&mut self, why: String) {
        if self.0 != why {
            tracing::error!(
                reason = %why,
                "this gossip pool has servers of a different cluster; their data is ignored"
            );
            self.0 = why;
        }
    }

    fn condition(&mut self, what: &'static str, why: String) {
        if self.0 != why {
            tracing::info!(reason = %why, "{what}");
            self.0 = why;
        }
    }
}

impl Membership {
    pub(crate) fn new(server: Arc<ServerCore>) -> Self {
        Self {
            server,
            reservation: FormationReservation::default(),
            admitting: tokio::sync::Mutex::default(),
        }
    }

    fn refresh_directory(&self) {
        let Some(gossip) = self.server.gossip.load_full() else {
            return;
        };
        let directory: BTreeMap<RaftId, String> =
            pool_servers(&gossip.servers(), &self.server.config.datacenter)
                .into_iter()
                .filter(|s| s.alive)
                .map(|s| (s.raft_id, s.address))
                .collect();
        self.server
            .raft
            .set_pool(directory.keys().copied().collect());
        self.server.transport.set_directory(directory);
    }

    /// Joins another server's cluster, or forms a new cluster if none exists. The error describes what this server is
    /// still waiting for.
    async fn form_or_join(&self) -> Result<(), String> {
        let server = &self.server;
        if server.config.bootstrap == BootstrapMode::Alone {
            return self.form_alone_or_join().await;
        }
        let Some(gossip) = server.gossip.load_full() else {
            return Err("gossip is not up yet".into());
        };
        let pool = pool_servers(&gossip.servers(), &server.config.datacenter);
        let hellos = self.hello_all(&pool).await;
        if let Some(member) = hellos.values().find(|hello| hello.initialized) {
            return self.join_through(&member.rpc_address).await;
        }
        let BootstrapMode::Expect(expect) = server.config.bootstrap else {
            return Err(
                "waiting for a server that belongs to a cluster (-retry-join names one)".into(),
            );
        };
        let Some(set) = first_membership(&pool, server.raft.status().id, expect) else {
            let seen = pool.iter().filter(|s| s.alive).count();
            return Err(format!(
                "waiting for {expect} servers that expect {expect}; {seen} seen"
            ));
        };
        self.form(&set, &hellos).await
    }
}
