//! A peering session, which starts after both ends have exchanged greetings. Both ends run this code.
//!
//! The receiving half writes imports, and the sending half sends exports. The receiving half never waits for the
//! sending half, so two busy peers cannot deadlock.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tonic::Status;
use weft_catalog::{CatalogState, TableTopic, TopicSet, WatchTopic};
use weft_proto::v1;
use weft_proto::v1::peer_message::Message;

use super::ServerPeerings;
use super::exports::PeerExports;
use super::import_check::check_facts;
use super::import_size::IMPORTED_BYTES_MAX;
use super::imports::PeerImports;
use super::records::{PeeringWriteError, all_peerings, is_usable, peering_by_id};
use super::status::StreamEvent;

pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);
/// Time without any message (three heartbeats) after which the connection is considered dead.
const SILENCE_MAX: Duration = Duration::from_secs(45);
/// Time without a leader after which this server closes the connection, so that the peer reconnects to another server.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(10);
/// Delay before retrying after a failed write.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Timeout for notifying the peer that the peering was deleted.
const DELETION_NOTICE_TIMEOUT: Duration = Duration::from_secs(5);
/// Throttles export comparisons. After each comparison, the session sleeps for this multiple of its duration, clamped
/// to `PAUSE_MIN..=PAUSE_MAX`.
const PAUSE_FACTOR: u32 = 9;
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Capacity of the outgoing message queue.
pub(super) const OUTGOING_MAX: usize = 4;

/// Stream of messages from the peer.
pub(super) type IncomingMessages = BoxStream<'static, Result<v1::PeerMessage, Status>>;

/// The reason why a peering session ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SessionEnd {
    /// The peer has deleted the peering.
    Terminated,
    /// This cluster has deleted the peering and notified the peer.
    Deleted,
    /// The connection failed, or was replaced.
    Failed(String),
}

/// One end of a peering connection.
pub(super) struct PeerSession<'a> {
    peerings: &'a ServerPeerings,
    /// Snapshot of the peering record from the start of the session.
    peering: v1::Peering,
    number: u64,
    requests: SendRequests,
}

/// Work that the receiving half passes to the sending half.
#[derive(Default)]
struct SendRequests {
    /// Hashes of the locally imported services, waiting to be sent to the peer.
    imported: Mutex<Option<v1::PeerImported>>,
    /// Hashes of the services that the peer has imported. The sending half sends every service that differs.
    peer_has: Mutex<Option<v1::PeerImported>>,
    added: Notify,
}

/// Wraps a payload in a `PeerMessage`.
pub(super) fn message(message: Message) -> v1::PeerMessage {
    v1::PeerMessage {
        message: Some(message),
    }
}

impl ServerPeerings {
    /// Builds the first message that each end sends. Only the dialing side sets `secret`.
    pub(super) fn greeting(&self, peering: &v1::Peering, secret: &str) -> v1::PeerGreeting {
        v1::PeerGreeting {
            id: peering.id.clone(),
            peer_id: peering.peer_id.clone(),
            secret: secret.to_owned(),
            facts: Some(self.facts_for(peering, &self.core.state())),
        }
    }

    /// Stores the peer's metadata and marks the peering as active. `peer_id` is the id of the peering in the other
    /// cluster.
    ///
    /// Fails if the metadata is invalid, conflicts with the stored record, or cannot be written.
    pub(super) async fn accept_facts(
        &self,
        id: &str,
        peer_id: &str,
        facts: &v1::PeerFacts,
    ) -> Result<(), PeeringWriteError> {
        check_facts(facts).map_err(PeeringWriteError::Refused)?;
        self.check_trust_domain(id, &facts.trust_domain)?;
        self.update(id, |peering| {
            if !is_usable(peering) {
                return Err(PeeringWriteError::Deleted);
            }
            if !peering.trust_domain.is_empty() && peering.trust_domain != facts.trust_domain {
                return Err(PeeringWriteError::Refused(format!(
                    "the trust domain of the peer was {} and is {} now: if that cluster was \
                     recreated, delete the peering and establish it again",
                    peering.trust_domain, facts.trust_domain
                )));
            }
            peer_id.clone_into(&mut peering.peer_id);
            peering.name_there.clone_from(&facts.name);
            peering.trust_domain.clone_from(&facts.trust_domain);
            peering.roots.clone_from(&facts.roots);
            peering.gateways.clone_from(&facts.gateways);
            peering.cut_offs.clone_from(&facts.cut_offs);
            // The dialing side keeps the datacenter from the token, because it verifies server certificates against
            // that name.
            if peering.dials {
                peering.server_roots.clone_from(&facts.roots);
                if !facts.server_addresses.is_empty() && !peering.has_external_addresses {
                    peering.server_addresses.clone_from(&facts.server_addresses);
                }
            } else {
                peering.peer_datacenter.clone_from(&facts.datacenter);
            }
            peering.set_stage(v1::PeeringStage::Active);
            Ok(())
        })
        .await
    }

    /// Rejects a trust domain that belongs to this cluster or to another peering, because certificates would no longer
    /// identify a caller's cluster.
    pub(super) fn check_trust_domain(
        &self,
        id: &str,
        domain: &str,
    ) -> Result<(), PeeringWriteError> {
        let state = self.core.state();
        let own = self.port_name(&state);
        if own.is_some_and(|own| own.trust_domain.as_str() == domain) {
            let text = "both clusters have the same trust domain: a cluster cannot be its own peer";
            return Err(PeeringWriteError::Refused(text.to_owned()));
        }
        let mut others = all_peerings(&state).into_iter();
        let other =
            others.find(|other| other.id != id && is_usable(other) && other.trust_domain == domain);
        match other {
            None => Ok(()),
            Some(other) => Err(PeeringWriteError::Refused(format!(
                "this cluster is already peered with that cluster as {:?}",
                other.name
            ))),
        }
    }

    /// Runs a session after the greetings have been exchanged, until the connection closes.
    pub(super) async fn run_session(
        &self,
        peering: v1::Peering,
        mut incoming: IncomingMessages,
        outgoing: mpsc::Sender<v1::PeerMessage>,
    ) -> SessionEnd {
        let name = peering.name.clone();
        let stream = self.streams.connected(&name);
        tracing::info!(peering.peer = %name, peering.dials = peering.dials, "connected to a peer");
        let session = PeerSession {
            peerings: self,
            peering,
            number: stream.number(),
            requests: SendRequests::default(),
        };
        let end = tokio::select! {
            end = session.receive(&mut incoming) => end,
            end = session.send(&outgoing) => end,
        };
        if end == SessionEnd::Deleted {
            // The peer closes the connection when it has read the last message.
            drop(outgoing);
            let closed = async { while let Some(Ok(_)) = incoming.next().await {} };
            let _ = tokio::time::timeout(DELETION_NOTICE_TIMEOUT, closed).await;
        }
        let why = match &end {
            SessionEnd::Terminated => "the peer has deleted the peering",
            SessionEnd::Deleted => "the peering was deleted",
            SessionEnd::Failed(why) => why.as_str(),
        };
        stream.ended(why);
        tracing::info!(peering.peer = %name, reason = why, "the connection to a peer has ended");
        end
    }
}

impl PeerSession<'_> {
    /// Reads the peer's messages and writes the imports sequentially.
    async fn receive(&self, incoming: &mut IncomingMessages) -> SessionEnd {
        let peerings = self.peerings;
        let name = &self.peering.name;
        let mut imports = PeerImports::new(&self.peering, IMPORTED_BYTES_MAX);
        self.request_round(&mut imports);
        loop {
            let received = match tokio::time::timeout(SILENCE_MAX, incoming.next()).await {
                Ok(Some(Ok(received))) => received,
                Ok(Some(Err(status))) => return SessionEnd::Failed(status.message().to_owned()),
                Ok(None) => return SessionEnd::Failed("the peer closed the connection".to_owned()),
                Err(_) => {
                    let text = format!("the peer was silent for {SILENCE_MAX:?}");
                    return SessionEnd::Failed(text);
                }
            };
            let event = match received.message {
                Some(Message::Heartbeat(_)) => StreamEvent::Heartbeat,
                _ => StreamEvent::Received,
            };
            peerings.streams.note(name, event);
            let result = match received.message {
                Some(Message::Terminated(_)) => return SessionEnd::Terminated,
                Some(Message::Greeting(_)) => {
                    return SessionEnd::Failed("the peer sent a second greeting".to_owned());
                }
                Some(Message::Facts(facts)) => {
                    let id = &self.peering.id;
                    let peer_id = &self.peering.peer_id;
                    let accepted = peerings.accept_facts(id, peer_id, &facts).await;
                    if let Err(why @ PeeringWriteError::Refused(_)) = accepted {
                        return SessionEnd::Failed(why.to_string());
                    }
                    accepted
                }
                Some(Message::Imported(imported)) => {
                    imports.note_peer_version(&imported);
                    *self.requests.peer_has.lock() = Some(imported);
                    self.requests.added.notify_one();
                    Ok(())
                }
                // A superseded connection must not overwrite data written by the newer connection.
                Some(_) if !peerings.streams.is_newest(name, self.number) => return replaced(),
                Some(Message::Export(export)) => imports.write(peerings, export).await,
                Some(Message::Heartbeat(_)) => {
                    let marked = imports.mark_frozen(peerings).await;
                    if marked.is_ok() && imports.needs_round(&peerings.core.state()) {
                        self.request_round(&mut imports);
                    }
                    marked
                }
                // Ignore unknown messages from newer versions.
                None => Ok(()),
            };
            if let Err(why) = result {
                tracing::warn!(peering.peer = %name, error = %why, "could not store what a peer has sent; it will send it again");
                tokio::time::sleep(RETRY_PAUSE).await;
                self.request_round(&mut imports);
            }
        }
    }

    /// Starts a new sync round, in which the peer sends everything that is missing locally.
    fn request_round(&self, imports: &mut PeerImports) {
        let imported = imports.begin_round(&self.peerings.core.state());
        *self.requests.imported.lock() = Some(imported);
        self.requests.added.notify_one();
    }

    /// Sends heartbeats, export updates and changes to this cluster's metadata.
    async fn send(&self, outgoing: &mpsc::Sender<v1::PeerMessage>) -> SessionEnd {
        let core = &self.peerings.core;
        let name = &self.peering.name;
        let topics = exported_topics();
        let mut stop = core.stop.subscribe();
        // Start empty so that the facts are sent again. They may have changed since the greeting was sent.
        let mut facts = v1::PeerFacts::default();
        let mut exports: Option<PeerExports> = None;
        let mut heartbeat_at = core.clock.monotonic();
        loop {
            // Register the watch before reading the state, so that no change is missed.
            let changed = core.published.hub().watch(&topics);
            let begun = core.clock.monotonic();
            let state = core.state();
            if let Some(end) = self.end_of(&state) {
                if end == SessionEnd::Deleted {
                    let farewell = message(Message::Terminated(v1::PeerTerminated {}));
                    let _ = tokio::time::timeout(DELETION_NOTICE_TIMEOUT, outgoing.send(farewell))
                        .await;
                }
                return end;
            }
            let mut messages = Vec::new();
            let current = self.peerings.facts_for(&self.peering, &state);
            if current != facts {
                facts = current;
                messages.push(Message::Facts(facts.clone()));
            }
            if begun >= heartbeat_at {
                heartbeat_at = begun + HEARTBEAT_INTERVAL;
                messages.push(Message::Heartbeat(v1::PeerHeartbeat {}));
            }
            messages.extend(self.requests.imported.lock().take().map(Message::Imported));
            if let Some(peer_has) = self.requests.peer_has.lock().take() {
                exports = Some(PeerExports::new(name, peer_has));
            }
            for ready in messages {
                if !self.transmit(outgoing, ready).await {
                    return closed();
                }
            }
            if let Some(exports) = &mut exports {
                exports.compare(&state);
                while let Some(export) = exports.next_message(&state) {
                    if !self.transmit(outgoing, Message::Export(export)).await {
                        return closed();
                    }
                }
            }
            drop(state);
            let took = core.clock.monotonic().saturating_sub(begun);
            let pause = (took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
            tokio::time::sleep(pause).await;
            let until_heartbeat = heartbeat_at.saturating_sub(core.clock.monotonic());
            tokio::select! {
                biased;
                _ = stop.wait_for(|stopped| *stopped) => {
                    return SessionEnd::Failed("the server stops".to_owned());
                }
                () = changed => {}
                () = self.requests.added.notified() => {}
                () = tokio::time::sleep(until_heartbeat) => {}
            }
        }
    }

    /// Sends a message. Returns `false` if the connection is closed.
    async fn transmit(&self, outgoing: &mpsc::Sender<v1::PeerMessage>, content: Message) -> bool {
        let is_sent = outgoing.send(message(content)).await.is_ok();
        let streams = &self.peerings.streams;
        let name = &self.peering.name;
        streams.note(name, StreamEvent::Sent);
        is_sent
    }

    /// Returns the reason for closing the session, or `None` if it should continue.
    fn end_of(&self, state: &CatalogState) -> Option<SessionEnd> {
        let peerings = self.peerings;
        let current = peering_by_id(state, &self.peering.id);
        let Some(current) = current.filter(|current| is_usable(current)) else {
            return Some(SessionEnd::Deleted);
        };
        if !peerings.streams.is_newest(&self.peering.name, self.number) {
            return Some(replaced());
        }
        if current.secret_hash != self.peering.secret_hash {
            let text = "a newer token of this peering was used";
            return Some(SessionEnd::Failed(text.to_owned()));
        }
        let leader = peerings.core.meta();
        let is_isolated = !leader.known_leader && leader.last_contact > LEADER_SILENCE_MAX;
        is_isolated.then(|| SessionEnd::Failed("the server has lost its leader".to_owned()))
    }
}

/// Returns the watch topics that affect the exports and the metadata sent to a peer.
fn exported_topics() -> TopicSet {
    let mut topics = TopicSet::default();
    for table in [
        TableTopic::Nodes,
        TableTopic::Services,
        TableTopic::Checks,
        TableTopic::ConfigEntries,
        TableTopic::MeshCa,
        TableTopic::Peerings,
    ] {
        topics.add(WatchTopic::Table(table));
    }
    topics
}

fn replaced() -> SessionEnd {
    SessionEnd::Failed("a newer connection has replaced this one".to_owned())
}

fn closed() -> SessionEnd {
    SessionEnd::Failed("the connection was closed".to_owned())
}
