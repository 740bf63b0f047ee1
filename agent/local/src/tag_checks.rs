//! The results of tag checks.
//!
//! Results are not saved. After a restart, a tag is absent until its check has passed, because the role that the tag
//! announces may have moved to another instance in the meantime.

use weft_config::definition::{CheckDefinition, CheckStatus, ResultStreak, TagCheck};

use super::ids::ById;

/// Maximum number of tag checks per agent.
pub(super) const TAG_CHECKS_MAX: usize = 16_384;

/// A tag check and its current status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TagCheckState {
    pub definition: TagCheck,
    /// `None` until the first result.
    pub status: Option<CheckStatus>,
    pub output: String,
    streak: ResultStreak,
}

impl TagCheckState {
    /// Returns `true` if the service has the check's tag.
    #[must_use]
    pub fn is_passing(&self) -> bool {
        self.status == Some(CheckStatus::Passing)
    }

    /// Returns the status as a word, which is `unknown` until the first result.
    #[must_use]
    pub fn status_name(&self) -> &'static str {
        self.status.map_or("unknown", CheckStatus::as_str)
    }

    /// Applies a result, subject to the check's thresholds. Unlike in a health check, a warning counts as a failure,
    /// because it removes the tag. Exit code 1, the usual way for a command to say no, is a warning.
    pub(super) fn record(&mut self, result: CheckStatus, output: String) {
        let thresholds = &self.definition.check().thresholds;
        let counted = match result {
            CheckStatus::Passing => CheckStatus::Passing,
            CheckStatus::Warning | CheckStatus::Critical => CheckStatus::Critical,
        };
        if self.streak.step(counted, thresholds).is_some() {
            self.status = Some(result);
            self.output = output;
        }
    }
}

/// The tag checks of all services that have any.
#[derive(Debug, Default)]
pub(super) struct TagCheckTable {
    services: ById<Vec<TagCheckState>>,
    len: usize,
}

impl TagCheckTable {
    /// Replaces the tag checks of a service. A tag that had a check before keeps its status, so that a reload does not
    /// interrupt it.
    pub(super) fn replace(&mut self, service_id: &str, checks: &[TagCheck]) {
        let before = self.services.remove(service_id).unwrap_or_default();
        self.len = self.len - before.len() + checks.len();
        if checks.is_empty() {
            return;
        }
        let state = |check: &TagCheck| {
            let mut old = before.iter().filter(|old| old.status.is_some());
            let old = old.find(|old| old.definition.tag() == check.tag());
            let unknown = ResultStreak::unknown(&check.check().thresholds);
            TagCheckState {
                definition: check.clone(),
                status: old.and_then(|old| old.status),
                output: old.map(|old| old.output.clone()).unwrap_or_default(),
                streak: old.map_or(unknown, |old| old.streak),
            }
        };
        self.services
            .insert(service_id, checks.iter().map(state).collect());
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn of(&self, service_id: &str) -> &[TagCheckState] {
        self.services.get(service_id).map_or(&[], Vec::as_slice)
    }

    /// Returns the state of the tag check with exactly this definition.
    pub(super) fn state_mut(&mut self, check: &CheckDefinition) -> Option<&mut TagCheckState> {
        let mut states = self.services.get_mut(&check.service_id)?.iter_mut();
        states.find(|state| **state.definition.check() == *check)
    }

    pub(super) fn service_ids(&self) -> impl Iterator<Item = &String> {
        self.services.keys()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &TagCheckState> {
        self.services.values().flatten()
    }
}
