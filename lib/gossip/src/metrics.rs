//! Metrics of the gossip pool; `agent` registers them under `weft_gossip_*`.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use weft_proto::duration_histogram::DurationHistogram;

use crate::keyring::FrameError;
use crate::member::MemberEvent;

/// Maximum number of tracked senders of dropped frames. The least recently seen sender is evicted first.
const REFUSED_SENDERS_MAX: usize = 32;

/// Number of frames dropped from one address for one cause.
#[derive(Clone, Copy, Debug)]
pub struct RefusedSender {
    pub address: IpAddr,
    /// Reason for dropping the frames: `key`, `clear_text` or `datacenter`.
    pub cause: &'static str,
    pub frames: u64,
}

/// An atomic counter or gauge.
#[derive(Debug, Default)]
pub struct AtomicMetric(AtomicU64);

impl AtomicMetric {
    /// Adds `n` to the value.
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    /// Sets the value; for gauges.
    pub fn set(&self, n: u64) {
        self.0.store(n, Ordering::Relaxed);
    }

    /// Returns the current value.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Metrics of one gossip pool. Fields are counters unless documented as gauges or durations.
#[derive(Debug, Default)]
pub struct GossipMetrics {
    /// Datagrams sent.
    pub packets_sent: AtomicMetric,
    /// Bytes in the datagrams sent.
    pub bytes_sent: AtomicMetric,
    pub packets_received: AtomicMetric,
    /// Bytes in the datagrams received.
    pub bytes_received: AtomicMetric,
    /// Datagrams that the operating system refused to send.
    pub send_failures: AtomicMetric,
    /// Frames (UDP or TCP) dropped because they could not be decrypted with any installed key.
    pub decrypt_failures: AtomicMetric,
    /// Frames dropped because they were plaintext while encryption is required.
    pub clear_refused: AtomicMetric,
    /// Frames dropped because they were encrypted and this node has no key.
    pub sealed_refused: AtomicMetric,
    /// Bytes sent over TCP.
    pub stream_bytes_sent: AtomicMetric,
    /// Bytes received over TCP.
    pub stream_bytes_received: AtomicMetric,
    /// TCP connections accepted.
    pub streams_accepted: AtomicMetric,
    /// TCP connections opened for state exchanges.
    pub streams_opened: AtomicMetric,
    /// TCP connections closed because the peer sent no frame before the timeout.
    pub half_open: AtomicMetric,
    /// Gauge: local health score (Lifeguard), from 0 (healthy) to 8.
    pub health_score: AtomicMetric,
    /// Number of times timers fired late because this node was suspended or starved of CPU.
    pub late_turns: AtomicMetric,
    /// Gauge: members that this node suspects.
    pub suspects: AtomicMetric,
    /// Frames dropped because they belong to another datacenter.
    pub foreign_datacenter: AtomicMetric,
    /// State exchanges rejected because the peer belongs to another cluster.
    pub foreign_cluster: AtomicMetric,
    /// Probes that were acknowledged over TCP but not over UDP.
    pub tcp_only_probes: AtomicMetric,
    /// Malformed frames.
    pub malformed: AtomicMetric,
    /// Member updates rejected because `members_max` was reached.
    pub members_refused: AtomicMetric,
    /// Members that joined or rejoined.
    pub joins: AtomicMetric,
    /// Member updates: changes of tags, address or incarnation, and leave announcements.
    pub updates: AtomicMetric,
    pub failures: AtomicMetric,
    pub leaves: AtomicMetric,
    /// Number of times a member rejoined within a minute of failing.
    pub flaps: AtomicMetric,
    /// Number of times SWIM reported a new member or a new incarnation as alive.
    pub found_alive: AtomicMetric,
    /// Number of times another member became a suspect.
    pub found_suspect: AtomicMetric,
    /// Number of times SWIM declared another member dead.
    pub found_dead: AtomicMetric,
    /// Probes started while the probe interval was increased by a degraded local health score.
    pub slow_probes: AtomicMetric,
    /// Time from sending a probe until its ack or, without an ack, until the next probe.
    pub probe_durations: Arc<DurationHistogram>,
    /// Time spent sending datagrams in one iteration of the event loop.
    pub send_durations: DurationHistogram,
    /// Duration of the state exchanges that this member started, successful or not.
    pub sync_durations: DurationHistogram,
    /// Time to write the file of known addresses.
    pub save_durations: DurationHistogram,
    /// Successful state exchanges.
    pub syncs: AtomicMetric,
    /// Failed state exchanges.
    pub sync_failures: AtomicMetric,
    /// TCP connections refused because too many exchanges were in progress.
    pub sync_refused: AtomicMetric,
    /// Conflicts between live nodes of the same name.
    pub name_conflicts: AtomicMetric,
    /// User events fired by this node.
    pub events_fired: AtomicMetric,
    /// User events rejected by this node because they were too large or the send queue was full.
    pub events_refused: AtomicMetric,
    /// User events received, including events fired by this node.
    pub events_received: AtomicMetric,
    /// Gauge: highest Lamport time of a user event.
    pub event_time: AtomicMetric,
    /// User events dropped because they were older than the deduplication window.
    pub events_late: AtomicMetric,
    /// User events that a slow subscriber on this node missed.
    pub events_missed: AtomicMetric,
    /// Measurements that updated this node's network coordinate.
    pub coordinate_updates: AtomicMetric,
    /// Measurements rejected because of an invalid round-trip time or coordinate.
    pub coordinate_refused: AtomicMetric,
    /// Number of times this node's coordinate was reset to the origin.
    pub coordinate_resets: AtomicMetric,
    /// Gauge: notices waiting to be sent, user events included.
    pub notices_waiting: AtomicMetric,
    /// Gauge: largest clock skew to any member after subtracting the measurement error, in milliseconds.
    pub clock_skew_millis: AtomicMetric,
    pub members_alive: AtomicMetric,
    pub members_leaving: AtomicMetric,
    pub members_left: AtomicMetric,
    pub members_failed: AtomicMetric,
    /// Gauge: increase of [`Self::decrypt_failures`] over the last 40 to 80 seconds.
    pub decrypt_failures_recent: AtomicMetric,
    /// Gauge: increase of [`Self::clear_refused`] over the last 40 to 80 seconds.
    pub clear_refused_recent: AtomicMetric,
    /// Gauge: increase of [`Self::foreign_datacenter`] over the last 40 to 80 seconds.
    pub foreign_datacenter_recent: AtomicMetric,
    /// Senders of dropped frames, most recent first.
    pub(crate) refused_senders: Mutex<VecDeque<RefusedSender>>,
}

impl GossipMetrics {
    /// Counts a membership change by its kind.
    pub(crate) fn changed(&self, event: &MemberEvent) {
        match event {
            MemberEvent::Joined(_) => self.joins.add(1),
            MemberEvent::Updated(_) => self.updates.add(1),
            MemberEvent::Failed(_) => self.failures.add(1),
            MemberEvent::Left(_) => self.leaves.add(1),
            MemberEvent::Reaped(_) | MemberEvent::Resync(_) => {}
        }
    }

    /// Counts a dropped frame by its cause.
    pub(crate) fn refused(&self, error: FrameError, from: IpAddr) {
        let (counter, cause) = match error {
            FrameError::Malformed => return self.malformed.add(1),
            FrameError::Sealed => return self.sealed_refused.add(1),
            FrameError::Foreign => (&self.foreign_datacenter, "datacenter"),
            FrameError::Clear => (&self.clear_refused, "clear_text"),
            FrameError::Decrypt => (&self.decrypt_failures, "key"),
        };
        counter.add(1);
        let address = from.to_canonical();
        let mut senders = self
            .refused_senders
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let known = senders
            .iter()
            .position(|sender| sender.address == address && sender.cause == cause);
        let frames = known
            .and_then(|at| senders.remove(at))
            .map_or(1, |sender| sender.frames + 1);
        senders.truncate(REFUSED_SENDERS_MAX - 1);
        senders.push_front(RefusedSender {
            address,
            cause,
            frames,
        });
    }

    /// Returns the most recent senders of frames with a wrong key or datacenter.
    #[must_use]
    pub fn refused_senders(&self) -> Vec<RefusedSender> {
        let senders = self
            .refused_senders
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        senders.iter().copied().collect()
    }
}
