//! Leader task that maintains outgoing peering connections and completes the deletion of peerings.
//!
//! Connections are retried indefinitely with backoff, rotating through the peer's addresses. A peer may be unreachable
//! for days, and its imported services are retained during that time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use rand::SeedableRng as _;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};
use weft_base::{Backoff, jittered};
use weft_catalog::{TableTopic, TopicSet, WatchTopic};
use weft_proto::v1;
use weft_proto::v1::PeeringStage;
use weft_proto::v1::peer_message::Message;
use weft_proto::v1::peering_command::Change;

use super::ServerPeerings;
use super::dial::{PeerClient, PeerServers};
use super::gateway_exchange::is_preliminary;
use super::records::{PeeringWriteError, all_peerings, imported_names, is_usable, peering_by_id};
use super::session::{OUTGOING_MAX, SessionEnd, message};

/// Maximum time between two checks of all peerings.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const BACK_OFF_MIN: Duration = Duration::from_millis(250);
const BACK_OFF_MAX: Duration = Duration::from_secs(30);
/// Connection lifetime after which the reconnect backoff is reset.
const BACK_OFF_RESET_AFTER: Duration = Duration::from_secs(60);
/// Timeout for the reply to the greeting.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for notifying a peer that the peering was deleted.
const DELETION_NOTICE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of services removed by one command.
const REMOVED_MAX: usize = 256;

/// Returns the purpose string used to encrypt a peering's connection secret.
pub(super) fn secret_purpose(id: &str) -> String {
    format!("peering {id}")
}

fn peerings_topic() -> TopicSet {
    let mut topics = TopicSet::default();
    topics.add(WatchTopic::Table(TableTopic::Peerings));
    topics
}

/// Maintains the outgoing connections of all peerings while this server is the leader.
pub(crate) async fn run(peerings: &Arc<ServerPeerings>) {
    // Dropping this future drops the `JoinSet`, which closes all connections.
    let mut connections = JoinSet::new();
    // The connection tasks are keyed by peering id.
    let mut tasks: BTreeMap<String, AbortHandle> = BTreeMap::new();
    loop {
        let changed = peerings.core.published.hub().watch(&peerings_topic());
        let mut all = all_peerings(&peerings.core.state());
        all.retain(|peering| !is_preliminary(peering));
        tasks.retain(|id, task| !task.is_finished() || all.iter().any(|one| one.id == *id));
        for peering in &all {
            let needs_task = match tasks.get(&peering.id) {
                Some(task) => task.is_finished() && is_usable(peering),
                None => peering.stage() != PeeringStage::Terminated,
            };
            if peering.dials && needs_task {
                let peerings = peerings.clone();
                let id = peering.id.clone();
                let task = connections.spawn(async move { keep_connected(&peerings, &id).await });
                tasks.insert(peering.id.clone(), task);
            }
            let task = tasks.get(&peering.id);
            let has_task = task.is_some_and(|task| !task.is_finished());
            if let Err(why) = peerings.clean_up(peering, has_task).await {
                tracing::debug!(peering.peer = %peering.name, error = %why, "a peering was not cleaned up; will retry");
            }
        }
        tokio::select! {
            () = changed => {}
            Some(_) = connections.join_next() => {}
            () = tokio::time::sleep(peerings.core.clock.until_tick(CHECK_INTERVAL)) => {}
        }
    }
}

/// Reconnects in a loop until either side deletes the peering.
async fn keep_connected(peerings: &ServerPeerings, id: &str) {
    let core = &peerings.core;
    let mut attempt = 0_u32;
    while let Some(peering) = peering_by_id(&core.state(), id) {
        let begun = core.clock.monotonic();
        let end = match peering.stage() {
            PeeringStage::Terminated => return,
            PeeringStage::Deleting => {
                // This notification is best effort. An unreachable peer never learns of the deletion, because it does
                // not dial this cluster.
                let informing = peerings.connect_once(&peering, attempt);
                let _ = tokio::time::timeout(DELETION_NOTICE_TIMEOUT, informing).await;
                return;
            }
            _ => peerings.connect_once(&peering, attempt).await,
        };
        match end {
            SessionEnd::Terminated => return peerings.mark_terminated(id).await,
            SessionEnd::Deleted => return,
            SessionEnd::Failed(why) => {
                tracing::debug!(peering.peer = %peering.name, error = %why, "not connected to a peer");
            }
        }
        if core.clock.monotonic().saturating_sub(begun) >= BACK_OFF_RESET_AFTER {
            attempt = 0;
        }
        let pause = back_off(attempt, core.config.seed);
        attempt = attempt.saturating_add(1);
        // Always wait for the minimum backoff, even if the record changed, because a faulty peer could change the
        // record on every connection.
        tokio::time::sleep(BACK_OFF_MIN).await;
        let _ = tokio::time::timeout(pause, peerings.until_changed(&peering)).await;
    }
}

/// Returns the delay after a failed attempt, using exponential backoff with per-server jitter.
fn back_off(attempt: u32, seed: u64) -> Duration {
    let mut rng = rand::rngs::SmallRng::seed_from_u64(seed ^ u64::from(attempt));
    jittered(
        Backoff::new(BACK_OFF_MIN, BACK_OFF_MAX).pause_after(attempt),
        0.5..=1.0,
        &mut rng,
    )
}

impl ServerPeerings {
    /// Resolves when the peering record changes, so that a deletion or a new secret interrupts the backoff.
    async fn until_changed(&self, peering: &v1::Peering) {
        loop {
            let changed = self.core.published.hub().watch(&peerings_topic());
            let current = peering_by_id(&self.core.state(), &peering.id);
            if current.as_deref() != Some(peering) {
                return;
            }
            changed.await;
        }
    }

    /// Connects to one of the peer's servers and runs the session until the connection closes.
    async fn connect_once(&self, peering: &v1::Peering, attempt: u32) -> SessionEnd {
        let end = self.try_servers(peering, attempt).await;
        if let SessionEnd::Failed(why) = &end {
            self.streams.failed(&peering.name, why);
        }
        end
    }

    async fn try_servers(&self, peering: &v1::Peering, attempt: u32) -> SessionEnd {
        let secret = self
            .core
            .open_secret(&secret_purpose(&peering.id), &peering.sealed_secret);
        let (Some(servers), Some(secret)) = (PeerServers::of(peering), secret) else {
            let text = "this server cannot read the secret of the connection: let another server lead, or establish the peering again";
            return SessionEnd::Failed(text.to_owned());
        };
        let count = servers.addresses.len().max(1);
        let first = usize::try_from(attempt).unwrap_or_default() % count;
        let mut failures = Vec::new();
        let addresses = servers
            .addresses
            .iter()
            .cycle()
            .skip(first)
            .take(servers.addresses.len());
        for address in addresses {
            let client = match self.dial(&servers, address).await {
                Ok(client) => client,
                Err(why) => {
                    failures.push(format!("{address}: {why}"));
                    continue;
                }
            };
            match self.greet(client, peering, secret.reveal()).await {
                Ok(end) => return end,
                // `NotFound` is authoritative: it comes from an authenticated peer server that has caught up with its
                // leader.
                Err(status) if status.code() == Code::NotFound => return SessionEnd::Terminated,
                Err(status) => failures.push(format!("{address}: {}", status.message())),
            }
        }
        SessionEnd::Failed(failures.join("; "))
    }

    /// Exchanges greetings and runs the session. Fails if the server rejects the connection or does not respond.
    async fn greet(
        &self,
        mut client: PeerClient,
        peering: &v1::Peering,
        secret: &str,
    ) -> Result<SessionEnd, Status> {
        let (outgoing, messages) = mpsc::channel(OUTGOING_MAX);
        let greeting = message(Message::Greeting(self.greeting(peering, secret)));
        // The channel was just created, so it cannot be full.
        let _ = outgoing.try_send(greeting);
        let late = |_| Status::deadline_exceeded("no response to the greeting");
        let answer = client.exchange(ReceiverStream::new(messages));
        let answer = tokio::time::timeout(GREETING_TIMEOUT, answer);
        let mut incoming = answer.await.map_err(late)??.into_inner();
        let first = tokio::time::timeout(GREETING_TIMEOUT, incoming.next());
        let Some(Ok(v1::PeerMessage {
            message: Some(Message::Greeting(greeting)),
        })) = first.await.map_err(late)?
        else {
            return Err(Status::aborted("the server sent no greeting"));
        };
        let facts = greeting.facts.unwrap_or_default();
        if peering.stage() != PeeringStage::Deleting {
            let accepted = self.accept_facts(&peering.id, &greeting.id, &facts).await;
            accepted.map_err(|why| Status::aborted(why.to_string()))?;
        }
        let peering = v1::Peering {
            peer_id: greeting.id,
            ..peering.clone()
        };
        Ok(self.run_session(peering, incoming.boxed(), outgoing).await)
    }

    /// Removes the imports of a deleted or terminated peering, or re-encrypts an active peering's secret for new
    /// servers. `has_task` is true if the connection task is still running and may need to notify the peer.
    async fn clean_up(
        &self,
        peering: &v1::Peering,
        has_task: bool,
    ) -> Result<(), PeeringWriteError> {
        if is_usable(peering) {
            return self.seal_again(peering).await;
        }
        if peering.stage() == PeeringStage::Deleting && has_task {
            return Ok(());
        }
        let names = imported_names(&self.core.state(), &peering.name);
        let names: Vec<String> = names.into_iter().collect();
        for names in names.chunks(REMOVED_MAX) {
            let import = v1::PeerImport {
                peer: peering.name.clone(),
                id: peering.id.clone(),
                removed: names.to_vec(),
                ..v1::PeerImport::default()
            };
            self.write(Change::Import(import), None).await?;
        }
        if peering.stage() == PeeringStage::Deleting {
            let removal = Change::Remove(peering.name.clone());
            self.write(removal, Some(peering.modify_index)).await?;
            tracing::info!(peering.peer = %peering.name, "a peering was deleted");
        }
        Ok(())
    }

    /// Re-encrypts the connection secret for all servers after a server has joined or left.
    async fn seal_again(&self, peering: &v1::Peering) -> Result<(), PeeringWriteError> {
        if !peering.dials || self.core.is_sealed_for_all(&peering.sealed_secret) {
            return Ok(());
        }
        let purpose = secret_purpose(&peering.id);
        let Some(secret) = self.core.open_secret(&purpose, &peering.sealed_secret) else {
            return Ok(());
        };
        let sealed = self.core.seal_secret(&purpose, secret.reveal());
        let sealed = sealed.map_err(|why| PeeringWriteError::Refused(why.to_string()))?;
        self.update(&peering.id, |current| {
            if current.sealed_secret == peering.sealed_secret {
                current.sealed_secret.clone_from(&sealed);
            }
            Ok(())
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reconnect_backoff_is_bounded_and_jittered() {
        let seeds = [1, u64::MAX, 0x5eed];
        for seed in seeds {
            for attempt in 0..100 {
                let pause = back_off(attempt, seed);
                assert!(
                    (BACK_OFF_MIN / 2..=BACK_OFF_MAX).contains(&pause),
                    "{pause:?}"
                );
            }
            assert!(back_off(20, seed) >= BACK_OFF_MAX / 2);
        }
        assert_ne!(
            back_off(9, seeds[0]),
            back_off(9, seeds[2]),
            "servers differ"
        );
    }
}
