//! Background tasks that run only on the leader.
//!
//! This module starts and stops the tasks when leadership changes. Each task is implemented in its own file.

mod abandoned_restores;
mod acl_tokens;
mod acme;
mod agreement;
mod autopilot;
mod canary;
mod certificate_keys;
pub(crate) mod failure_grace;
pub(crate) mod fitness;
mod health;
mod key_expiry;
pub(crate) mod machines;
mod node_proposals;
mod real_time;
pub(crate) mod reconcile;
mod revocations;
pub(crate) mod sessions;
mod sidecars;
mod tombstones;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;
use weft_raft::RaftRole;

use crate::ca::CertificateAuthority;
use crate::observation_rounds::ObservationRounds;
use crate::peering::{self, ServerPeerings};
use crate::server_core::ServerCore;
pub(crate) use acl_tokens::{has_first_tokens, wait_for_first_tokens};
pub(crate) use acme::AcmeClient;
pub use acme::AcmeTransport;
pub(crate) use health::ServerHealth;

/// Delay between attempts to propose the leader's first log entry.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(20);
/// Number of failed attempts before a warning is logged.
const ANNOUNCE_FAILURES_BEFORE_WARNING: u32 = 50;

/// Runs the leader tasks whenever this server is the leader, until the server stops.
pub(crate) async fn run(
    server: Arc<ServerCore>,
    ca: Arc<CertificateAuthority>,
    observations: Arc<ObservationRounds>,
    acme: Arc<AcmeClient>,
    peerings: Arc<ServerPeerings>,
    health: Arc<Mutex<ServerHealth>>,
) {
    let mut status = server.raft.watch_status();
    let mut stop = server.stop.subscribe();
    loop {
        let leading = status.wait_for(|s| s.role == RaftRole::Leader);
        tokio::select! {
            biased;
            _ = stop.wait_for(|stopped| *stopped) => return,
            won = leading => if won.is_err() { return },
        }
        let term = status.borrow().term;
        tracing::info!(raft.term = term, node.name = %server.config.node_name, "became leader");
        *server.leading_since.lock() = Some(server.clock.monotonic());
        tokio::select! {
            biased;
            _ = stop.wait_for(|stopped| *stopped) => return,
            changed = status.wait_for(|s| s.role != RaftRole::Leader || s.term != term) => {
                if changed.is_err() { return }
            }
            () = duties(&server, &ca, &observations, &acme, &peerings, &health) => {}
        }
        *server.leading_since.lock() = None;
        server.metrics.canary.no_longer_leader();
        *health.lock() = ServerHealth::default();
        tracing::info!(raft.term = term, node.name = %server.config.node_name, "no longer leader");
    }
}

async fn duties(
    server: &ServerCore,
    ca: &CertificateAuthority,
    observations: &Arc<ObservationRounds>,
    acme: &AcmeClient,
    peerings: &Arc<ServerPeerings>,
    health: &Mutex<ServerHealth>,
) {
    if server.state().cluster_id().is_empty() {
        // Compare clocks first, because the first entry initializes cluster time from the majority's time.
        server.is_clock_right().await;
    }
    propose_leader_start(server).await;
    tokio::join!(
        fitness::run(server),
        crate::upgrade::run(server),
        reconcile::run(server),
        sessions::run(server),
        sidecars::run(server),
        real_time::run(server),
        tombstones::run(server),
        abandoned_restores::run(server),
        acl_tokens::run(server),
        machines::run(server),
        revocations::run(server, ca),
        certificate_keys::run(server),
        agreement::run(server),
        autopilot::run(server, health),
        canary::run(server, observations),
        acme::run(server, ca, acme),
        peering::dialer::run(peerings),
        ca.run()
    );
}

/// Proposes this leader's first entry. It restarts the session timers, and gives a new cluster its id.
async fn propose_leader_start(server: &ServerCore) {
    let start = v1::LeaderStart {
        raft_id: server.raft.status().id.to_string(),
        node_name: server.config.node_name.clone(),
        cluster_id: weft_proto::ids::new_uuid(),
    };
    let mut tries = 0;
    while let Err(cause) = server.propose(Command::LeaderStart(start.clone())).await {
        tries += 1;
        // Raft reports leadership slightly before it accepts proposals, so only warn about longer delays.
        if tries == ANNOUNCE_FAILURES_BEFORE_WARNING {
            tracing::warn!(error = %cause, "the leader's first entry was not applied yet");
        }
        tokio::time::sleep(ANNOUNCE_INTERVAL).await;
    }
}

/// Proposes a command for a leader task. On failure, logs the error and returns `None`, and the task retries in its
/// next round.
async fn propose(server: &ServerCore, duty: &'static str, command: Command) -> Option<v1::Outcome> {
    match server.propose(command).await {
        Ok(outcome) => {
            if let Some(v1::outcome::Result::Refusal(refusal)) = &outcome.result {
                tracing::debug!(duty, reason = %refusal.reason, message = %refusal.message, "command refused");
            }
            Some(outcome)
        }
        Err(cause) => {
            tracing::warn!(duty, error = %cause, "could not propose a command");
            None
        }
    }
}
