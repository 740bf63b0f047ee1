//! Polls for a condition instead of sleeping for a fixed time. Each wait has a generous timeout and reports what it was
//! waiting for.

use std::time::Duration;

use weft_proto::clock::{Clock as _, SystemClock};

/// Timeout for waits. Long enough for a slow machine under load, so reaching it indicates a test failure.
pub const TIME_LIMIT: Duration = Duration::from_secs(120);
const INTERVAL: Duration = Duration::from_millis(50);

/// Calls `probe` until it returns a value. Returns `None` if `limit` elapses first.
pub fn within<T>(limit: Duration, mut probe: impl FnMut() -> Option<T>) -> Option<T> {
    let clock = SystemClock::new();
    let end = clock.monotonic() + limit;
    loop {
        if let Some(found) = probe() {
            return Some(found);
        }
        if clock.monotonic() >= end {
            return None;
        }
        std::thread::sleep(INTERVAL);
    }
}

/// Calls `probe` until it returns a value, and fails the test after [`TIME_LIMIT`].
#[track_caller]
pub fn until<T>(what: &str, probe: impl FnMut() -> Option<T>) -> T {
    let Some(found) = within(TIME_LIMIT, probe) else {
        panic!("waited {TIME_LIMIT:?} for {what}");
    };
    found
}
