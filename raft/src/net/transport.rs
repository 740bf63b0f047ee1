//! [`PeerTransport`], the state shared by all links: peer addresses, the connection pool and the dial backoff.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout};
use weft_base::saturating_millis;

use super::RaftDialer;
use super::conn::{HelloParameters, RaftConnection};
use crate::config::RaftNodeConfig;
use crate::election_backoff::ElectionBackoff;
use crate::peer::{Peer, RaftId};

/// How long commit index updates are sent without delay after a call to [`PeerTransport::expedite_commits`].
const EXPEDITE_PERIOD: Duration = Duration::from_millis(20);
/// Maximum number of idle connections pooled per peer.
const IDLE_MAX: usize = 4;
/// Retry delay when a peer is unreachable. Kept short so that the leader reaches a restarted server quickly.
const UNREACHABLE_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Initial and maximum backoff when a peer rejects the connection. The backoff doubles with each rejection, because
/// every attempt costs the peer a handshake and rejections are rarely transient.
const REJECTED_BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(2));

/// How often an append stream checks whether its connection is dead.
pub(super) const LIVENESS_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// State of a peer after a failed connection attempt.
#[derive(Clone, Copy)]
struct FailedConnection {
    /// Number of consecutive connection attempts that the peer has rejected.
    refusals: u32,
    retry_at: Instant,
}

/// State shared by all links.
pub(crate) struct PeerTransport {
    me: RaftId,
    cluster: String,
    frame_max_bytes: usize,
    /// Time without a reply after which a connection counts as dead.
    time_limit: Duration,
    dialer: Arc<dyn RaftDialer>,
    idle: Mutex<BTreeMap<RaftId, Vec<RaftConnection>>>,
    /// Peers in the latest membership. Used when dialing, because an address may have changed since the link was
    /// created.
    peers: Mutex<BTreeMap<RaftId, Peer>>,
    /// Peers to which the last connection attempt failed.
    failed: Mutex<BTreeMap<RaftId, FailedConnection>>,
    /// For each peer, the time of the first reply on its most recent connection.
    reconnected_at: Mutex<BTreeMap<RaftId, Instant>>,
    started: Instant,
    /// Time in milliseconds after `started` until which commit indexes are sent immediately.
    expedite_until: AtomicU64,
    /// The highest commit index that was sent to any peer.
    sent_commit: AtomicU64,
    /// True once a leader has confirmed, since startup, that this server has all committed entries.
    has_caught_up: AtomicBool,
    pub(crate) elections: Arc<ElectionBackoff>,
}

impl PeerTransport {
    pub(crate) fn new(config: &RaftNodeConfig, dialer: Arc<dyn RaftDialer>) -> Arc<Self> {
        Arc::new(Self {
            me: config.id,
            cluster: config.cluster.clone(),
            frame_max_bytes: config.frame_max_bytes(),
            time_limit: (config.election_max_scaled() * 3).max(Duration::from_secs(1)),
            failed: Mutex::default(),
            reconnected_at: Mutex::default(),
            dialer,
            idle: Mutex::default(),
            peers: Mutex::default(),
            started: Instant::now(),
            expedite_until: AtomicU64::new(0),
            sent_commit: AtomicU64::new(0),
            has_caught_up: AtomicBool::new(false),
            elections: Arc::default(),
        })
    }

    /// Sends commit indexes to the followers immediately for the next 20 ms; see [`crate::RaftNode::expedite_commits`].
    pub(crate) fn expedite_commits(&self) {
        let until = self.started.elapsed() + EXPEDITE_PERIOD;
        let until = saturating_millis(until);
        self.expedite_until.fetch_max(until, Ordering::Relaxed);
    }

    pub(super) fn expedites_commits(&self) -> bool {
        let until = self.expedite_until.load(Ordering::Relaxed);
        until != 0 && self.started.elapsed() < Duration::from_millis(until)
    }

    /// Records a commit index before it is sent to a peer, which may then serve reads up to that index.
    pub(super) fn record_sent_commit(&self, index: u64) {
        self.sent_commit.fetch_max(index, Ordering::AcqRel);
    }

    /// Returns the highest commit index that any peer may have received from this server.
    pub(crate) fn sent_commit(&self) -> u64 {
        self.sent_commit.load(Ordering::Acquire)
    }

    /// Records that this server has all committed entries, so any entries that its disk may have lost have been
    /// restored by a leader.
    pub(super) fn record_caught_up(&self) {
        self.has_caught_up.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_caught_up(&self) -> bool {
        self.has_caught_up.load(Ordering::Relaxed)
    }

    pub(super) fn time_limit(&self) -> Duration {
        self.time_limit
    }

    /// Replaces the membership and drops the state of former members.
    pub(crate) fn set_peers(&self, peers: BTreeMap<RaftId, Peer>) {
        self.idle.lock().retain(|id, _| peers.contains_key(id));
        self.failed.lock().retain(|id, _| peers.contains_key(id));
        self.reconnected_at
            .lock()
            .retain(|id, _| peers.contains_key(id));
        *self.peers.lock() = peers;
    }

    /// Records that `peer` sent its first reply on a new connection.
    pub(super) fn record_first_reply(&self, peer: RaftId) {
        self.reconnected_at.lock().insert(peer, Instant::now());
    }

    /// Returns `true` if a connection to `peer` that received its last reply at `answered` should be considered dead.
    ///
    /// That is the case if the connection was already silent for a while when the peer replied on a newer connection,
    /// and is still silent. A peer that was merely paused would reply on both connections.
    pub(super) fn is_superseded(&self, peer: RaftId, answered: Instant) -> bool {
        let renewed = self.reconnected_at.lock().get(&peer).copied();
        renewed.is_some_and(|at| {
            answered + self.time_limit / 3 < at && at.elapsed() >= LIVENESS_CHECK_INTERVAL
        })
    }

    pub(super) fn take_idle(&self, peer: RaftId) -> Option<RaftConnection> {
        self.idle.lock().get_mut(&peer)?.pop()
    }

    pub(super) fn return_to_pool(&self, peer: RaftId, conn: RaftConnection) {
        let mut idle = self.idle.lock();
        let kept = idle.entry(peer).or_default();
        if kept.len() < IDLE_MAX {
            kept.push(conn);
        }
    }

    /// Connects to a peer. Backs off first if the last attempt failed, because openraft retries immediately.
    pub(super) async fn connect(self: Arc<Self>, peer: Peer) -> io::Result<RaftConnection> {
        let failed = self.failed.lock().get(&peer.id).copied();
        if let Some(failed) = failed {
            sleep_until(failed.retry_at).await;
        }
        let made = self.connect_now(&peer).await;
        let mut all = self.failed.lock();
        match &made {
            Ok(_) => {
                all.remove(&peer.id);
            }
            Err(cause) => {
                let before = all.get(&peer.id).map_or(0, |failed| failed.refusals);
                let refusals = if is_refusal(cause) { before + 1 } else { 0 };
                let retry_at = Instant::now() + pause(refusals);
                all.insert(peer.id, FailedConnection { refusals, retry_at });
            }
        }
        made
    }

    async fn connect_now(&self, peer: &Peer) -> io::Result<RaftConnection> {
        let known = self.peers.lock().get(&peer.id).cloned();
        let peer = known.as_ref().unwrap_or(peer);
        let opening = HelloParameters {
            me: self.me,
            them: peer.id,
            cluster: self.cluster.clone(),
            frame_max_bytes: self.frame_max_bytes,
        };
        let dial = async {
            let stream = self.dialer.dial(peer).await?;
            RaftConnection::dialed(stream, &opening).await
        };
        timeout(self.time_limit, dial)
            .await
            .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
    }
}

/// Returns `true` if the peer rejected the connection. OS errors, timeouts and an unexpected EOF count as an
/// unreachable peer instead.
fn is_refusal(cause: &io::Error) -> bool {
    let is_broken = matches!(
        cause.kind(),
        io::ErrorKind::TimedOut | io::ErrorKind::UnexpectedEof
    );
    cause.raw_os_error().is_none() && !is_broken
}

/// Returns the backoff before the next connection attempt, given the number of consecutive rejections.
fn pause(refusals: u32) -> Duration {
    let (first, most) = REJECTED_BACKOFF;
    match refusals {
        0 => UNREACHABLE_RETRY_DELAY,
        more => (first * 2_u32.saturating_pow((more - 1).min(10))).min(most),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use futures::future::BoxFuture;
    use tokio::io::duplex;

    use super::*;
    use crate::net::RaftStream;
    use crate::net::peer_filter::PeerFilter;

    /// Dialer that reaches a server with an unexpected Raft ID, which simulates a peer that has lost its log.
    #[derive(Default)]
    struct WrongIdDialer(AtomicUsize);

    impl RaftDialer for WrongIdDialer {
        fn dial(&self, _: &Peer) -> BoxFuture<'static, io::Result<Box<dyn RaftStream>>> {
            self.0.fetch_add(1, Ordering::Relaxed);
            let (near, far) = duplex(10_000);
            tokio::spawn(async move {
                let gate = PeerFilter::new(id(9));
                let refused = RaftConnection::accepted(Box::new(far), &gate, "dc1", 10_000).await;
                assert!(refused.is_err());
            });
            Box::pin(std::future::ready(
                Ok(Box::new(near) as Box<dyn RaftStream>),
            ))
        }
    }

    fn id(n: u128) -> RaftId {
        RaftId(uuid::Uuid::from_u128(n))
    }

    #[tokio::test(start_paused = true)]
    async fn dialing_backs_off_when_peer_rejects_connections() {
        let dialer = Arc::new(WrongIdDialer::default());
        let transport = PeerTransport::new(&RaftNodeConfig::new(id(1), "dc1"), dialer.clone());
        let peer = Peer {
            id: id(2),
            ..Peer::default()
        };
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_secs(60) {
            let refused = transport.clone().connect(peer.clone()).await;
            let why = refused.err().unwrap().to_string();
            assert!(why.contains("raft_wrong_server"), "{why}");
        }
        let dialed = dialer.0.load(Ordering::Relaxed);
        assert!((30..45).contains(&dialed), "{dialed} times in a minute");
    }

    #[test]
    fn unreachable_peer_is_redialed_without_exponential_backoff() {
        assert!(!is_refusal(&io::Error::from_raw_os_error(111)));
        assert!(!is_refusal(&io::ErrorKind::UnexpectedEof.into()));
        assert!(is_refusal(&io::Error::other("certificate unknown")));
        assert_eq!(pause(0), UNREACHABLE_RETRY_DELAY);
        assert_eq!(pause(50), REJECTED_BACKOFF.1);
    }
}
