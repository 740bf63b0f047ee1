//! The driver's event loop. A single task owns the core, feeds it inputs, performs its actions and publishes its state.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, mpsc, oneshot};
use weft_base::LogThrottle;
use weft_proto::clock::Clock;

use super::clock_skew::{self, ClockSkewTable};
use super::{DriverCommand, PublishedPool, duplicate_id, exchange, resolve};
use crate::config::{AllowedNetworks, DATAGRAM_MAX_BYTES, GossipDriverConfig};
use crate::core::TcpProbe;
use crate::core::{GossipAction, GossipCore};
use crate::error::GossipError;
use crate::events::UserEvent;
use crate::keyring::FrameError;
use crate::known_addresses::KnownAddresses;
use crate::member::{GossipMember, GossipMemberStatus, MemberEvent, servers_among};
use crate::metrics::GossipMetrics;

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
/// Maximum number of addresses tried per seed name.
const SEED_ADDRESSES_MAX: usize = 3;
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(5);
const RESEED_INTERVAL: Duration = Duration::from_secs(30);
/// Window length for the gauges of recently rejected frames. A node with the wrong key or datacenter retries within
/// half of this time (`retry_interval`).
const RECENT_PERIOD: Duration = Duration::from_secs(40);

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

/// Totals of rejected frames at the start of the current period and of the previous period.
#[derive(Default)]
struct RecentRefusals {
    begun: Duration,
    before: [u64; 3],
    earlier: [u64; 3],
}

impl RecentRefusals {
    /// Updates the gauges of recently rejected frames. A gauge returns to zero at most two periods after the last
    /// rejection.
    fn update_gauges(&mut self, now: Duration, metrics: &GossipMetrics) {
        let refused = [
            (&metrics.decrypt_failures, &metrics.decrypt_failures_recent),
            (&metrics.clear_refused, &metrics.clear_refused_recent),
            (
                &metrics.foreign_datacenter,
                &metrics.foreign_datacenter_recent,
            ),
        ];
        let counts = refused.map(|(count, _)| count.get());
        if now >= self.begun + RECENT_PERIOD {
            self.begun = now;
            self.earlier = self.before;
            self.before = counts;
        }
        for ((count, (_, recent_refusals)), earlier) in
            counts.into_iter().zip(refused).zip(self.earlier)
        {
            recent_refusals.set(count.saturating_sub(earlier));
        }
    }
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

    fn probe_over_tcp(&self, probe: TcpProbe) {
        let Some(commands) = self.commands.upgrade() else {
            return;
        };
        let framer = self.published.framer.load_full();
        tokio::spawn(async move {
            // Use the node ID query as the probe, because older versions support it too.
            let process =
                duplicate_id::process_at(probe.address(), &framer, &probe.node_id()).await;
            if process.is_some_and(|process| probe.is_process(process.started)) {
                // The send only fails if the event loop has exited.
                let _ = commands.send(DriverCommand::TcpAck(probe)).await;
            }
        });
    }

    fn tcp_ack(&mut self, now: Duration, probe: &TcpProbe) {
        if !self.core.handle_tcp_ack(now, probe) {
            return;
        }
        self.published.metrics.tcp_only_probes.add(1);
        let peer = probe.address();
        if self.datagram_warnings.should_log(now, (peer.ip(), "udp")) {
            tracing::warn!(reason = "gossip.udp_blocked", node.name = probe.node_name(), peer.addr = %peer, "a member responds over TCP, but not over UDP; it stays alive, but receives updates late: allow UDP to the gossip port in both directions");
        }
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

    fn sync(&mut self, peer: SocketAddr) {
        self.start_exchange(peer.to_string());
    }

    /// Spawns a task that exchanges state with an address or host name. The exchange is skipped if
    /// [`OUTGOING_EXCHANGES_MAX`] exchanges are already running, because the caller retries on a timer.
    fn start_exchange(&mut self, name: String) {
        let Ok(permit) = Arc::clone(&self.outgoing_permits).try_acquire_owned() else {
            return;
        };
        let Some(commands) = self.commands.upgrade() else {
            return;
        };
        let published = Arc::clone(&self.published);
        let port = self.port;
        tokio::spawn(async move {
            let _permit = permit;
            let peers = match resolve(&name, port).await {
                Ok(peers) => peers,
                Err(error) => return tracing::debug!(%error, "cannot resolve a gossip seed"),
            };
            let own = published.local.load().socket_address();
            for peer in peers
                .into_iter()
                .filter(|p| *p != own)
                .take(SEED_ADDRESSES_MAX)
            {
                if let Err(error) =
                    exchange::exchange_with(peer, false, &commands, &published).await
                {
                    report(&error, peer, false);
                }
            }
        });
    }

    /// Spawns a task that measures the clock skew to one other member.
    fn measure_clock_skew(&mut self) {
        let own = self.core.local().id;
        let members = self.published.members.load();
        let servers = self.published.servers.load();
        let Some(member) = self.clocks.next(&members, &servers, &own) else {
            return;
        };
        let Some(commands) = self.commands.upgrade() else {
            return;
        };
        let framer = self.published.framer.load_full();
        let clock = Arc::clone(&self.clock);
        tokio::spawn(async move {
            let peer = member.socket_address();
            if let Some(skew) = clock_skew::measure(peer, &framer, clock.as_ref()).await {
                // The send only fails if the event loop has exited.
                let _ = commands.send(DriverCommand::Clock { member, skew }).await;
            }
        });
    }

    fn record_clock_skew(&mut self, member: &GossipMember, skew: clock_skew::ClockSkew) {
        // Discard the measurement if the member is no longer alive, because no later event would remove it.
        let current = self.core.member_named(&member.name);
        if !current.is_some_and(|m| m.id == member.id && m.status == GossipMemberStatus::Alive) {
            return;
        }
        self.clocks.note(member.id.clone(), skew);
        let metrics = &self.published.metrics;
        metrics.clock_skew_millis.set(self.clocks.worst_millis());
        let now = self.clock.monotonic();
        if skew.exceeds_threshold()
            && self
                .datagram_warnings
                .should_log(now, (member.address, "clock"))
        {
            let seconds = skew.ahead_millis as f64 / 1_000.0;
            tracing::warn!(reason = "clock.skew", node.name = %member.name, peer.addr = %member.socket_address(), ahead_seconds = seconds, bound = ?clock_skew::SKEW_WARNING_THRESHOLD, "this member's clock differs from ours: certificates and timeouts expire at different times on the two nodes; synchronize both clocks (NTP)");
        }
    }

    /// Queries the process that appears to use this node's ID. A response rules out an earlier, terminated process of
    /// this node.
    fn query_duplicate_id(&self, elsewhere: SocketAddr) {
        let Ok(id) = uuid::Uuid::parse_str(&self.core.local().id) else {
            return;
        };
        let Some(commands) = self.commands.upgrade() else {
            return;
        };
        let framer = self.published.framer.load_full();
        tokio::spawn(async move {
            if let Some(process) = duplicate_id::process_at(elsewhere, &framer, &id).await {
                // The send only fails if the event loop has exited.
                let _ = commands.send(DriverCommand::DuplicateId(process)).await;
            }
        });
    }

    /// Decides whether this process must stop because `rival` uses the same node ID. Both processes apply the same
    /// deterministic rule.
    fn resolve_duplicate_id(&self, rival: &duplicate_id::ProcessIdentity) -> LoopControl {
        let process = &self.published.process;
        if rival.address == process.address || !process.yields_to(rival) {
            return LoopControl::Go;
        }
        let local = self.core.local();
        tracing::error!(reason = "gossip.id_taken", node.id = %local.id, peer.addr = %rival.address, "stopping: this node's data_dir is a copy of a live node's");
        let fatal = GossipError::IdTaken {
            id: local.id,
            elsewhere: rival.address,
            own: process.address,
        };
        *self
            .published
            .fatal_error
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(fatal);
        LoopControl::Stop(None)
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

    fn publish_user_event(&self, event: UserEvent) {
        self.published.metrics.events_received.add(1);
        if let Some(sender) = self
            .published
            .user_events
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .as_ref()
        {
            // Having no subscriber is not an error.
            let _ = sender.send(event);
        }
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

    fn publish_metrics(&self) {
        let refused = self.core.members_refused();
        let metrics = &self.published.metrics;
        metrics.members_refused.set(refused);
        metrics.events_late.set(self.core.events_late());
        metrics.event_time.set(self.core.event_time());
        metrics
            .notices_waiting
            .set(self.core.notices_waiting() as u64);
        let counts = self.core.coordinate_counts();
        if counts.learned + counts.resets
            != metrics.coordinate_updates.get() + metrics.coordinate_resets.get()
        {
            let coordinate = self.core.coordinate().map(Arc::new);
            self.published.coordinate.store(coordinate);
        }
        metrics.coordinate_updates.set(counts.learned);
        metrics.coordinate_refused.set(counts.refused);
        metrics.coordinate_resets.set(counts.resets);
        metrics.health_score.set(self.core.health_score().into());
        metrics.late_turns.set(self.core.late_turns());
        let swim = self.core.swim_counts();
        metrics.found_alive.set(swim.alive);
        metrics.found_suspect.set(swim.suspect);
        metrics.found_dead.set(swim.dead);
        metrics.flaps.set(swim.flaps);
        metrics.slow_probes.set(swim.slow_probes);
        metrics.suspects.set(self.core.suspects() as u64);
    }

    /// Publishes the current member list. `events` contains the membership events since the last call.
    fn publish_members(&self, events: &[MemberEvent]) {
        let members = self.core.members();
        let servers = self.published.servers.load_full();
        let mut changed = events.iter().flat_map(MemberEvent::members);
        if changed.any(|m| m.is_server() || servers.iter().any(|server| server.id == m.id)) {
            self.published
                .servers
                .store(Arc::new(servers_among(&members)));
        }
        let count = |status| members.iter().filter(|m| m.status == status).count() as u64;
        let metrics = &self.published.metrics;
        metrics.members_alive.set(count(GossipMemberStatus::Alive));
        metrics
            .members_leaving
            .set(count(GossipMemberStatus::Leaving));
        metrics.members_left.set(count(GossipMemberStatus::Left));
        metrics
            .members_failed
            .set(count(GossipMemberStatus::Failed));
        self.published.local.store(Arc::new(self.core.local()));
        self.published.members.store(Arc::new(members));
        let removed = self.core.removed_members();
        self.published.removed.store(Arc::new(removed));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_rejection_gauges_return_to_zero_after_two_periods() {
        let metrics = GossipMetrics::default();
        let mut recent_refusals = RecentRefusals::default();
        let mut shown = Vec::new();
        for second in (0..300).step_by(5) {
            if (100..=150).contains(&second) {
                metrics.decrypt_failures.add(1);
            }
            recent_refusals.update_gauges(Duration::from_secs(second), &metrics);
            if metrics.decrypt_failures_recent.get() > 0 {
                shown.push(second);
            }
        }
        assert_eq!(shown.first(), Some(&100));
        assert!((190..=230).contains(shown.last().unwrap()), "{shown:?}");
        assert_eq!(metrics.clear_refused_recent.get(), 0);
    }
}
