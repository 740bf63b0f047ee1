//! What happens to a tunnel whose peer is silent (ADR 62).
//!
//! A dead machine cannot be told from a network that will come back. New connections, and requests that wait for their
//! response, fail soon, so that another instance can serve them. Established streams wait, as direct connections do.
//!
//! Owns: when the peer is pinged, and which streams are given up. Never: decides about new streams; the pool does.

use std::time::Duration;

use socket2::TcpKeepalive;

use super::{StreamState, TunnelState};
use crate::wire::{self, ResetReason, TunnelFrame};

/// Default for the longest outage that established streams survive.
pub(super) const OUTAGE_SECONDS: u32 = 120;
/// Time without received data after which the peer is probed.
pub(super) const PING_AFTER_SECONDS: u32 = 10;
/// Time without received data after opening a stream, after which the peer is pinged.
const UNANSWERED_SECONDS: u32 = 1;
/// Time for the answer to a ping, after which streams without an answer are given up.
pub(super) const OVERDUE_SECONDS: u32 = 20;
/// Replaces [`OVERDUE_SECONDS`] once the tunnel drains, for example because the node of its endpoint has failed.
pub(super) const REMOVED_OVERDUE_SECONDS: u32 = 5;
/// TCP doubles the pause between retransmissions up to this time, so it notices the end of an outage that much later.
const RETRANSMISSION_SECONDS_MAX: u32 = 120;
/// Linux allows 127.
const PROBES_MAX: u32 = 100;

/// TCP's probes for a tunnel that survives an outage of this length.
pub(super) fn keepalive(outage_seconds: u32) -> TcpKeepalive {
    let interval = outage_seconds
        .div_ceil(PROBES_MAX)
        .max(PING_AFTER_SECONDS / 2);
    TcpKeepalive::new()
        .with_time(Duration::from_secs(PING_AFTER_SECONDS.into()))
        .with_interval(Duration::from_secs(interval.into()))
        .with_retries(outage_seconds / interval + 2)
}

impl TunnelState {
    /// Pings a silent peer, and gives up what has waited too long for it.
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
            return self.lose(ResetReason::Lost);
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
            .filter(|(_, slot)| self.lacks_answer(slot));
        let waiting: Vec<u32> = waiting.map(|(id, _)| *id).collect();
        if waiting.len() == self.streams.len() {
            return self.lose(ResetReason::Lost);
        }
        for id in waiting {
            self.reset_as(id, ResetReason::Lost, ResetReason::Reset);
        }
    }

    fn needs_ping(&self) -> bool {
        let silent = self.since(Some(self.last_received));
        // Idle streams are left to TCP's keepalive. A ping that falls into an outage is repeated with ever longer pauses, and
        // all later data waits behind it.
        let is_idle =
            |slot: &StreamState| !slot.awaits_response && slot.touched <= self.last_received;
        let are_all_idle = || !self.streams.is_empty() && self.streams.values().all(is_idle);
        self.since(self.opened) >= UNANSWERED_SECONDS
            || silent >= self.outage_seconds
            || silent >= PING_AFTER_SECONDS && !are_all_idle()
    }

    /// Whether a request has no response yet, or the peer has been silent since a stream was opened.
    fn lacks_answer(&self, slot: &StreamState) -> bool {
        slot.awaits_response
            || self.opens
                && slot.received == 0
                && self.opened.is_some_and(|first| slot.opened >= first)
    }
}
