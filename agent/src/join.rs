//! Joins a gossip pool as configured by `-retry-join` and `-retry-join-wan`.
//!
//! Handles retries and their logging, and rejoins the pool when no server is alive.

use std::sync::Arc;
use std::time::Duration;

use weft_config::runtime::JoinConfig;
use weft_gossip::{Gossip, GossipError, JoinOutcome};

use crate::cloud_join::JoinAddresses;
use crate::role::server_discovery;

/// Number of initial attempts that use a short retry delay, because the servers of a cluster usually start at about the
/// same time.
const QUICK_ATTEMPTS: u32 = 20;
/// Number of initial attempts that may fail without logging a warning.
const QUIET_ATTEMPTS: u32 = 6;
const QUICK_PAUSE: Duration = Duration::from_millis(500);
/// Initial retry delay when each attempt queries a cloud API. Cloud providers rate-limit requests per account.
const QUICK_CLOUD_PAUSE: Duration = Duration::from_secs(5);

/// Delay between rejoin attempts of a client agent that has lost all servers.
const REJOIN_PAUSE: Duration = Duration::from_secs(2);
/// Delay added to `REJOIN_PAUSE` per pool member, because all members try to rejoin at the same time.
const REJOIN_PAUSE_PER_MEMBER: Duration = Duration::from_millis(5);

/// Tries to join the configured addresses until one responds. `pool` is `LAN` or `WAN`.
///
/// If `forms_alone` is true, this node can form a cluster by itself, so a cloud lookup that finds only this machine
/// counts as success.
///
/// Returns an error after `retry_max` failed attempts. For the LAN pool, the process then exits.
pub(crate) async fn retry_join(
    gossip: Arc<Gossip>,
    config: JoinConfig,
    pool: &str,
    addresses: &JoinAddresses,
    forms_alone: bool,
) -> anyhow::Result<()> {
    if config.retry_join.is_empty() && config.clouds.is_empty() {
        return Ok(());
    }
    let quick_pause = if config.clouds.is_empty() {
        QUICK_PAUSE
    } else {
        QUICK_CLOUD_PAUSE
    };
    let mut tries = 0;
    let mut logged = String::new();
    loop {
        let (found, mut errors) = addresses.look_up().await;
        let outcome = gossip.join(&found).await;
        if outcome.contacted > 0 {
            tracing::info!(contacted = outcome.contacted, "joined the {pool} pool");
            return Ok(());
        }
        let is_alone = errors.is_empty() && names_only_this_node(&outcome);
        if !config.clouds.is_empty() && is_alone && (forms_alone || gossip.members().len() > 1) {
            tracing::info!("cloud auto-join found no other machine to join in the {pool} pool");
            return Ok(());
        }
        tries += 1;
        errors.extend(join_errors(&outcome));
        let why = errors.join("; ");
        if config.retry_max.is_some_and(|max| max > 0 && tries >= max) {
            anyhow::bail!(
                "no address to join in the {pool} pool answered in {tries} tries (retry_max): {why}"
            );
        }
        // Cloud lookups warn immediately, because the first failure may indicate a misconfiguration and attempts are
        // further apart.
        if tries <= QUIET_ATTEMPTS && config.clouds.is_empty() {
            if tries == 1 {
                tracing::info!(reason = %why, "waiting for an address to join in the {pool} pool");
            }
        } else if why != logged {
            tracing::warn!(retry_interval = ?config.retry_interval, reason = %why, "no address to join in the {pool} pool answered yet, retrying");
            logged = why;
        }
        tokio::time::sleep(if tries < QUICK_ATTEMPTS {
            quick_pause.min(config.retry_interval)
        } else {
            config.retry_interval
        })
        .await;
    }
}

/// Tries to rejoin whenever this client agent has no live server. The servers may have changed addresses or been
/// rebuilt.
pub(crate) async fn rejoin_without_servers(
    gossip: &Gossip,
    config: &JoinConfig,
    addresses: &JoinAddresses,
    datacenter: &str,
) {
    let mut rounds: usize = 0;
    loop {
        let members = u32::try_from(gossip.members().len()).unwrap_or(u32::MAX);
        let pause = REJOIN_PAUSE + REJOIN_PAUSE_PER_MEMBER * members;
        tokio::select! {
            () = gossip.ended() => return,
            () = tokio::time::sleep(pause) => {}
        }
        let servers = server_discovery::reported_servers(gossip, datacenter);
        if !servers.alive.is_empty() {
            rounds = 0;
            continue;
        }
        let lost = gossip.servers();
        if let Some(server) = lost.get(rounds % lost.len().max(1)) {
            // The exchange is expected to fail while the server is down.
            let _ = gossip.exchange_with(server.socket_address()).await;
        }
        // Query cloud providers only once per retry interval, because they rate-limit requests.
        let cloud_rounds = usize::try_from(config.retry_interval.as_millis() / pause.as_millis())
            .unwrap_or(usize::MAX);
        if config.clouds.is_empty() || rounds.is_multiple_of(cloud_rounds.max(1)) {
            gossip.join(&addresses.look_up().await.0).await;
        }
        rounds += 1;
    }
}

fn names_only_this_node(outcome: &JoinOutcome) -> bool {
    let mut errors = outcome.errors.iter();
    errors.all(|(_, cause)| matches!(cause, GossipError::Ourselves { .. }))
}

fn join_errors(outcome: &JoinOutcome) -> impl Iterator<Item = String> {
    let errors = outcome.errors.iter();
    errors.map(|(address, cause)| format!("{address}: {cause}"))
}
