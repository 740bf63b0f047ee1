//! `canary`: the progress of a new version that gets a rising share of a service's requests.
//!
//! Owns: the fields and rules of the kind. Servers write these entries, users only read and delete them.
//! Never: decides when the share changes; [`crate::canary`] does.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use weft_proto::clock::from_rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::json::JsonWriter;

use super::form::{ConfigField as _, EntryReadContext, FieldPath, OpaqueMap, form};
use super::quantity::{GoDuration, SplitWeight};
use super::resolver::ServiceSubset;
use super::routing::ServiceSplitter;
use super::{ConfigEntryError, one_of};

/// Maximum number of steps.
pub const CANARY_STEPS_MAX: usize = 32;
/// Minimum and maximum time of a step.
pub const CANARY_EVERY: [Duration; 2] = [Duration::from_secs(1), Duration::from_hours(168)];
/// Maximum number of duration buckets that are added up. Proxies have fewer.
const BUCKETS_MAX: usize = 32;

form! {
    /// The config entry `canary`.
    CanaryEntry {
        target: CanaryDestination = "Target" always,
        baseline: CanaryDestination = "Baseline" always,
        /// The subsets that the canary adds to the service's resolver.
        subsets: BTreeMap<String, ServiceSubset> = "Subsets",
        /// The splitter as it was before the canary; empty: there was none.
        before: OpaqueMap = "Before",
        steps: Vec<SplitWeight> = "Steps" always,
        every: GoDuration = "Every" always,
        max_errors: SplitWeight = "MaxErrors" always,
        max_latency: GoDuration = "MaxLatency",
        min_requests: u32 = "MinRequests" always,
        state: String = "State" always,
        /// Number of the current step, from 1; 0 until a prepared canary has its first instance.
        step: u32 = "Step" always,
        share: SplitWeight = "Share" always,
        /// Whether the splitter does not have the share yet.
        pending: bool = "Pending",
        started_at: String = "StartedAt",
        /// Time from which the current share is in force.
        since: String = "Since",
        ended_at: String = "EndedAt",
        /// Reason id of the end.
        reason: String = "Reason",
        /// The reason of the end as a sentence.
        message: String = "Message",
        /// Requests of the current step up to `CountedUntil`.
        counted: CanaryCounts = "Counted",
        /// Number of the last traffic step in `Counted`. Earlier traffic is not part of the current step.
        counted_until: i64 = "CountedUntil",
        checks: Vec<CanaryCheck> = "Checks",
        meta: BTreeMap<String, String> = "Meta",
    }
}

form! {
    /// One side of the split: a service, or one of its subsets.
    CanaryDestination {
        /// Empty: the service of the canary.
        service: String = "Service",
        service_subset: String = "ServiceSubset",
    }
}

form! {
    /// What was counted in a step that the new version has passed.
    CanaryCheck {
        share: SplitWeight = "Share" always,
        counts: CanaryCounts = "Counts",
    }
}

form! {
    /// Requests during a step.
    CanaryCounts {
        target: CanaryFigures = "Target",
        baseline: CanaryFigures = "Baseline",
        /// All requests as their callers have seen them, also those that no instance has received.
        callers: CanaryFigures = "Callers",
    }
}

form! {
    /// Requests, and how many of them failed.
    CanaryFigures {
        requests: i64 = "Requests" always,
        errors: i64 = "Errors" always,
        /// Requests by duration, in the buckets of the proxies.
        durations: Vec<i64> = "Durations",
    }
}

/// Whether a canary goes on, and how it has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CanaryState {
    Running,
    /// The share stays as it is until a person resumes the canary. It still returns to the start if the version fails.
    Paused,
    /// The new version gets all requests.
    Completed,
    /// The new version broke a limit, and gets no requests any more.
    Failed,
    /// A person has ended it, and the new version gets no requests any more.
    Aborted,
    /// The shares were edited in the meantime, and stay as they are.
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
    /// The state; `None` if a newer version has written it.
    #[must_use]
    pub fn canary_state(&self) -> Option<CanaryState> {
        let mut states = CanaryState::ALL.into_iter();
        states.find(|state| state.as_str() == self.state)
    }

    /// Whether it may still change the shares by itself.
    #[must_use]
    pub fn is_active(&self) -> bool {
        matches!(
            self.canary_state(),
            Some(CanaryState::Running | CanaryState::Paused)
        )
    }

    /// The splitter as it was before the canary; `None`: there was none.
    pub(crate) fn splitter_before(&self) -> Option<ServiceSplitter> {
        if self.before.map.is_empty() {
            return None;
        }
        let value = Value::Object(self.before.map.clone());
        ServiceSplitter::read(&value, &FieldPath::Root, &mut EntryReadContext::new(false)).ok()
    }

    /// Remembers the splitter as it was before the canary.
    pub(crate) fn set_splitter_before(&mut self, splitter: &ServiceSplitter) {
        let mut json = JsonWriter::with_capacity(256);
        splitter.write(&mut json);
        self.before.map = serde_json::from_slice(&json.into_bytes()).unwrap_or_default();
    }

    /// Time from which the current share is in force.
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

/// Why these steps cannot be used, in a sentence that says what to do.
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
    /// The subset or service, as people call it.
    #[must_use]
    pub fn label<'a>(&'a self, service: &'a str) -> &'a str {
        let names = [&*self.service_subset, &*self.service, service];
        let mut names = names.into_iter().filter(|name| !name.is_empty());
        names.next().unwrap_or_default()
    }

    /// The service of this side. `service`: that of the canary.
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
