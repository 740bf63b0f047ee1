//! Tracks the status of this server's current and past peering connections.
//!
//! Also identifies the newest connection to each peer. A connection closes itself when it is no longer the newest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use weft_cluster::PeeringStreamStatus;
use weft_proto::clock::Clock;
use weft_proto::v1;

/// An event on a peering connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamEvent {
    Received,
    Heartbeat,
    Sent,
}

/// Connection statuses, keyed by peer name. Entries of deleted peerings are removed by [`Self::retain`].
pub(super) struct StreamStatuses {
    clock: Arc<dyn Clock>,
    streams: Mutex<BTreeMap<String, StreamStatus>>,
}

/// Status of the connection to a peer. Times are on the monotonic clock.
#[derive(Clone, Debug, Default)]
struct StreamStatus {
    /// Sequence number of the newest connection.
    number: u64,
    is_connected: bool,
    heartbeat: Option<Duration>,
    received: Option<Duration>,
    sent: Option<Duration>,
    error: Option<String>,
}

impl StreamStatuses {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            streams: Mutex::default(),
        }
    }

    /// Records a new connection, which supersedes any earlier connection to the peer.
    pub(super) fn connected(&self, peer: &str) -> OpenStream<'_> {
        let now = self.clock.monotonic();
        let mut streams = self.streams.lock();
        let stream = streams.entry(peer.to_owned()).or_default();
        stream.number += 1;
        stream.is_connected = true;
        stream.heartbeat = Some(now);
        stream.received = Some(now);
        stream.error = None;
        OpenStream {
            statuses: self,
            peer: peer.to_owned(),
            number: stream.number,
        }
    }

    /// Returns `true` if `number` identifies the newest connection to the peer.
    pub(super) fn is_newest(&self, peer: &str, number: u64) -> bool {
        let streams = self.streams.lock();
        streams
            .get(peer)
            .is_some_and(|stream| stream.number == number)
    }

    pub(super) fn note(&self, peer: &str, event: StreamEvent) {
        let now = self.clock.monotonic();
        if let Some(stream) = self.streams.lock().get_mut(peer) {
            match event {
                // Any message counts as a heartbeat, because the peer sends no heartbeats during a long transfer.
                StreamEvent::Received => {
                    stream.received = Some(now);
                    stream.heartbeat = Some(now);
                }
                StreamEvent::Heartbeat => stream.heartbeat = Some(now),
                StreamEvent::Sent => stream.sent = Some(now),
            }
        }
    }

    /// Records that a connection has closed, unless a newer connection has replaced it.
    fn ended(&self, peer: &str, number: u64, why: &str) {
        if let Some(stream) = self.streams.lock().get_mut(peer)
            && stream.number == number
            && stream.is_connected
        {
            stream.is_connected = false;
            stream.error = Some(why.to_owned());
        }
    }

    /// Records that no connection could be opened.
    pub(super) fn failed(&self, peer: &str, why: &str) {
        let mut streams = self.streams.lock();
        streams.entry(peer.to_owned()).or_default().error = Some(why.to_owned());
    }

    /// Removes the peers for which `is_known` returns `false`.
    pub(super) fn retain(&self, is_known: impl Fn(&str) -> bool) {
        self.streams.lock().retain(|peer, _| is_known(peer));
    }

    /// Builds the reply to another server's status request.
    pub(super) fn reply(&self) -> v1::PeeringStreamsReply {
        let now = self.clock.monotonic();
        let age = |at: Option<Duration>| {
            let millis = at.map(|at| now.saturating_sub(at).as_millis());
            millis.map_or(0, |millis| {
                u64::try_from(millis).unwrap_or(u64::MAX - 1) + 1
            })
        };
        let streams = self.streams.lock();
        let streams = streams.iter().map(|(peer, stream)| v1::PeeringStream {
            peer: peer.clone(),
            connected: stream.is_connected,
            heartbeat_age: age(stream.heartbeat),
            receive_age: age(stream.received),
            send_age: age(stream.sent),
            error: stream.error.clone().unwrap_or_default(),
        });
        v1::PeeringStreamsReply {
            streams: streams.collect(),
        }
    }
}

/// Guard for an open connection. Dropping it marks the connection as closed.
pub(super) struct OpenStream<'a> {
    statuses: &'a StreamStatuses,
    peer: String,
    number: u64,
}

impl OpenStream<'_> {
    /// Returns the sequence number to pass to [`StreamStatuses::is_newest`].
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    pub(super) fn ended(self, why: &str) {
        self.statuses.ended(&self.peer, self.number, why);
    }
}

impl Drop for OpenStream<'_> {
    fn drop(&mut self) {
        // A session is dropped early only when this server loses leadership.
        let why = "the server does not lead the cluster any more";
        self.statuses.ended(&self.peer, self.number, why);
    }
}

/// Converts a connection status reported by `server`. The caller fills in the service names.
pub(super) fn status_from_reply(server: &str, stream: v1::PeeringStream) -> PeeringStreamStatus {
    let age = |millis: u64| millis.checked_sub(1).map(Duration::from_millis);
    PeeringStreamStatus {
        is_connected: stream.connected,
        server: server.to_owned(),
        last_heartbeat: age(stream.heartbeat_age),
        last_receive: age(stream.receive_age),
        last_send: age(stream.send_age),
        last_error: Some(stream.error).filter(|error| !error.is_empty()),
        ..PeeringStreamStatus::default()
    }
}

/// Returns the more current of two servers' statuses. Prefers a connected status, then the more recent heartbeat.
pub(super) fn newer_status(
    one: PeeringStreamStatus,
    other: PeeringStreamStatus,
) -> PeeringStreamStatus {
    let rank = |status: &PeeringStreamStatus| {
        let age = status.last_heartbeat.unwrap_or(Duration::MAX);
        (!status.is_connected, age, status.last_error.is_none())
    };
    if rank(&other) < rank(&one) {
        other
    } else {
        one
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::clock::SystemClock;

    use super::*;

    #[test]
    fn closing_superseded_connection_does_not_change_status() {
        let statuses = StreamStatuses::new(Arc::new(SystemClock::new()));
        let first = statuses.connected("east");
        let second = statuses.connected("east");
        assert!(!statuses.is_newest("east", first.number()));
        assert!(statuses.is_newest("east", second.number()));
        drop(first);
        assert!(statuses.reply().streams[0].connected);
        second.ended("closed");
        let stream = statuses.reply().streams.remove(0);
        assert_eq!((stream.connected, stream.error.as_str()), (false, "closed"));
        assert!(stream.heartbeat_age > 0 && stream.send_age == 0);
        statuses.retain(|_| false);
        assert!(statuses.reply().streams.is_empty());
    }

    #[test]
    fn newer_status_prefers_connected_server() {
        let status = |is_connected, age: Option<u64>| PeeringStreamStatus {
            is_connected,
            last_heartbeat: age.map(Duration::from_secs),
            ..PeeringStreamStatus::default()
        };
        let connected = status(true, Some(9));
        let old = status(false, Some(1));
        let never = status(false, None);
        for (one, other, expected) in [
            (&connected, &old, &connected),
            (&old, &connected, &connected),
            (&never, &old, &old),
        ] {
            assert_eq!(newer_status(one.clone(), other.clone()), *expected);
        }
    }
}
