//! Flow control windows that fit the link, for tunnels and HTTP/2 (ADR 62).
//!
//! A sender can have one window in flight, so the window has to exceed the link's rate times its round-trip time. But all
//! of it may have to be buffered when the reader stalls.
//!
//! Owns: when a window grows and shrinks, and the memory that the wide windows of a process share.
//! Never: reads a clock, or sends a frame.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;

/// Windows up to this size need no part of the shared memory.
pub(crate) const ORDINARY_BYTES: u32 = 1 << 20;
/// At least half of it is in flight: 200 MB/s at a round-trip time of 80 ms.
const WINDOW_BYTES_MAX: u32 = 32 << 20;
const SHARED_BYTES: u32 = 256 << 20;
/// On shorter links, the measured time is mostly that of scheduling.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(2);

static FREE_BYTES: AtomicU32 = AtomicU32::new(SHARED_BYTES);

/// A part of the shared memory, which is returned when this is dropped.
#[derive(Debug)]
pub(crate) struct WindowMemory {
    bytes: u32,
    free: &'static AtomicU32,
}

impl Default for WindowMemory {
    fn default() -> Self {
        Self {
            bytes: 0,
            free: &FREE_BYTES,
        }
    }
}

impl WindowMemory {
    pub(crate) const fn bytes(&self) -> u32 {
        self.bytes
    }

    /// Changes the size, and returns whether it could. It grows to at most a quarter of what is free, so that some is left
    /// for later transfers.
    pub(crate) fn resize(&mut self, bytes: u32) -> bool {
        if bytes == self.bytes {
            return true;
        }
        let changed = self.free.fetch_update(Relaxed, Relaxed, |free| {
            let available = free + self.bytes;
            (bytes < self.bytes || bytes <= available / 4).then(|| available - bytes)
        });
        if changed.is_ok() {
            self.bytes = bytes;
        }
        changed.is_ok()
    }
}

impl Drop for WindowMemory {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// The number of bytes that a peer may send ahead of the reader.
#[derive(Debug)]
pub(crate) struct ReceiveWindow {
    bytes: u32,
    memory: WindowMemory,
    half_read_at: Option<Instant>,
}

/// How a window compares with what is read in a round trip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WindowFit {
    Narrow,
    Enough,
    Wide,
}

impl ReceiveWindow {
    pub(crate) fn new(bytes: u32) -> Self {
        Self {
            bytes,
            memory: WindowMemory::default(),
            half_read_at: None,
        }
    }

    pub(crate) const fn bytes(&self) -> u32 {
        self.bytes
    }

    /// To be called each time that half of the window has been read. `round_trip`: `None` if it is not known yet.
    pub(crate) fn half_read(&mut self, now: Instant, round_trip: Option<Duration>) -> WindowFit {
        let took = self.half_read_at.replace(now).map(|before| now - before);
        match took.zip(round_trip) {
            Some((took, trip)) if trip >= LONG_ROUND_TRIP && took < 2 * trip => WindowFit::Narrow,
            Some((took, trip)) if took > 8 * trip => WindowFit::Wide,
            _ => WindowFit::Enough,
        }
    }

    /// Doubles the window, unless it has its maximum or there is no memory for it.
    pub(crate) fn grow(&mut self) {
        self.resize((2 * self.bytes).min(WINDOW_BYTES_MAX));
    }

    /// Halves a window that needs shared memory.
    pub(crate) fn shrink(&mut self) {
        if self.bytes > ORDINARY_BYTES {
            self.resize(self.bytes / 2);
        }
    }

    fn resize(&mut self, bytes: u32) {
        if self.memory.resize(bytes.saturating_sub(ORDINARY_BYTES)) {
            self.bytes = bytes;
        }
    }
}

/// The shortest of a few round trips: the others have waited in a queue.
#[derive(Debug, Default)]
pub(crate) struct RoundTripProbe {
    shortest: Option<Duration>,
    sent_at: Option<Instant>,
    samples: u8,
}

impl RoundTripProbe {
    const SAMPLES: u8 = 4;

    #[cfg(test)]
    pub(crate) const fn measured(time: Duration) -> Self {
        Self {
            shortest: Some(time),
            sent_at: None,
            samples: Self::SAMPLES,
        }
    }

    pub(crate) const fn shortest(&self) -> Option<Duration> {
        self.shortest
    }

    pub(crate) const fn is_waiting(&self) -> bool {
        self.sent_at.is_some()
    }

    /// Returns whether a ping is to be sent now.
    pub(crate) fn begin(&mut self, now: Instant) -> bool {
        let is_due = !self.is_waiting() && self.samples < Self::SAMPLES;
        if is_due {
            self.sent_at = Some(now);
            self.samples += 1;
        }
        is_due
    }

    /// Records the answer to the ping.
    pub(crate) fn end(&mut self, now: Instant) {
        let took = self.sent_at.take().map(|sent| now - sent);
        self.shortest = took.into_iter().chain(self.shortest).min();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_is_narrow_only_if_a_long_link_could_carry_more() {
        for (round_trip_micros, took_micros, expected) in [
            (80_000, 90_000, WindowFit::Narrow),
            (80_000, 300_000, WindowFit::Enough),
            (80_000, 900_000, WindowFit::Wide),
            (300, 300, WindowFit::Enough),
        ] {
            let mut window = ReceiveWindow::new(ORDINARY_BYTES);
            let began = Instant::now();
            let round_trip = Some(Duration::from_micros(round_trip_micros));
            assert_eq!(window.half_read(began, round_trip), WindowFit::Enough);
            assert_eq!(
                window.half_read(began + Duration::from_micros(took_micros), round_trip),
                expected
            );
        }
    }

    #[test]
    fn wide_windows_share_a_bounded_memory_and_return_it() {
        static FREE: AtomicU32 = AtomicU32::new(SHARED_BYTES);
        let widest = |_| {
            let mut window = ReceiveWindow::new(1 << 16);
            window.memory.free = &FREE;
            (0..20).for_each(|_| window.grow());
            window
        };
        let windows: Vec<_> = (0..100).map(widest).collect();
        assert_eq!(
            (windows[0].bytes, windows[99].bytes),
            (WINDOW_BYTES_MAX, ORDINARY_BYTES)
        );
        let shared: u32 = windows
            .iter()
            .map(|window| window.bytes - ORDINARY_BYTES)
            .sum();
        assert!(shared <= SHARED_BYTES);
        drop(windows);
        assert_eq!(FREE.load(Relaxed), SHARED_BYTES);
    }
}
