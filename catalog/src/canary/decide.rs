//! Decides the next action of a canary.
//!
//! A traffic share changes in three writes: the canary entry records the new share and is marked `Pending`, the
//! splitter is updated, and `Pending` is cleared. A new leader can therefore resume after any write. A splitter that
//! was edited externally is never overwritten.

use std::time::Duration;

use weft_base::saturating_millis;
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;

use super::figures::{detect_unreachable, exceeded_limit};
use super::split::{
    is_canary_splitter, is_healthy, is_initial_splitter, resolver_of, splitter_for, splitter_of,
};
use super::traffic::CanaryTraffic;
use super::{CanaryCheck, CanaryCounts, CanaryEntry, CanaryState, target_instances};
use crate::config_entry::quantity::SplitWeight;
use crate::config_entry::resolver::ServiceResolver;
use crate::config_entry::routing::ServiceSplitter;
use crate::read::StateReader;

/// Age, in traffic steps, at which request counts are persisted in the canary entry. Servers retain only 60 steps.
const PERSIST_AFTER_STEPS: i64 = 40;
/// Number of most recent traffic steps that are not persisted in the entry, because agents may still report them.
const OPEN_STEPS: i64 = 8;
/// Delay after the end of a traffic step by which all agents have reported it (two reporting intervals).
const REPORT_DELAY_MILLIS: u64 = 10_000;

/// The inputs for deciding a canary's next action.
#[derive(Clone, Debug)]
pub struct CanaryFacts<'a> {
    pub splitter: Option<&'a ServiceSplitter>,
    pub resolver: Option<&'a ServiceResolver>,
    /// Number of instances of the new version without a critical check.
    pub healthy_instances: usize,
    /// Traffic reported by the agents, or `None` if it was not collected for this decision.
    pub traffic: Option<&'a CanaryTraffic>,
    /// Cluster time.
    pub now: UnixMillis,
    /// Number of the current traffic step.
    pub traffic_step: i64,
}

/// The next action that the leader must take for a canary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CanaryAction {
    /// Do nothing until the given condition is met.
    Wait(CanaryWait),
    /// Write the canary's entry.
    Save(Box<CanaryEntry>),
    /// Write the service's `service-resolver` to add a missing subset.
    WriteResolver(Box<ServiceResolver>),
    /// Write the service's `service-splitter`.
    WriteSplitter(ServiceSplitter),
}

/// The condition that a canary is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CanaryWait {
    /// The canary has ended and is not waiting for anything.
    Ended,
    /// Waiting for the current step's duration to elapse.
    Time,
    /// The step's duration has elapsed, but more requests are needed to evaluate the new version.
    Requests,
    /// Waiting for an operator to resume the canary.
    Resume,
    /// Waiting for traffic reports from the agents.
    Reports,
    /// Waiting for the first healthy instance of the new version.
    Instances,
}

impl CanaryWait {
    /// Returns the name used in the HTTP API, or an empty string if the canary has ended.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ended => "",
            Self::Time => "time",
            Self::Requests => "requests",
            Self::Resume => "resume",
            Self::Reports => "reports",
            Self::Instances => "instances",
        }
    }
}

impl<'a> CanaryFacts<'a> {
    /// Collects the inputs for a decision from a single catalog snapshot.
    #[must_use]
    pub fn read(
        reader: StateReader<'a>,
        service: &str,
        canary: &CanaryEntry,
        traffic: Option<&'a CanaryTraffic>,
        now: UnixMillis,
        traffic_step: i64,
    ) -> Self {
        let instances = target_instances(reader, service, canary);
        Self {
            splitter: splitter_of(reader, service),
            resolver: resolver_of(reader, service),
            healthy_instances: instances.iter().filter(|row| is_healthy(row)).count(),
            traffic,
            now,
            traffic_step,
        }
    }

    /// Returns the request counts reported so far for the current step.
    #[must_use]
    pub fn counts(&self, canary: &CanaryEntry) -> CanaryCounts {
        // The step does not start until the splitter has the new share, so no requests count yet.
        if canary.pending {
            return CanaryCounts::default();
        }
        self.counts_until(canary, i64::MAX)
    }

    /// Like [`Self::counts`], but only includes traffic steps that all agents have finished reporting.
    fn complete_counts(&self, canary: &CanaryEntry) -> CanaryCounts {
        let reported = UnixMillis(self.now.get().saturating_sub(REPORT_DELAY_MILLIS));
        let open = CanaryTraffic::step_at(reported).min(self.traffic_step);
        self.counts_until(canary, open - 1)
    }

    fn counts_until(&self, canary: &CanaryEntry, step: i64) -> CanaryCounts {
        let mut counts = canary.counted.clone();
        if let Some(traffic) = self.traffic {
            counts.add(&traffic.sum_until(step));
        }
        counts
    }
}

/// Decides what the canary of `service` does next.
#[must_use]
pub fn next_action(service: &str, canary: &CanaryEntry, facts: &CanaryFacts<'_>) -> CanaryAction {
    if canary.pending {
        return change_shares(service, canary, facts);
    }
    if !canary.is_active() {
        return CanaryAction::Wait(CanaryWait::Ended);
    }
    let expected = splitter_for(canary, canary.share);
    if facts.splitter != Some(&expected) {
        return save(stopped(service, canary, facts.now));
    }
    if canary.step == 0 {
        return match canary.steps.first().filter(|_| facts.healthy_instances > 0) {
            _ if canary.canary_state() == Some(CanaryState::Paused) => {
                CanaryAction::Wait(CanaryWait::Resume)
            }
            Some(share) => save(CanaryEntry {
                step: 1,
                share: *share,
                pending: true,
                ..canary.clone()
            }),
            None => CanaryAction::Wait(CanaryWait::Instances),
        };
    }
    let end = |reason, message| {
        let entry = rolled_back(canary, CanaryState::Failed, reason, message, facts.now);
        save(entry)
    };
    if facts.healthy_instances == 0 {
        let name = canary.target.label(service);
        let text = format!("{name} has no healthy instance left");
        return end("canary.no_instance", text);
    }
    let Some(traffic) = facts.traffic else {
        return CanaryAction::Wait(CanaryWait::Reports);
    };
    let counts = facts.counts(canary);
    let failure = exceeded_limit(service, canary, &counts)
        .or_else(|| detect_unreachable(service, canary, &facts.complete_counts(canary)));
    if let Some((reason, message)) = failure {
        return end(reason, message);
    }
    let is_enough = counts.target.requests >= i64::from(canary.min_requests);
    let every = u64::try_from(canary.every.nanos).unwrap_or_default();
    let until = canary.in_force_since().get() + saturating_millis(Duration::from_nanos(every));
    let is_over = facts.now.get() >= until;
    if is_over && is_enough && canary.canary_state() == Some(CanaryState::Running) {
        return save(advanced(service, canary, counts, facts.now));
    }
    if facts.traffic_step - canary.counted_until > PERSIST_AFTER_STEPS {
        return save(with_counted(
            canary,
            traffic,
            facts.traffic_step - OPEN_STEPS,
        ));
    }
    CanaryAction::Wait(match canary.canary_state() {
        Some(CanaryState::Paused) => CanaryWait::Resume,
        _ if is_over => CanaryWait::Requests,
        _ => CanaryWait::Time,
    })
}

fn save(entry: CanaryEntry) -> CanaryAction {
    CanaryAction::Save(Box::new(entry))
}

/// Returns the next write that is needed to apply the entry's pending traffic share to the splitter.
fn change_shares(service: &str, canary: &CanaryEntry, facts: &CanaryFacts<'_>) -> CanaryAction {
    let is_rollback = canary.share.hundredths == 0 && !canary.is_active();
    let wanted = splitter_for(canary, canary.share);
    if facts.splitter == Some(&wanted) || (is_rollback && needs_no_rollback(canary, facts)) {
        return save(CanaryEntry {
            pending: false,
            since: rfc3339(facts.now),
            counted: CanaryCounts::default(),
            counted_until: facts.traffic_step,
            ..canary.clone()
        });
    }
    if !is_canary_splitter(canary, facts.splitter) {
        return save(if canary.is_active() {
            stopped(service, canary, facts.now)
        } else {
            rollback_abandoned(canary, &external_edit_message(service))
        });
    }
    let known = facts.resolver.cloned().unwrap_or_default();
    let mut resolver = known.clone();
    for (name, subset) in &canary.subsets {
        let known = resolver.subsets.entry(name.clone());
        known.or_insert_with(|| subset.clone());
    }
    if resolver == known {
        CanaryAction::WriteSplitter(wanted)
    } else {
        CanaryAction::WriteResolver(Box::new(resolver))
    }
}

/// Returns `true` if the canary ended before it changed the splitter, so that no rollback is needed.
fn needs_no_rollback(canary: &CanaryEntry, facts: &CanaryFacts<'_>) -> bool {
    canary.checks.is_empty()
        && canary.since.is_empty()
        && is_initial_splitter(canary, facts.splitter)
}

/// Returns the entry advanced past the current step, because the new version passed the step or an operator skipped it.
pub(super) fn advanced(
    service: &str,
    canary: &CanaryEntry,
    counts: CanaryCounts,
    now: UnixMillis,
) -> CanaryEntry {
    let mut next = canary.clone();
    next.checks.push(CanaryCheck {
        share: canary.share,
        counts,
    });
    next.counted = CanaryCounts::default();
    let step = usize::try_from(canary.step).unwrap_or(usize::MAX);
    match canary.steps.get(step) {
        Some(share) => {
            next.step += 1;
            next.share = *share;
            next.pending = true;
        }
        None => {
            CanaryState::Completed.as_str().clone_into(&mut next.state);
            next.ended_at = rfc3339(now);
            next.message = format!("{} gets all requests", canary.target.label(service));
        }
    }
    next
}

/// Returns the entry updated to end the canary and roll all traffic back to the baseline version.
pub(super) fn rolled_back(
    canary: &CanaryEntry,
    state: CanaryState,
    reason: &str,
    message: String,
    now: UnixMillis,
) -> CanaryEntry {
    CanaryEntry {
        share: SplitWeight::default(),
        pending: true,
        ..ended(canary, state, reason, message, now)
    }
}

fn ended(
    canary: &CanaryEntry,
    state: CanaryState,
    reason: &str,
    message: String,
    now: UnixMillis,
) -> CanaryEntry {
    CanaryEntry {
        state: state.as_str().to_owned(),
        ended_at: rfc3339(now),
        reason: reason.to_owned(),
        message,
        pending: false,
        ..canary.clone()
    }
}

fn external_edit_message(service: &str) -> String {
    format!("service-splitter/{service} was changed outside the canary, and is left unchanged")
}

fn stopped(service: &str, canary: &CanaryEntry, now: UnixMillis) -> CanaryEntry {
    let message = external_edit_message(service);
    ended(
        canary,
        CanaryState::Stopped,
        "canary.splitter_changed",
        message,
        now,
    )
}

/// Returns the entry updated to abandon a rollback that cannot be applied. Appends `why` to its message.
pub(super) fn rollback_abandoned(canary: &CanaryEntry, why: &str) -> CanaryEntry {
    CanaryEntry {
        pending: false,
        message: format!("{}; {why}", canary.message),
        ..canary.clone()
    }
}

/// Adds the request counts up to step `until` to the entry, so that they are kept after the agents discard them.
fn with_counted(canary: &CanaryEntry, traffic: &CanaryTraffic, until: i64) -> CanaryEntry {
    let mut next = canary.clone();
    next.counted.add(&traffic.sum_until(until));
    next.counted_until = until;
    next
}
