//! Rate limit for opening view streams.

use std::time::Duration;

use weft_base::{RateBucket, RequestPace};

const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);

/// Allows `per_second` new streams on average, and `burst` streams at once.
#[derive(Debug)]
pub(super) struct StreamTokenBucket {
    bucket: RateBucket,
    pace: RequestPace,
    /// Time to refill a whole burst. Clients that retried after a single token would all compete for that token.
    retry_delay: Duration,
}

impl StreamTokenBucket {
    pub(super) fn new(per_second: u32, burst: u32) -> Self {
        let refill_millis = u64::from(burst.max(1)) * 1_000 / u64::from(per_second.max(1));
        Self {
            bucket: RateBucket::default(),
            pace: RequestPace::new(per_second, Duration::from_secs(1), burst),
            retry_delay: Duration::from_millis(refill_millis).max(RETRY_DELAY_MIN),
        }
    }

    /// Takes a token, or returns the delay after which the client should retry. Clients add jitter to the delay.
    pub(super) fn take(&mut self, now: Duration) -> Result<(), Duration> {
        self.bucket
            .take(self.pace, now)
            .map_err(|_| self.retry_delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_allows_burst_then_limits_to_rate() {
        let mut bucket = StreamTokenBucket::new(10, 3);
        let at = Duration::from_millis;
        for _ in 0..3 {
            assert_eq!(bucket.take(at(0)), Ok(()));
        }
        assert_eq!(bucket.take(at(0)), Err(at(300)));
        assert_eq!(bucket.take(at(50)), Err(at(300)));
        assert_eq!(bucket.take(at(100)), Ok(()));
        assert!(bucket.take(at(150)).is_err());
        // Tokens never accumulate beyond the burst size.
        for _ in 0..3 {
            assert_eq!(bucket.take(at(60_000)), Ok(()));
        }
        assert!(bucket.take(at(60_000)).is_err());
    }
}
