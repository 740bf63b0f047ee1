//! Waits for a condition. No test decides by the clock: a wait has a generous limit, and names what it waited for.

use std::time::Duration;

use weft_proto::clock::{Clock as _, SystemClock};

/// Long enough for a slow machine under load; a test that waits this long has failed.
pub const TIME_LIMIT: Duration = Duration::from_secs(120);
const INTERVAL: Duration = Duration::from_millis(50);

/// Calls `probe` until it returns a value; `None` if it has not within `limit`.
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
