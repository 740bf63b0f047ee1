//! Detects whether an application is still reading a request body from the socket buffers.
//!
//! Writes only reveal progress when buffer space frees up, and reveal nothing after the last byte has been written. The
//! proxy therefore samples the number of unread bytes while it waits for the application.

use std::time::Duration;

use tokio::time::Instant;

use super::ResponseTimeouts;
use crate::http::{connection_timer, deadline};

/// Maximum time between two samples.
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Minimum number of samples within a timeout.
const SAMPLES_PER_TIMEOUT: u32 = 4;

/// Sampling state since the proxy last forwarded body data.
#[derive(Default)]
pub(super) struct UploadWatch {
    next_sample: Option<Instant>,
    unread_bytes: Option<u64>,
    /// True if sampling has stopped, because the application has read everything or the connection cannot report unread
    /// bytes.
    is_finished: bool,
}

impl UploadWatch {
    /// Returns the time of the next sample, or `None` if no further sample is needed.
    pub(super) fn next_sample(&mut self, timeouts: ResponseTimeouts) -> Option<Instant> {
        if !self.is_finished {
            let timeout = deadline::sooner(timeouts.beginning, timeouts.idle);
            let interval = (timeout / SAMPLES_PER_TIMEOUT).min(INTERVAL_MAX);
            connection_timer::start(&mut self.next_sample, interval);
        }
        self.next_sample
    }

    /// Records a sample. Returns `true` if the application has read any bytes since the previous sample.
    pub(super) fn record(&mut self, unread_bytes: Option<u64>) -> bool {
        self.next_sample = None;
        self.is_finished = matches!(unread_bytes, None | Some(0));
        let previous = std::mem::replace(&mut self.unread_bytes, unread_bytes);
        matches!((previous, unread_bytes), (Some(previous), Some(now)) if now < previous)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_reported_only_when_unread_bytes_decrease() {
        let timeouts = ResponseTimeouts {
            beginning: Duration::from_secs(15),
            ..ResponseTimeouts::default()
        };
        let mut watch = UploadWatch::default();
        assert_eq!(watch.next_sample(ResponseTimeouts::default()), None);
        for (unread_bytes, is_progress) in [(900, false), (900, false), (400, true), (0, true)] {
            assert!(watch.next_sample(timeouts).is_some());
            assert_eq!(watch.record(Some(unread_bytes)), is_progress);
        }
        assert_eq!(watch.next_sample(timeouts), None);
    }
}
