//! Fields and validation of the `canary` config entry, which records the progress of a gradual rollout.
//!
//! Servers write these entries; users can only read and delete them. The rollout logic is in [`crate::canary`].

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use weft_proto::clock::from_rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::json::JsonWriter;

use super::ConfigEntryError;
use super::form::{ConfigField as _, EntryReadContext, FieldPath, OpaqueMap, form};
use super::quantity::{GoDuration, SplitWeight};
use super::resolver::ServiceSubset;
use super::routing::ServiceSplitter;
use super::value_checks::one_of;

/// Maximum number of steps.
pub const CANARY_STEPS_MAX: usize = 32;
/// Minimum and maximum duration of a canary step.
pub const CANARY_EVERY: [Duration; 2] = [Duration::from_secs(1), Duration::from_hours(168)];
/// Maximum number of latency histogram buckets that are aggregated. Proxies report fewer buckets than this.
const BUCKETS_MAX: usize = 32;

form! {
    /// The config entry `canary`.
    CanaryEntry {
        target: CanaryDestination = "Target" always,
        baseline: CanaryDestination = "Baseline" always,
        /// The subsets that the canary adds to the service's resolver.
        subsets: BTreeMap<String, ServiceSubset> = "Subsets",
        /// The splitter as it was before the canary started. Empty if the service had no splitter.
        before: OpaqueMap = "Before",
        steps: Vec<SplitWeight> = "Steps" always,
        every: GoDuration = "Every" always,
        max_errors: SplitWeight = "MaxErrors" always,
        max_latency: GoDuration = "MaxLatency",
        min_requests: u32 = "MinRequests" always,
        state: String = "State" always,
        /// Current step number, starting at 1. It is 0 while a prepared canary is waiting for its first instance.
        step: u32 = "Step" always,
        share: SplitWeight = "Share" always,
        /// True until `share` has been written to the splitter.
        pending: bool = "Pending",
        started_at: String = "StartedAt",
        /// Time at which the current share took effect.
        since: String = "Since",
        ended_at: String = "EndedAt",
        /// Reason id that explains why the canary ended.
        reason: String = "Reason",
        /// Human-readable explanation of why the canary ended.
        message: String = "Message",
        /// Request counts of the current step, up to `CountedUntil`.
        counted: CanaryCounts = "Counted",
        /// Number of the last traffic step included in `Counted`. Traffic reports up to this step are ignored.
        counted_until: i64 = "CountedUntil",
        checks: Vec<CanaryCheck> = "Checks",
        meta: BTreeMap<String, String> = "Meta",
    }
}

form! {
    /// One destination of the canary's traffic split: a service or a service subset.
    CanaryDestination {
        /// Destination service. If empty, the canary's own service is used.
        service: String = "Service",
        service_subset: String = "ServiceSubset",
    }
}

form! {
    /// Traffic share and request counts of a step that the new version has passed.
    CanaryCheck {
        share: SplitWeight = "Share" always,
        counts: CanaryCounts = "Counts",
    }
}

form! {
    /// Request metrics for one canary step.
    CanaryCounts {
        target: CanaryFigures = "Target",
        baseline: CanaryFigures = "Baseline",
        /// Client-side metrics for all requests, including requests that never reached an instance.
        callers: CanaryFigures = "Callers",
    }
}

form! {
    /// Request count, error count and latency histogram.
    CanaryFigures {
        requests: i64 = "Requests" always,
        errors: i64 = "Errors" always,
        /// Latency histogram, using the same buckets as the proxies.
        durations: Vec<i64> = "Durations",
    }
}

/// Lifecycle state of a canary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CanaryState {
    Running,
    /// The traffic share is held until an operator resumes the canary. A failing version is still rolled back.
    Paused,
    /// The new version receives all traffic.
    Completed,
    /// The new version exceeded a limit and was rolled back.
    Failed,
    /// An operator aborted the canary, and the new version was rolled back.
    Aborted,
    /// The splitter was edited externally, so the canary stopped and left it unchanged.
    Stopped,
}

impl CanaryState {
    pub const ALL: [Self; 6] = [
        Self::Running,
        Self::Paused,
        Self::Completed,
        Self::Failed,
        Self::Aborted,
        Self::Stopped,
    ];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Aborted => "aborted",
            Self::Stopped => "stopped",
        }
    }
}

impl CanaryEntry {
    /// Returns the parsed state, or `None` if the entry contains a state that only a newer weft version supports.
    #[must_use]
    pub fn canary_state(&self) -> Option<CanaryState> {
        let mut states = CanaryState::ALL.into_iter();
        states.find(|state| state.as_str() == self.state)
    }

    /// Returns `true` if the canary is running or paused, and may therefore still change the traffic shares.
    #[must_use]
    pub fn is_active(&self) -> bool {
        matches!(
            self.canary_state(),
            Some(CanaryState::Running | CanaryState::Paused)
        )
    }

    /// Returns the splitter as it was before the canary started, or `None` if the service had no splitter.
    pub(crate) fn splitter_before(&self) -> Option<ServiceSplitter> {
        if self.before.map.is_empty() {
            return None;
        }
        let value = Value::Object(self.before.map.clone());
        ServiceSplitter::read(&value, &FieldPath::Root, &mut EntryReadContext::new(false)).ok()
    }

    /// Saves a copy of the splitter as it was before the canary started.
    pub(crate) fn set_splitter_before(&mut self, splitter: &ServiceSplitter) {
        let mut json = JsonWriter::with_capacity(256);
        splitter.write(&mut json);
        self.before.map = serde_json::from_slice(&json.into_bytes()).unwrap_or_default();
    }

    /// Returns the time at which the current share took effect.
    #[must_use]
    pub fn in_force_since(&self) -> UnixMillis {
        from_rfc3339(&self.since).unwrap_or_default()
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigEntryError> {
        check_steps(&self.steps).map_err(ConfigEntryError::Invalid)?;
        let states = CanaryState::ALL.map(CanaryState::as_str);
        one_of("State", &self.state, &states)
    }
}

/// Validates the canary's steps. The error message explains how to fix them.
pub(crate) fn check_steps(steps: &[SplitWeight]) -> Result<(), String> {
    let texts = || {
        let texts = steps.iter().map(|step| step.text());
        texts.collect::<Vec<_>>().join(",")
    };
    let is_share = |step: &SplitWeight| (1..=10_000).contains(&step.hundredths);
    if steps.is_empty() || !steps.iter().all(is_share) {
        return Err(format!(
            "Steps {:?}: use percentages between 0.01 and 100, such as 5,25,50,100",
            texts()
        ));
    }
    if steps.len() > CANARY_STEPS_MAX {
        return Err(format!(
            "Steps has {} shares, at most {CANARY_STEPS_MAX} are allowed",
            steps.len()
        ));
    }
    if !steps.is_sorted_by(|one, next| one < next) {
        return Err(format!(
            "Steps {:?} must increase: each percentage must be greater than the previous percentage, such as 5,25,50,100",
            texts()
        ));
    }
    Ok(())
}

impl CanaryDestination {
    /// Returns a display name for the destination: the subset name if set, otherwise the service name.
    #[must_use]
    pub fn label<'a>(&'a self, service: &'a str) -> &'a str {
        let names = [&*self.service_subset, &*self.service, service];
        let mut names = names.into_iter().filter(|name| !name.is_empty());
        names.next().unwrap_or_default()
    }

    /// Returns the destination's service name, falling back to `service`, the canary's own service.
    #[must_use]
    pub fn service_or<'a>(&'a self, service: &'a str) -> &'a str {
        match self.service.as_str() {
            "" => service,
            own => own,
        }
    }
}

impl CanaryCounts {
    pub(crate) fn add(&mut self, other: &Self) {
        self.target.add(&other.target);
        self.baseline.add(&other.baseline);
        self.callers.add(&other.callers);
    }
}

impl CanaryFigures {
    pub(crate) fn add(&mut self, other: &Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.errors = self.errors.saturating_add(other.errors);
        let buckets = other.durations.len().min(BUCKETS_MAX);
        if self.durations.len() < buckets {
            self.durations.resize(buckets, 0);
        }
        for (sum, count) in self.durations.iter_mut().zip(&other.durations) {
            *sum = sum.saturating_add(*count);
        }
    }
}
