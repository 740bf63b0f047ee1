//! Canary state transitions that are caused by an operator's request or by a rejected write.
//!
//! The functions return the updated entry, and the caller stores it.

use weft_base::ShellCommand;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::decide::{advanced, rollback_abandoned, rolled_back};
use super::split::FULL_SHARE;
use super::{CanaryEntry, CanaryState};
use crate::refusal::conflict;

/// An operator's request to change a running canary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CanaryChange {
    /// Hold the current traffic share until the canary is resumed.
    Pause,
    Resume,
    /// Advance to the next step immediately, without waiting for the step's duration or minimum request count.
    Promote,
    /// Like [`Self::Promote`], but advance directly to the last step.
    PromoteFully,
    /// Roll all traffic back to the baseline version.
    Abort,
}

/// Applies an operator's change and returns the updated canary entry.
///
/// # Errors
///
/// Fails if the canary has ended, or if it is promoted while a traffic share change is pending.
pub fn change_canary(
    service: &str,
    canary: &CanaryEntry,
    change: CanaryChange,
    now: UnixMillis,
) -> Result<CanaryEntry, v1::Refusal> {
    if !canary.is_active() {
        let text = format!(
            "the canary of {service} has ended: {}. Start a new canary with `{}`",
            canary.message,
            ShellCommand::new("weft canary start").arg(service)
        );
        return Err(conflict("canary.ended", text));
    }
    let with_state = |state: CanaryState| CanaryEntry {
        state: state.as_str().to_owned(),
        ..canary.clone()
    };
    let promoted = || {
        if canary.pending {
            let text = format!(
                "the traffic share of {} is being changed: retry in a second",
                canary.target.label(service)
            );
            return Err(conflict("canary.pending", text));
        }
        let running = with_state(CanaryState::Running);
        Ok(advanced(service, &running, canary.counted.clone(), now))
    };
    match change {
        CanaryChange::Pause => Ok(with_state(CanaryState::Paused)),
        CanaryChange::Resume => Ok(with_state(CanaryState::Running)),
        CanaryChange::Promote => promoted(),
        CanaryChange::PromoteFully if canary.share.hundredths == FULL_SHARE => promoted(),
        CanaryChange::PromoteFully => {
            let mut next = promoted()?;
            next.step = u32::try_from(canary.steps.len()).unwrap_or(u32::MAX);
            next.share.hundredths = FULL_SHARE;
            Ok(next)
        }
        CanaryChange::Abort => {
            let message = "requested by a user".to_owned();
            Ok(rolled_back(
                canary,
                CanaryState::Aborted,
                "canary.aborted",
                message,
                now,
            ))
        }
    }
}

/// Returns the updated canary entry after the servers have rejected a write of its splitter or resolver.
#[must_use]
pub fn refuse_write(canary: &CanaryEntry, refusal: &v1::Refusal, now: UnixMillis) -> CanaryEntry {
    let text = format!(
        "the traffic shares could not be changed: {}",
        refusal.message
    );
    if canary.is_active() {
        rolled_back(canary, CanaryState::Failed, "canary.refused", text, now)
    } else {
        rollback_abandoned(canary, &text)
    }
}
