//! Notices that an application is still reading a request's body from the socket buffers.
//!
//! Writes show progress only when the buffers have room again, and none after the last byte. While the proxy waits for the
//! application, it therefore samples how many bytes are unread.

use std::time::Duration;

use tokio::time::Instant;

use super::ResponseTimeouts;
use crate::http::{connection_timer, deadline};

/// Maximum time between two samples.
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Minimum number of samples within a timeout.
const SAMPLES_PER_TIMEOUT: u32 = 4;

/// The samples since the proxy last forwarded a part of the body.
#[derive(Default)]
pub(super) struct UploadWatch {
    next_sample: Option<Instant>,
    unread_bytes: Option<u64>,
    /// Further samples are pointless: everything was read, or the connection does not report progress.
    is_finished: bool,
}

impl UploadWatch {
    /// The time of the next sample; `None`: no sample is needed.
    pub(super) fn next_sample(&mut self, timeouts: ResponseTimeouts) -> Option<Instant> {
        if !self.is_finished {
            let timeout = deadline::sooner(timeouts.beginning, timeouts.idle);
            let interval = (timeout / SAMPLES_PER_TIMEOUT).min(INTERVAL_MAX);
            connection_timer::start(&mut self.next_sample, interval);
        }
        self.next_sample
    }

    /// Records a sample. Returns whether the application has read bytes since the previous sample.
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
    fn only_a_shrinking_queue_is_progress() {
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
