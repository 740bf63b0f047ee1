//! The tokio driver, which runs the sans-I/O core in a task and provides its sockets and timers.
//!
//! The driver publishes snapshots of the member list and never blocks on a slow subscriber. A subscriber that lags
//! receives a snapshot instead of the events that it missed.

mod clock_skew;
mod duplicate_id;
mod event_loop;
mod exchange;
mod keyring_operations;

pub use duplicate_id::refuse_duplicate_id;
pub use keyring_operations::{KeyAction, KeyReport};

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::{broadcast, mpsc, oneshot};
use weft_base::platform;
use weft_proto::clock::Clock;
use weft_proto::coordinate::Coordinate;

use crate::config::GossipDriverConfig;
use crate::core::TcpProbe;
use crate::core::{ExchangeReply, GossipCore, GossipMemberReport};
use crate::error::GossipError;
use crate::events::{EventId, UserEvent};
use crate::keyring::{FrameCipher, GossipKeyring};
use crate::keyring_file::KeyringFile;
use crate::known_addresses::KnownAddresses;
use crate::member::CLUSTER_TAG;
use crate::member::{GossipMember, MemberEvent, MemberTags, servers_among};
use crate::metrics::GossipMetrics;

/// Capacity of the queue of commands; callers wait when it is full.
const COMMANDS_MAX: usize = 256;
/// Number of events a subscriber may lag behind before it gets a snapshot instead.
const EVENTS_MAX: usize = 1_024;
/// Maximum number of resolved addresses to try for each host name passed to `join`.
const ADDRESSES_PER_NAME_MAX: usize = 8;

/// Requests to the task that owns the core.
enum DriverCommand {
    Open {
        full: bool,
        reply: oneshot::Sender<Vec<u8>>,
    },
    Frame {
        from: SocketAddr,
        frame: Vec<u8>,
        reply: oneshot::Sender<ExchangeReply>,
    },
    Diagnose(oneshot::Sender<Vec<GossipMemberReport>>),
    AddSeeds {
        names: Vec<String>,
        addresses: Vec<SocketAddr>,
    },
    SetTags {
        tags: MemberTags,
        reply: oneshot::Sender<Result<(), GossipError>>,
    },
    SetTag {
        name: &'static str,
        value: Option<String>,
    },
    SetCluster {
        cluster: String,
        replaces: String,
    },
    AcceptClusterOf(Option<SocketAddr>),
    /// A member has responded to a TCP probe.
    TcpAck(TcpProbe),
    ForceLeave {
        name: String,
        prune: bool,
        reply: oneshot::Sender<Result<(), GossipError>>,
    },
    Fire {
        id: EventId,
        body: Vec<u8>,
        reply: oneshot::Sender<Result<u64, GossipError>>,
    },
    /// Another process has confirmed that it uses this node's ID.
    DuplicateId(duplicate_id::ProcessIdentity),
    /// The clock difference to a member was measured.
    Clock {
        member: Arc<GossipMember>,
        skew: clock_skew::ClockSkew,
    },
    Leave(oneshot::Sender<()>),
    Shutdown(oneshot::Sender<()>),
}

/// State that the core's task publishes for all handles.
struct PublishedPool {
    members: ArcSwap<Vec<Arc<GossipMember>>>,
    servers: ArcSwap<Vec<Arc<GossipMember>>>,
    removed: ArcSwap<Vec<Arc<GossipMember>>>,
    local: ArcSwap<GossipMember>,
    /// Sender for membership events. Set to `None` when the task exits, which closes all subscriber streams.
    events: Mutex<Option<broadcast::Sender<MemberEvent>>>,
    /// Sender for user events. Set to `None` when the task exits, which closes all subscriber streams.
    user_events: Mutex<Option<broadcast::Sender<UserEvent>>>,
    coordinate: ArcSwapOption<Coordinate>,
    framer: ArcSwap<FrameCipher>,
    process: duplicate_id::ProcessIdentity,
    clock: Arc<dyn Clock>,
    /// The error that terminated the task. `None` while it is running and after a clean shutdown.
    fatal_error: Mutex<Option<GossipError>>,
    /// Serializes keyring updates.
    ring_lock: Mutex<()>,
    /// Lowercase names of the members that are excluded from keyring operations.
    without_keys: ArcSwap<BTreeSet<String>>,
    ring_file: Option<KeyringFile>,
    metrics: GossipMetrics,
}

/// Result of [`Gossip::join`].
#[derive(Debug)]
pub struct JoinOutcome {
    pub contacted: usize,
    /// Each address that could not be joined, as passed by the caller, and its error.
    pub errors: Vec<(String, GossipError)>,
}

/// Handle to a running member of the gossip pool. If it is dropped without [`Self::leave`], other members treat the
/// node as crashed.
pub struct Gossip {
    commands: mpsc::Sender<DriverCommand>,
    published: Arc<PublishedPool>,
    bound: SocketAddr,
    remembered_names: Vec<String>,
}

impl Gossip {
    /// Binds the sockets, reads the known-addresses file and spawns the core's task. Must be called within a tokio
    /// runtime.
    ///
    /// Fails if the settings are invalid, the port is in use or a file is unreadable. No task is left running on
    /// failure.
    pub async fn start(
        mut config: GossipDriverConfig,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, GossipError> {
        let (udp, tcp, bound) = bind(config.bind)?;
        let advertise = &mut config.core.advertise;
        if advertise.port() == 0 {
            advertise.set_port(bound.port());
        }
        if advertise.ip().is_unspecified() {
            advertise.set_ip(bound.ip());
        }
        if advertise.ip().is_unspecified() {
            return Err(GossipError::Advertise {
                address: *advertise,
            });
        }
        let known = match &config.known_path {
            Some(path) => KnownAddresses::load(path)?,
            None => KnownAddresses::default(),
        };
        let floor = config.core.incarnation.max(known.incarnation + 1);
        config.core.incarnation = floor.max(clock.wall().get());
        let started = clock.wall().get();
        let address = config.core.advertise;
        let process = duplicate_id::ProcessIdentity {
            moved: known.address.is_some_and(|last| last != address),
            started,
            address,
        };
        let known = KnownAddresses {
            address: Some(address),
            ..known
        };
        if let Some(path) = &config.known_path {
            let incarnation = config.core.incarnation;
            // A full disk must not prevent startup. The incarnation still increases without the file, because it is
            // also derived from the wall clock.
            if let Err(error) = (KnownAddresses {
                incarnation,
                ..known.clone()
            })
            .save(path)
            {
                tracing::warn!(reason = error.reason(), %error, "known gossip addresses not saved; the old file stays");
            }
        }
        if !known.cluster.is_empty() {
            config
                .core
                .tags
                .insert(CLUSTER_TAG.to_owned(), known.cluster.clone());
        }
        let ring = initial_keyring(&mut config)?;
        let mut core = GossipCore::new(config.core.clone(), clock.monotonic(), seed()?)?;
        core.add_seeds(known.addresses.iter().map(|(_, address)| *address));
        let published = Arc::new(PublishedPool {
            members: ArcSwap::from_pointee(core.members()),
            servers: ArcSwap::from_pointee(servers_among(&core.members())),
            removed: ArcSwap::from_pointee(core.removed_members()),
            local: ArcSwap::from_pointee(core.local()),
            coordinate: ArcSwapOption::from_pointee(core.coordinate()),
            events: Mutex::new(Some(broadcast::Sender::new(EVENTS_MAX))),
            user_events: Mutex::new(Some(broadcast::Sender::new(EVENTS_MAX))),
            process,
            clock: Arc::clone(&clock),
            fatal_error: Mutex::new(None),
            ring_lock: Mutex::new(()),
            without_keys: ArcSwap::default(),
            ring_file: config.keyring_file(),
            framer: ArcSwap::from_pointee(FrameCipher::new(
                &config.core.datacenter,
                ring,
                config.verify_incoming,
                config.verify_outgoing,
            )),
            metrics: GossipMetrics {
                probe_durations: core.probe_durations(),
                ..GossipMetrics::default()
            },
        });
        let remembered_names = known
            .addresses
            .iter()
            .map(|(name, _)| name.clone())
            .collect();
        let (commands, inbox) = mpsc::channel(COMMANDS_MAX);
        let parts = event_loop::EventLoopParts {
            core,
            clock,
            udp,
            tcp,
            inbox,
            known,
        };
        event_loop::spawn(parts, Arc::clone(&published), commands.downgrade(), &config);
        Ok(Self {
            commands,
            published,
            bound,
            remembered_names,
        })
    }

    /// Returns the names of the members that this node knew before it started, and through which it tries to rejoin.
    #[must_use]
    pub fn remembered_names(&self) -> &[String] {
        &self.remembered_names
    }

    /// Returns the local address of the UDP socket and the TCP listener.
    #[must_use]
    pub fn bound(&self) -> SocketAddr {
        self.bound
    }

    /// Joins the pool by exchanging state with each address, and remembers the addresses as seeds. An address is
    /// `host`, `host:port` or `[v6]:port`. The port defaults to this node's gossip port.
    pub async fn join(&self, addresses: &[String]) -> JoinOutcome {
        let mut outcome = JoinOutcome {
            contacted: 0,
            errors: Vec::new(),
        };
        let mut seeds = Vec::new();
        for text in addresses {
            match self.join_one(text, &mut seeds).await {
                Ok(()) => outcome.contacted += 1,
                Err(error) => outcome.errors.push((text.clone(), error)),
            }
        }
        if outcome.contacted == 0 {
            self.join_other_cluster(&mut outcome).await;
        }
        let foreign = outcome
            .errors
            .iter()
            .filter_map(|(_, error)| foreign_peer(error));
        let foreign: Vec<_> = foreign.collect();
        seeds.retain(|seed| !foreign.contains(seed));
        let seeds = DriverCommand::AddSeeds {
            names: addresses.to_vec(),
            addresses: seeds,
        };
        // The send only fails if the task has exited, in which case seeds are no longer needed.
        let _ = self.commands.send(seeds).await;
        outcome
    }

    /// Fallback for when no join address belongs to this node's cluster. A client agent without live servers switches
    /// to the cluster found at one of those addresses.
    async fn join_other_cluster(&self, outcome: &mut JoinOutcome) {
        let mut errors = outcome.errors.iter().enumerate();
        let Some((at, peer)) = errors.find_map(|(at, (_, error))| Some((at, foreign_peer(error)?)))
        else {
            return;
        };
        // A send error can be ignored here, because the exchange below then fails too.
        let _ = self
            .commands
            .send(DriverCommand::AcceptClusterOf(Some(peer)))
            .await;
        // Two exchanges are needed. The first switches this node to the peer's cluster, and only then does the peer
        // accept this node's state.
        if self.exchange_with(peer).await.is_ok() && self.exchange_with(peer).await.is_ok() {
            outcome.contacted = 1;
            outcome.errors.remove(at);
        }
        let _ = self
            .commands
            .send(DriverCommand::AcceptClusterOf(None))
            .await;
    }

    /// Performs one full state exchange with `peer`. Unlike [`Self::join`], this does not remember the address as a
    /// seed.
    ///
    /// Fails if the peer is unreachable or its state is rejected.
    pub async fn exchange_with(&self, peer: SocketAddr) -> Result<(), GossipError> {
        exchange::exchange_with(peer, true, &self.commands, &self.published).await
    }

    /// Sets this server's cluster ID. If `replaces` is not empty, client agents of the cluster with that ID switch to
    /// this cluster once their servers are gone.
    pub async fn set_cluster(&self, cluster: &str, replaces: &str) {
        let cluster = cluster.to_owned();
        let replaces = replaces.to_owned();
        // The send only fails if the task has exited, in which case there is nothing to update.
        let _ = self
            .commands
            .send(DriverCommand::SetCluster { cluster, replaces })
            .await;
    }

    async fn join_one(&self, text: &str, seeds: &mut Vec<SocketAddr>) -> Result<(), GossipError> {
        let resolved = resolve(text, self.bound.port()).await?;
        let missing = std::io::Error::new(std::io::ErrorKind::NotFound, "no address");
        let mut last = GossipError::Resolve {
            host: text.to_owned(),
            cause: missing,
        };
        for peer in resolved.into_iter().take(ADDRESSES_PER_NAME_MAX) {
            if peer == self.local().socket_address() {
                last = GossipError::Ourselves { peer };
                continue;
            }
            seeds.push(peer);
            match self.exchange_with(peer).await {
                Ok(()) => return Ok(()),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Returns all known members, including this node, sorted by name. Never blocks.
    #[must_use]
    pub fn members(&self) -> Arc<Vec<Arc<GossipMember>>> {
        self.published.members.load_full()
    }

    /// Returns the subset of [`Self::members`] with the server role, regardless of status. Never blocks.
    #[must_use]
    pub fn servers(&self) -> Arc<Vec<Arc<GossipMember>>> {
        self.published.servers.load_full()
    }

    /// Returns the last known state of up to 4,096 members that were pruned or have expired. A member remains in this
    /// list until it rejoins. Never blocks.
    #[must_use]
    pub fn removed_members(&self) -> Arc<Vec<Arc<GossipMember>>> {
        self.published.removed.load_full()
    }

    /// Returns the member record of this node. Never blocks.
    #[must_use]
    pub fn local(&self) -> Arc<GossipMember> {
        self.published.local.load_full()
    }

    /// Subscribes to membership events. The first event is a [`MemberEvent::Resync`] with the current members.
    #[must_use]
    pub fn events(&self) -> EventStream {
        let events = self
            .published
            .events
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        // If gossip has stopped, the stream yields only the initial snapshot and then ends.
        let receiver = events
            .as_ref()
            .map_or_else(|| broadcast::channel(1).1, broadcast::Sender::subscribe);
        EventStream {
            receiver,
            published: Arc::clone(&self.published),
            resync: true,
        }
    }

    /// Returns this node's network coordinate, or `None` if `disable_coordinates` is set. Never blocks.
    #[must_use]
    pub fn coordinate(&self) -> Option<Coordinate> {
        self.published.coordinate.load().as_deref().copied()
    }

    /// Fires a user event, which is delivered once on every current member, including this node. Returns the event's
    /// Lamport time once it is queued for sending.
    ///
    /// Fails with [`GossipError::EventTooLarge`], [`GossipError::EventsWaiting`] or [`GossipError::Stopped`].
    pub async fn fire(&self, id: EventId, body: Vec<u8>) -> Result<u64, GossipError> {
        self.send_command(|reply| DriverCommand::Fire { id, body, reply })
            .await?
    }

    /// Subscribes to user events.
    #[must_use]
    pub fn user_events(&self) -> UserEventStream {
        let events = self
            .published
            .user_events
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let receiver = events
            .as_ref()
            .map_or_else(|| broadcast::channel(1).1, broadcast::Sender::subscribe);
        UserEventStream {
            receiver,
            published: Arc::clone(&self.published),
        }
    }

    /// Returns the metrics of this pool.
    #[must_use]
    pub fn metrics(&self) -> &GossipMetrics {
        &self.published.metrics
    }

    /// Replaces this node's tags and gossips them.
    ///
    /// Fails with [`GossipError::TagsTooLarge`] or [`GossipError::Stopped`].
    pub async fn set_tags(&self, tags: MemberTags) -> Result<(), GossipError> {
        self.send_command(|reply| DriverCommand::SetTags { tags, reply })
            .await?
    }

    /// Sets or removes one tag, leaving all other tags unchanged.
    pub async fn set_tag(&self, name: &'static str, value: Option<String>) {
        // The send only fails if the task has exited, in which case there is nothing to update.
        let _ = self
            .commands
            .send(DriverCommand::SetTag { name, value })
            .await;
    }

    /// Marks a failed member as left on all nodes. If `prune` is set, also removes it from the member list.
    ///
    /// Fails with [`GossipError::UnknownMember`], [`GossipError::MemberAlive`] or [`GossipError::Stopped`].
    pub async fn force_leave(&self, name: &str, prune: bool) -> Result<(), GossipError> {
        let name = name.to_owned();
        self.send_command(|reply| DriverCommand::ForceLeave { name, prune, reply })
            .await?
    }

    /// Leaves gracefully (about 0.8 s) and stops. Returns `false` if that took longer than `timeout`; the node stops
    /// anyway.
    pub async fn leave(&self, timeout: Duration) -> bool {
        let left = tokio::time::timeout(timeout, self.send_command(DriverCommand::Leave)).await;
        self.shutdown().await;
        matches!(left, Ok(Ok(())))
    }

    /// Stops without sending a leave message, so other members will mark this node as failed. Returns once the sockets
    /// are closed.
    pub async fn shutdown(&self) {
        // An error means that the task has already stopped.
        let _ = self.send_command(DriverCommand::Shutdown).await;
    }

    /// Waits until the core's task exits, which happens after [`Self::shutdown`], a name or ID conflict, or a panic.
    pub async fn ended(&self) {
        self.commands.closed().await;
    }

    /// Takes the error that terminated the task. Returns `None` after a shutdown or a panic.
    #[must_use]
    pub fn take_fatal_error(&self) -> Option<GossipError> {
        let mut fatal = self.published.fatal_error.lock();
        fatal.as_deref_mut().ok().and_then(Option::take)
    }

    /// Returns a diagnostic report for every member, including its status, the members that suspect it and the result
    /// of its last probe.
    ///
    /// Fails with [`GossipError::Stopped`] if gossip has stopped.
    pub async fn diagnose(&self) -> Result<Vec<GossipMemberReport>, GossipError> {
        self.send_command(DriverCommand::Diagnose).await
    }

    /// Excludes the members in `names` from all keyring operations. The names must be lowercase.
    pub fn withhold_keys_from(&self, names: BTreeSet<String>) {
        self.published.without_keys.store(Arc::new(names));
    }

    /// Returns the keyring, or `None` if gossip is not encrypted.
    #[must_use]
    pub fn keyring(&self) -> Option<GossipKeyring> {
        self.published.framer.load().ring().cloned()
    }

    /// Updates the local keyring atomically by applying `change` to a copy.
    ///
    /// Fails, leaving the keyring unchanged, if `change` fails or gossip is not encrypted.
    pub fn update_keyring(
        &self,
        change: impl FnOnce(&mut GossipKeyring) -> Result<(), GossipError>,
    ) -> Result<(), GossipError> {
        self.published.change_ring(change)
    }

    async fn send_command<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> DriverCommand,
    ) -> Result<T, GossipError> {
        let (reply, answer) = oneshot::channel();
        self.commands
            .send(command(reply))
            .await
            .map_err(|_| GossipError::Stopped)?;
        answer.await.map_err(|_| GossipError::Stopped)
    }
}

const fn foreign_peer(error: &GossipError) -> Option<SocketAddr> {
    match error {
        GossipError::Cluster { peer, .. } => Some(*peer),
        _ => None,
    }
}

impl std::fmt::Debug for Gossip {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gossip")
            .field("bound", &self.bound)
            .finish_non_exhaustive()
    }
}

/// A subscription to membership events.
pub struct EventStream {
    receiver: broadcast::Receiver<MemberEvent>,
    published: Arc<PublishedPool>,
    resync: bool,
}

impl EventStream {
    /// Discards all pending events. Their changes are already reflected in [`Gossip::members`].
    pub fn skip_waiting(&mut self) {
        self.receiver = self.receiver.resubscribe();
        self.resync = false;
    }

    /// Waits for the next event. Returns `None` once gossip has stopped. Cancel-safe.
    ///
    /// A subscriber that falls more than 1,024 events behind receives a [`MemberEvent::Resync`] instead of the missed
    /// events.
    pub async fn next(&mut self) -> Option<MemberEvent> {
        loop {
            if std::mem::take(&mut self.resync) {
                self.receiver = self.receiver.resubscribe();
                return Some(MemberEvent::Resync(self.published.members.load_full()));
            }
            match self.receiver.recv().await {
                Ok(event) => return Some(event),
                Err(broadcast::error::RecvError::Lagged(_)) => self.resync = true,
                Err(broadcast::error::RecvError::Closed) => return None,
            }
        }
    }
}

impl std::fmt::Debug for EventStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EventStream")
            .field("resync", &self.resync)
            .finish_non_exhaustive()
    }
}

/// A subscription to user events.
pub struct UserEventStream {
    receiver: broadcast::Receiver<UserEvent>,
    published: Arc<PublishedPool>,
}

impl UserEventStream {
    /// Waits for the next event. Returns `None` once gossip has stopped. Cancel-safe.
    ///
    /// A subscriber that falls more than 1,024 events behind loses the oldest events, which are counted in the
    /// `events_missed` metric.
    pub async fn next(&mut self) -> Option<UserEvent> {
        loop {
            match self.receiver.recv().await {
                Ok(event) => return Some(event),
                Err(broadcast::error::RecvError::Lagged(missed)) => {
                    self.published.metrics.events_missed.add(missed);
                    tracing::warn!(missed, "user events dropped: the subscriber is too slow");
                }
                Err(broadcast::error::RecvError::Closed) => return None,
            }
        }
    }
}

impl std::fmt::Debug for UserEventStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("UserEventStream").finish_non_exhaustive()
    }
}

/// Returns the keyring to start with. The keyring file takes precedence over the configured key, because the key may
/// have been rotated.
fn initial_keyring(config: &mut GossipDriverConfig) -> Result<Option<GossipKeyring>, GossipError> {
    let given = config.keyring.take();
    let Some(file) = config.keyring_file() else {
        return Ok(given);
    };
    match (file.load()?, given) {
        (Some(ring), given) => {
            if given.is_some_and(|given| !ring.list().contains(given.primary())) {
                tracing::warn!(path = %file.path.display(), "the `encrypt` key is not in the keyring file, which takes precedence");
            }
            Ok(Some(ring))
        }
        (None, Some(ring)) => {
            file.save(&ring)?;
            Ok(Some(ring))
        }
        (None, None) => Ok(None),
    }
}

/// Binds UDP and TCP to one address; port 0 picks a port that is free for both.
fn bind(address: SocketAddr) -> Result<(UdpSocket, TcpListener, SocketAddr), GossipError> {
    let failed = |protocol, address| {
        move |cause| GossipError::Bind {
            protocol,
            address,
            cause,
        }
    };
    let mut tries = 16;
    loop {
        let tcp = platform::listen_tcp(address).map_err(failed("tcp", address))?;
        let bound = tcp.local_addr().map_err(failed("tcp", address))?;
        match platform::listen_udp(bound) {
            Ok(udp) => return Ok((udp, tcp, bound)),
            Err(_) if address.port() == 0 && tries > 0 => tries -= 1,
            Err(cause) => return Err(failed("udp", bound)(cause)),
        }
    }
}

async fn resolve(text: &str, port: u16) -> Result<Vec<SocketAddr>, GossipError> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok(vec![address]);
    }
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let named = if text.contains(':') {
        text.to_owned()
    } else {
        format!("{text}:{port}")
    };
    let failed = |cause| GossipError::Resolve {
        host: text.to_owned(),
        cause,
    };
    Ok(tokio::net::lookup_host(named)
        .await
        .map_err(failed)?
        .collect())
}

fn seed() -> Result<u64, GossipError> {
    let mut bytes = [0u8; 8];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| GossipError::Key {
        reason: "the system's random number generator failed".to_owned(),
    })?;
    Ok(u64::from_le_bytes(bytes))
}
