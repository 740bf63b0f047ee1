//! Bounded, ordered buffers for the requests and connections recorded by the proxies: recent failures and tapped
//! requests.
//!
//! The proxies decide what is recorded.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use weft_proto::v1;
use weft_proxy::observe::writer;

/// Maximum number of failures to keep.
const FAILURES_MAX: usize = 256;
/// Maximum age at which a rare failure is kept in preference to newer, more frequent failures.
const PREFERRED_MILLIS: u64 = 5 * 60_000;
/// Maximum number of tapped requests waiting to be reported.
const TAPPED_MAX: usize = 1_024;
/// Maximum line length. Longer lines are dropped, because the proxy process is less trusted than the agent.
const LINE_BYTES_MAX: usize = 16 << 10;

/// The recorded requests of this node.
#[derive(Default)]
pub(crate) struct ObservedRequests(Mutex<RecordedRequests>);

#[derive(Default)]
struct RecordedRequests {
    last_number: u64,
    /// Recent failures, oldest first. Timestamps use the local clock.
    failures: VecDeque<v1::ObservedRequest>,
    tapped: VecDeque<v1::ObservedRequest>,
}

/// Converts timestamps from the local clock to the server's clock. Both use Unix milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WallClockShift {
    pub(crate) machine_now: u64,
    pub(crate) server_now: u64,
}

impl WallClockShift {
    pub(crate) const fn of_server(self, millis: u64) -> u64 {
        millis
            .saturating_add(self.server_now)
            .saturating_sub(self.machine_now)
    }

    fn apply(self, request: &v1::ObservedRequest) -> v1::ObservedRequest {
        v1::ObservedRequest {
            began_millis: self.of_server(request.began_millis),
            ..request.clone()
        }
    }
}

impl ObservedRequests {
    /// Parses and adds requests in the proxies' wire format, one per line.
    pub(crate) fn add_lines(&self, lines: &[u8]) {
        self.add_lines_if(lines, |_| true);
    }

    /// Like `add_lines`, but drops the requests that `is_allowed` rejects.
    pub(crate) fn add_lines_if(
        &self,
        lines: &[u8],
        is_allowed: impl Fn(&v1::ObservedRequest) -> bool,
    ) {
        let lines = lines.split(|byte| *byte == b'\n');
        for line in lines.filter(|line| !line.is_empty()) {
            let is_short = line.len() <= LINE_BYTES_MAX;
            match is_short
                .then(|| writer::parse_line(line))
                .flatten()
                .filter(&is_allowed)
            {
                Some(request) => self.add(request),
                None => tracing::debug!(
                    bytes = line.len(),
                    "cannot read a request that a proxy has recorded"
                ),
            }
        }
    }

    fn add(&self, mut request: v1::ObservedRequest) {
        let mut recorded = self.0.lock();
        // Derive sequence numbers from timestamps, so that they keep increasing across agent restarts.
        recorded.last_number = request
            .began_millis
            .max(recorded.last_number.saturating_add(1));
        request.number = recorded.last_number;
        let is_tapped = !request.tap.is_empty();
        if !is_tapped || has_failed(&request) {
            if recorded.failures.len() >= FAILURES_MAX {
                let position = failure_to_drop(&recorded.failures, request.began_millis);
                recorded.failures.remove(position);
            }
            recorded.failures.push_back(request.clone());
        }
        if is_tapped {
            if recorded.tapped.len() >= TAPPED_MAX
                && let Some(lost) = recorded.tapped.pop_front()
            {
                let lost = lost.skipped.saturating_add(1);
                request.skipped = request.skipped.saturating_add(lost);
            }
            recorded.tapped.push_back(request);
        }
    }

    /// Returns the recent failures, oldest first.
    pub(crate) fn failures(&self, shift: WallClockShift) -> Vec<v1::ObservedRequest> {
        let recorded = self.0.lock();
        let failures = recorded.failures.iter();
        failures.map(|request| shift.apply(request)).collect()
    }

    /// Returns `true` if a failed request has a sequence number greater than `after`.
    pub(crate) fn has_failed_since(&self, after: u64) -> bool {
        let recorded = self.0.lock();
        let latest = recorded.failures.back();
        latest.is_some_and(|request| request.number > after)
    }

    /// Returns the tapped requests with a sequence number greater than `after`, oldest first. Older requests are
    /// dropped.
    pub(crate) fn take_tapped(
        &self,
        after: u64,
        shift: WallClockShift,
    ) -> Vec<v1::ObservedRequest> {
        let mut recorded = self.0.lock();
        recorded.tapped.retain(|request| request.number > after);
        let tapped = recorded.tapped.iter();
        tapped.map(|request| shift.apply(request)).collect()
    }

    /// Returns `true` if a tapped request has a sequence number greater than `after`.
    pub(crate) fn has_tapped(&self, after: u64) -> bool {
        let recorded = self.0.lock();
        let newest = recorded.tapped.back();
        newest.is_some_and(|request| request.number > after)
    }

    /// Drops the tapped requests that were not reported.
    pub(crate) fn forget_tapped(&self) {
        self.0.lock().tapped = VecDeque::new();
    }
}

/// Returns the index of the failure to evict, which is the oldest failure of the service pair with the most failures.
/// This prevents a constantly failing service from displacing the recent failures of other services.
fn failure_to_drop(failures: &VecDeque<v1::ObservedRequest>, now_millis: u64) -> usize {
    let mut pairs = BTreeMap::new();
    for (position, failure) in failures.iter().enumerate() {
        // Measure age by sequence number, which follows arrival order. The start time of a long-lived connection does
        // not.
        if now_millis.saturating_sub(failure.number) > PREFERRED_MILLIS {
            return position;
        }
        let pair = pairs.entry((&failure.source, &failure.destination));
        let (count, _) = pair.or_insert((0_usize, Reverse(position)));
        *count += 1;
    }
    let most = pairs.into_values().max();
    most.map_or(0, |(_, Reverse(oldest))| oldest)
}

fn has_failed(request: &v1::ObservedRequest) -> bool {
    let has_no_answer = !request.method.is_empty() && request.status == 0;
    !request.reason.is_empty() || has_no_answer || request.status >= 500
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHIFT: WallClockShift = WallClockShift {
        machine_now: 10_000,
        server_now: 13_000,
    };

    fn request(began_millis: u64, tap: &str, reason: &str) -> v1::ObservedRequest {
        v1::ObservedRequest {
            began_millis,
            method: "GET".to_owned(),
            status: 200,
            tap: tap.to_owned(),
            reason: reason.to_owned(),
            ..v1::ObservedRequest::default()
        }
    }

    fn times(requests: &[v1::ObservedRequest]) -> Vec<u64> {
        requests.iter().map(|one| one.began_millis).collect()
    }

    #[test]
    fn tapped_failure_is_recorded_as_failure_and_as_tapped() {
        let observed = ObservedRequests::default();
        observed.add(request(1_000, "", "proxy.connect"));
        observed.add(request(2_000, "a-tap", ""));
        observed.add(request(2_000, "a-tap", "proxy.limit"));
        assert_eq!(times(&observed.failures(SHIFT)), [4_000, 5_000]);
        let tapped = observed.take_tapped(0, SHIFT);
        assert_eq!(times(&tapped), [5_000, 5_000]);
        assert_eq!([tapped[0].number, tapped[1].number], [2_000, 2_001]);
        // Tapped requests are included in later reports until a report containing them has been delivered.
        assert_eq!(observed.take_tapped(2_000, SHIFT).len(), 1);
        assert!(observed.has_tapped(2_000));
        assert!(!observed.has_tapped(2_001));
        observed.forget_tapped();
        assert!(!observed.has_tapped(0));
    }

    #[test]
    fn overflow_keeps_newest_requests_and_counts_skipped() {
        let observed = ObservedRequests::default();
        for _ in 0..2_000 {
            observed.add(request(1, "a-tap", "proxy.connect"));
        }
        let failures = observed.failures(SHIFT);
        assert_eq!(failures.len(), FAILURES_MAX);
        assert_eq!(failures[FAILURES_MAX - 1].number, 2_000);
        let tapped = observed.take_tapped(0, SHIFT);
        let skipped: u64 = tapped.iter().map(|request| request.skipped).sum();
        assert_eq!((tapped.len(), skipped), (TAPPED_MAX, 976));
    }

    #[test]
    fn rare_failure_is_retained_over_frequent_failures_until_expiry() {
        let observed = ObservedRequests::default();
        observed.add(v1::ObservedRequest {
            destination: "rare".to_owned(),
            ..request(1, "", "proxy.connect")
        });
        for _ in 0..2 * FAILURES_MAX {
            observed.add(request(PREFERRED_MILLIS, "", "proxy.connect"));
        }
        assert_eq!(observed.failures(SHIFT).len(), FAILURES_MAX);
        assert_eq!(observed.failures(SHIFT)[0].destination, "rare");
        observed.add(request(PREFERRED_MILLIS + 2, "", "proxy.connect"));
        assert_eq!(observed.failures(SHIFT)[0].destination, "");
    }
}
