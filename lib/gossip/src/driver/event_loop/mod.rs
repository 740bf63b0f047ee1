//! The driver's event loop. A single task owns the core, feeds it inputs, performs its actions and publishes its state.

mod outgoing;
mod publish;
mod recent_refusals;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, mpsc, oneshot};
use weft_base::LogThrottle;
use weft_proto::clock::Clock;

use self::recent_refusals::RecentRefusals;
use super::clock_skew::ClockSkewTable;
use super::{DriverCommand, PublishedPool, exchange};
use crate::config::{AllowedNetworks, DATAGRAM_MAX_BYTES, GossipDriverConfig};
use crate::core::{GossipAction, GossipCore};
use crate::error::GossipError;
use crate::keyring::FrameError;
use crate::known_addresses::KnownAddresses;
use crate::member::GossipMemberStatus;

/// Minimum interval between warnings for the same peer and cause.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of concurrent incoming exchanges. Additional connections are closed.
const INCOMING_EXCHANGES_MAX: usize = 64;
/// Maximum number of concurrent outgoing exchanges.
const OUTGOING_EXCHANGES_MAX: usize = 16;
/// Maximum number of datagrams handled per loop iteration, so that other inputs are not starved.
const DATAGRAMS_PER_TURN: usize = 64;
/// Maximum number of seed host names stored for later re-resolution.
const SEED_NAMES_MAX: usize = 64;
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(5);
const RESEED_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct EventLoopParts {
    pub(super) core: GossipCore,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) udp: UdpSocket,
    pub(super) tcp: TcpListener,
    pub(super) inbox: mpsc::Receiver<DriverCommand>,
    pub(super) known: KnownAddresses,
}

pub(super) fn spawn(
    parts: EventLoopParts,
    published: Arc<PublishedPool>,
    commands: mpsc::WeakSender<DriverCommand>,
    config: &GossipDriverConfig,
) {
    let run = GossipEventLoop {
        core: parts.core,
        clock: parts.clock,
        udp: parts.udp,
        published,
        commands,
        known: parts.known,
        is_known_outdated: true,
        known_saved_at: Duration::ZERO,
        known_path: config.known_path.clone(),
        rejoin_after_leave: config.rejoin_after_leave,
        port: config.core.advertise.port(),
        allowed_networks: config.core.allowed_networks.clone(),
        incoming_permits: Arc::new(Semaphore::new(INCOMING_EXCHANGES_MAX)),
        outgoing_permits: Arc::new(Semaphore::new(OUTGOING_EXCHANGES_MAX)),
        seed_names: Vec::new(),
        reseed_at: Duration::ZERO,
        leaving: None,
        datagram_warnings: LogThrottle::new(WARNING_INTERVAL),
        exchange_warnings: Arc::new(Mutex::new(LogThrottle::new(WARNING_INTERVAL))),
        clocks: ClockSkewTable::default(),
        recent_refusals: RecentRefusals::default(),
    };
    tokio::spawn(run.run(parts.tcp, parts.inbox));
}

struct GossipEventLoop {
    core: GossipCore,
    clock: Arc<dyn Clock>,
    udp: UdpSocket,
    published: Arc<PublishedPool>,
    /// A weak sender, so that the loop exits when the last handle is dropped.
    commands: mpsc::WeakSender<DriverCommand>,
    known: KnownAddresses,
    /// Whether a member has changed since `known` was computed.
    is_known_outdated: bool,
    known_saved_at: Duration,
    known_path: Option<PathBuf>,
    rejoin_after_leave: bool,
    port: u16,
    allowed_networks: AllowedNetworks,
    incoming_permits: Arc<Semaphore>,
    outgoing_permits: Arc<Semaphore>,
    seed_names: Vec<String>,
    reseed_at: Duration,
    leaving: Option<oneshot::Sender<()>>,
    datagram_warnings: LogThrottle<(IpAddr, &'static str)>,
    /// Like `datagram_warnings`, but shared with the tasks that serve state exchanges.
    exchange_warnings: Arc<Mutex<LogThrottle<(IpAddr, &'static str)>>>,
    clocks: ClockSkewTable,
    recent_refusals: RecentRefusals,
}

enum LoopControl {
    Go,
    Stop(Option<oneshot::Sender<()>>),
}

impl GossipEventLoop {
    async fn run(mut self, tcp: TcpListener, mut inbox: mpsc::Receiver<DriverCommand>) {
        let mut buffer = [0u8; 2048];
        let mut housekeeping = tokio::time::interval(HOUSEKEEPING_INTERVAL);
        let stopped = loop {
            if let LoopControl::Stop(reply) = self.perform().await {
                break reply;
            }
            let wait = self.core.next_timer().map_or(HOUSEKEEPING_INTERVAL, |at| {
                at.saturating_sub(self.clock.monotonic())
            });
            let turn = tokio::select! {
                biased;
                command = inbox.recv() => command.map_or(LoopControl::Stop(None), |c| self.command(c)),
                () = tokio::time::sleep(wait) => LoopControl::Go,
                received = self.udp.recv_from(&mut buffer) => self.datagrams(received, &mut buffer),
                accepted = tcp.accept() => self.accepted(accepted),
                _ = housekeeping.tick() => self.housekeeping().await,
            };
            self.core.handle_timers(self.clock.monotonic());
            if let LoopControl::Stop(reply) = turn {
                break reply;
            }
        };
        // Refresh the known addresses before saving them. Recently joined members may be the only members with
        // addresses that are still valid at the next start.
        if self.core.local().status == GossipMemberStatus::Alive {
            self.known = self.current_known();
        }
        self.save_known().await;
        self.published
            .events
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        self.published
            .user_events
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        drop((tcp, inbox, self));
        if let Some(reply) = stopped {
            // A send error means that the caller is no longer waiting.
            let _ = reply.send(());
        }
    }

    fn command(&mut self, command: DriverCommand) -> LoopControl {
        let now = self.clock.monotonic();
        // A send error means that the caller no longer waits for the reply.
        match command {
            DriverCommand::Open { full, reply } => {
                drop(reply.send(self.core.exchange_open(now, full)))
            }
            DriverCommand::Frame { from, frame, reply } => {
                drop(reply.send(self.core.exchange(now, from, &frame)))
            }
            DriverCommand::Diagnose(reply) => {
                let mut reports = self.core.member_reports(now);
                for one in &mut reports {
                    let skew = self.clocks.skew_of(&one.id);
                    one.clock_ahead_millis = skew.map(|skew| skew.ahead_millis);
                }
                drop(reply.send(reports));
            }
            DriverCommand::Clock { member, skew } => self.record_clock_skew(&member, skew),
            DriverCommand::AddSeeds { names, addresses } => {
                self.core.add_seeds(addresses);
                for name in names {
                    if !self.seed_names.contains(&name) && self.seed_names.len() < SEED_NAMES_MAX {
                        self.seed_names.push(name);
                    }
                }
            }
            DriverCommand::SetTags { tags, reply } => {
                drop(reply.send(self.core.set_tags(now, tags)))
            }
            DriverCommand::SetCluster { cluster, replaces } => {
                self.core.set_cluster(now, &cluster, &replaces)
            }
            DriverCommand::SetTag { name, value } => self.core.set_tag(now, name, value),
            DriverCommand::AcceptClusterOf(peer) => self.core.accept_cluster_of(peer),
            DriverCommand::TcpAck(probe) => self.tcp_ack(now, &probe),
            DriverCommand::ForceLeave { name, prune, reply } => {
                drop(reply.send(self.core.force_leave(now, &name, prune)));
            }
            DriverCommand::Fire { id, body, reply } => {
                let fired = self.core.fire(now, id, body);
                let metrics = &self.published.metrics;
                match &fired {
                    Ok(_) => metrics.events_fired.add(1),
                    Err(_) => metrics.events_refused.add(1),
                }
                drop(reply.send(fired));
            }
            DriverCommand::DuplicateId(rival) => return self.resolve_duplicate_id(&rival),
            DriverCommand::Leave(reply) => {
                self.leaving = Some(reply);
                self.core.leave(now);
            }
            DriverCommand::Shutdown(reply) => return LoopControl::Stop(Some(reply)),
        }
        LoopControl::Go
    }

    fn datagrams(
        &mut self,
        first: std::io::Result<(usize, SocketAddr)>,
        buffer: &mut [u8],
    ) -> LoopControl {
        // Ignore receive errors, which are ICMP responses to earlier datagrams. Unreachable members are detected by
        // probes.
        if let Ok((length, from)) = first {
            self.datagram(from, &buffer[..length]);
        }
        for _ in 1..DATAGRAMS_PER_TURN {
            let Ok((length, from)) = self.udp.try_recv_from(buffer) else {
                break;
            };
            self.datagram(from, &buffer[..length]);
        }
        LoopControl::Go
    }

    fn admits(&mut self, from: SocketAddr) -> bool {
        const REASON: &str = "gossip.network";
        let address = from.ip().to_canonical();
        let is_allowed = self.allowed_networks.contains(from);
        if !is_allowed
            && self
                .datagram_warnings
                .should_log(self.clock.monotonic(), (address, REASON))
        {
            tracing::warn!(peer.addr = %from, reason = REASON, "gossip from outside serf_lan_allowed_cidrs or serf_wan_allowed_cidrs dropped");
        }
        is_allowed
    }

    fn datagram(&mut self, from: SocketAddr, frame: &[u8]) {
        if !self.admits(from) {
            return;
        }
        let metrics = &self.published.metrics;
        metrics.packets_received.add(1);
        metrics.bytes_received.add(frame.len() as u64);
        match self.published.framer.load().open(frame) {
            Ok(body) => {
                if !self.core.handle_packet(self.clock.monotonic(), from, &body) {
                    metrics.malformed.add(1);
                }
            }
            Err(error) => self.frame_refused(from, error),
        }
    }

    fn frame_refused(&mut self, from: SocketAddr, error: FrameError) {
        self.published.metrics.refused(error, from.ip());
        if !self
            .datagram_warnings
            .should_log(self.clock.monotonic(), (from.ip(), error.reason()))
        {
            return;
        }
        if error.is_key() {
            tracing::warn!(peer.addr = %from, reason = error.reason(), "wrong or missing gossip key from {from}");
        } else if error == FrameError::Foreign {
            tracing::warn!(peer.addr = %from, reason = "foreign", "gossip packet of another datacenter dropped");
        } else {
            tracing::debug!(peer.addr = %from, reason = error.reason(), "gossip packet dropped");
        }
    }

    fn accepted(&mut self, accepted: std::io::Result<(TcpStream, SocketAddr)>) -> LoopControl {
        let Some((stream, peer)) = accepted.ok().filter(|(_, peer)| self.admits(*peer)) else {
            return LoopControl::Go;
        };
        self.published.metrics.streams_accepted.add(1);
        let Ok(permit) = Arc::clone(&self.incoming_permits).try_acquire_owned() else {
            self.published.metrics.sync_refused.add(1);
            return LoopControl::Go;
        };
        let Some(commands) = self.commands.upgrade() else {
            return LoopControl::Stop(None);
        };
        let refused = Arc::clone(&self.exchange_warnings);
        let clock = Arc::clone(&self.clock);
        let published = Arc::clone(&self.published);
        tokio::spawn(async move {
            let _permit = permit;
            if let Err(error) = exchange::serve_connection(stream, peer, commands, &published).await
            {
                let subject = (peer.ip(), error.reason());
                let mut refused = refused.lock().unwrap_or_else(PoisonError::into_inner);
                let may_warn = refused.should_log(clock.monotonic(), subject);
                report(&error, peer, may_warn);
            }
        });
        LoopControl::Go
    }

    async fn housekeeping(&mut self) -> LoopControl {
        let now = self.clock.monotonic();
        if std::mem::take(&mut self.is_known_outdated) {
            let known = self.current_known();
            if known.is_worth_saving(&self.known, now.saturating_sub(self.known_saved_at)) {
                self.known = known;
                self.known_saved_at = now;
                self.save_known().await;
            } else {
                self.is_known_outdated = known != self.known;
            }
        }
        self.measure_clock_skew();
        self.recent_refusals
            .update_gauges(now, &self.published.metrics);
        if self.core.peers_active() == 0 && now >= self.reseed_at && self.leaving.is_none() {
            self.reseed_at = now + RESEED_INTERVAL;
            for name in self.seed_names.clone() {
                self.start_exchange(name);
            }
        }
        LoopControl::Go
    }

    fn current_known(&self) -> KnownAddresses {
        let local = self.core.local();
        let mut known = KnownAddresses {
            incarnation: local.incarnation,
            address: self.known.address,
            cluster: local.cluster().to_owned(),
            addresses: self.core.known_addresses(),
        };
        // If no peers are left, keep the previous addresses, which may still allow this node to rejoin the pool.
        if known.addresses.is_empty() {
            known.addresses.clone_from(&self.known.addresses);
        }
        known
    }

    async fn save_known(&self) {
        let Some(path) = self.known_path.clone() else {
            return;
        };
        let known = self.known.clone();
        let begun = self.clock.monotonic();
        let saved = tokio::task::spawn_blocking(move || known.save(&path)).await;
        let took = self.clock.monotonic().saturating_sub(begun);
        self.published.metrics.save_durations.observe(took);
        if let Ok(Err(error)) = saved {
            tracing::warn!(%error, "known gossip addresses not saved; the old file stays");
        }
    }

    async fn perform(&mut self) -> LoopControl {
        let mut turn = LoopControl::Go;
        let mut events = Vec::new();
        let begun = self.clock.monotonic();
        let mut sends = false;
        while let Some(action) = self.core.poll() {
            match action {
                GossipAction::Send { to, body } => {
                    sends = true;
                    self.send(to, &body).await;
                }
                GossipAction::Sync { peer } => self.sync(peer),
                GossipAction::ProbeOverTcp(probe) => self.probe_over_tcp(probe),
                GossipAction::Event(event) => {
                    self.published.metrics.changed(&event);
                    for member in event.members() {
                        self.clocks.member_changed(member);
                    }
                    events.push(event);
                }
                GossipAction::UserEvent(event) => self.publish_user_event(event),
                GossipAction::LeaveDone => {
                    if !self.rejoin_after_leave {
                        self.known.addresses.clear();
                        self.known.cluster.clear();
                    }
                    turn = LoopControl::Stop(self.leaving.take());
                }
                GossipAction::NameConflict {
                    name,
                    holder,
                    rival,
                } => {
                    self.published.metrics.name_conflicts.add(1);
                    if self
                        .datagram_warnings
                        .should_log(self.clock.monotonic(), (rival.ip(), "name"))
                    {
                        tracing::error!(node.name = %name, %holder, %rival, "two live nodes have the same name; the first node keeps it: change node_name of the other node");
                    }
                }
                GossipAction::NameTaken { name, holder } => {
                    tracing::error!(node.name = %name, %holder, "stopping: a live member already has this node's name; set another node_name");
                    let own = self.core.local().socket_address();
                    let fatal = GossipError::NameTaken { name, holder, own };
                    *self
                        .published
                        .fatal_error
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner) = Some(fatal);
                    turn = LoopControl::Stop(None);
                }
                GossipAction::IdConflict { elsewhere } => {
                    if self
                        .datagram_warnings
                        .should_log(self.clock.monotonic(), (elsewhere.ip(), "id"))
                    {
                        tracing::error!(peer.addr = %elsewhere, "another process uses this node's id: one of them runs on a copy of the other's data_dir");
                    }
                    self.query_duplicate_id(elsewhere);
                }
            }
        }
        if sends {
            let took = self.clock.monotonic().saturating_sub(begun);
            self.published.metrics.send_durations.observe(took);
        }
        self.publish_metrics();
        if self.core.take_changed() {
            self.is_known_outdated = true;
            self.publish_members(&events);
        }
        // Send events after publishing the member list, so that subscribers see the change in the list. Having no
        // subscribers is not an error.
        if !events.is_empty()
            && let Some(sender) = self
                .published
                .events
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .as_ref()
        {
            for event in events {
                let _ = sender.send(event);
            }
        }
        turn
    }

    async fn send(&mut self, to: SocketAddr, body: &[u8]) {
        let metrics = &self.published.metrics;
        let frame = match self.published.framer.load().seal(body) {
            Ok(frame) => frame,
            Err(error) => {
                metrics.send_failures.add(1);
                tracing::error!(%error, "cannot encrypt a gossip packet");
                return;
            }
        };
        debug_assert!(
            frame.len() <= DATAGRAM_MAX_BYTES,
            "datagram of {} bytes",
            frame.len()
        );
        match self.udp.send_to(&frame, to).await {
            Ok(_) => {
                metrics.packets_sent.add(1);
                metrics.bytes_sent.add(frame.len() as u64);
            }
            Err(_) => metrics.send_failures.add(1),
        }
    }
}

fn report(error: &GossipError, peer: SocketAddr, may_warn: bool) {
    let reason = error.reason();
    match error {
        GossipError::Frame { .. }
        | GossipError::Datacenter { .. }
        | GossipError::Cluster { .. }
            if may_warn =>
        {
            tracing::warn!(peer.addr = %peer, reason, %error, "gossip state exchange refused");
        }
        _ => tracing::debug!(peer.addr = %peer, reason, %error, "gossip state exchange failed"),
    }
}
