//! `-retry-join` and `-retry-join-wan`: joins a gossip pool.
//!
//! Owns: the interval and number of attempts, their log messages, and joining again when all servers are gone.

use std::sync::Arc;
use std::time::Duration;

use weft_config::runtime::JoinConfig;
use weft_gossip::{Gossip, GossipError, JoinOutcome};

use crate::cloud_join::JoinAddresses;
use crate::role::server_discovery;

/// Number of attempts with a short pause. Servers of one cluster usually start together.
const QUICK_ATTEMPTS: u32 = 20;
/// Number of these that fail without a warning.
const QUIET_ATTEMPTS: u32 = 6;
const QUICK_PAUSE: Duration = Duration::from_millis(500);
/// Short pause if a cloud is called in each attempt: clouds limit the rate of requests per account.
const QUICK_CLOUD_PAUSE: Duration = Duration::from_secs(5);

/// Pause between two attempts of a client agent that has lost all servers.
const REJOIN_PAUSE: Duration = Duration::from_secs(2);
/// Added to that pause for each member: all of them try at the same time.
const REJOIN_PAUSE_PER_MEMBER: Duration = Duration::from_millis(5);

/// Tries the configured addresses until one answers. Gives up only after `retry_max` attempts. `pool`: `LAN` or `WAN`.
///
/// `forms_alone`: this node needs no other one, so a cloud that names only this machine suffices.
///
/// Errors: the attempts are used up; the process ends then.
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
        // With a cloud, the first failure may be a wrong setting, and the attempts are further apart.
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

/// Looks for servers whenever this client agent knows no live one: they may have new addresses, or have been rebuilt.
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
            // It is expected to fail while the server is down.
            let _ = gossip.exchange_with(server.socket_address()).await;
        }
        // Clouds limit the rate of requests.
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
