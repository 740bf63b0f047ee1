//! Detects and handles an unresponsive tunnel peer (ADR 62).
//!
//! A dead machine is indistinguishable from a temporary network outage. New connections and requests awaiting a
//! response therefore fail quickly, so that another instance can serve them. Established streams keep waiting, like
//! direct TCP connections.
//!
//! This module decides when to ping the peer and which streams to reset. The pool decides which tunnel new streams use.

use std::time::Duration;

use weft_base::platform::KeepaliveProbes;

use super::{StreamState, TunnelState};
use crate::wire::{self, ResetReason, TunnelFrame};

/// Default for the longest outage that established streams survive.
pub(super) const OUTAGE_SECONDS: u32 = 120;
/// The peer is pinged after this long without receiving data.
pub(super) const PING_AFTER_SECONDS: u32 = 10;
/// The peer is pinged if no data is received for this long after opening a stream.
const UNANSWERED_SECONDS: u32 = 1;
/// Ping timeout after which streams that are waiting for a response are reset.
pub(super) const OVERDUE_SECONDS: u32 = 20;
/// Used instead of [`OVERDUE_SECONDS`] while the tunnel is draining, for example because the endpoint's node has
/// failed.
pub(super) const REMOVED_OVERDUE_SECONDS: u32 = 5;
/// Maximum TCP retransmission backoff. TCP may take this long to detect that an outage has ended.
const RETRANSMISSION_SECONDS_MAX: u32 = 120;
/// Approximate maximum number of TCP keepalive probes. Linux allows at most 127.
const PROBES_MAX: u32 = 100;

/// Returns TCP keepalive settings that tolerate an outage of `outage_seconds`.
pub(super) fn keepalive(outage_seconds: u32) -> KeepaliveProbes {
    let interval = outage_seconds
        .div_ceil(PROBES_MAX)
        .max(PING_AFTER_SECONDS / 2);
    KeepaliveProbes {
        idle: Duration::from_secs(PING_AFTER_SECONDS.into()),
        interval: Duration::from_secs(interval.into()),
        retries: outage_seconds / interval + 2,
    }
}

impl TunnelState {
    /// Pings an unresponsive peer, and resets streams or closes the tunnel if the ping times out.
    pub(super) fn check_peer(&mut self) {
        if self.pinged.is_none() {
            if self.needs_ping() {
                let now = self.tick.get();
                self.pinged = Some(now);
                wire::encode(TunnelFrame::Ping(u64::from(now)), &mut self.out);
                self.wake_driver();
            }
            return;
        }
        let unanswered = self.since(self.pinged);
        if unanswered
            >= self
                .outage_seconds
                .saturating_add(self.outage_seconds.min(RETRANSMISSION_SECONDS_MAX))
        {
            return self.close_immediately(ResetReason::Lost);
        }
        if unanswered
            < if self.draining {
                REMOVED_OVERDUE_SECONDS
            } else {
                OVERDUE_SECONDS
            }
        {
            return;
        }
        let waiting = self
            .streams
            .iter()
            .filter(|(_, slot)| self.is_awaiting_peer(slot));
        let waiting: Vec<u32> = waiting.map(|(id, _)| *id).collect();
        if waiting.len() == self.streams.len() {
            return self.close_immediately(ResetReason::Lost);
        }
        for id in waiting {
            self.reset_as(id, ResetReason::Lost, ResetReason::Reset);
        }
    }

    fn needs_ping(&self) -> bool {
        let silent = self.since(Some(self.last_received));
        // Rely on TCP keepalive for idle streams. A ping sent during an outage is retransmitted with increasing
        // backoff, and delays all later data.
        let is_idle =
            |slot: &StreamState| !slot.awaits_response && slot.touched <= self.last_received;
        let are_all_idle = || !self.streams.is_empty() && self.streams.values().all(is_idle);
        self.since(self.opened) >= UNANSWERED_SECONDS
            || silent >= self.outage_seconds
            || silent >= PING_AFTER_SECONDS && !are_all_idle()
    }

    /// Returns `true` if the stream is waiting for a response, or if nothing has been received from the peer since the
    /// stream was opened.
    fn is_awaiting_peer(&self, slot: &StreamState) -> bool {
        slot.awaits_response
            || self.opens
                && slot.received == 0
                && self.opened.is_some_and(|first| slot.opened >= first)
    }
}
