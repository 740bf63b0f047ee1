//! The leader's in-memory state for each certificate.

use std::time::Duration;

use weft_catalog::config_entry::acme::AcmeCertificate;
use weft_proto::v1;

use super::renewal_info::RenewalInfoTimer;
use super::schedule;

/// The part of a certificate's state that is not replicated. It is reset on a leader change.
pub(super) struct TrackedCertificate {
    /// Profile to assume if the record has no profile, which is the case before cluster version 7.
    ///
    /// Set to the entry's profile when this leader first sees the entry or obtains a certificate for it. An upgrade
    /// therefore triggers no order, but a later profile change does trigger one.
    pub(super) assumed_profile: String,
    pub(super) renewal_info: RenewalInfoTimer,
    /// Time at which a new certificate was first needed, in Unix milliseconds.
    due_since_millis: Option<u64>,
}

impl TrackedCertificate {
    pub(super) fn new(settings: &AcmeCertificate) -> Self {
        Self {
            assumed_profile: settings.profile.clone(),
            renewal_info: RenewalInfoTimer::default(),
            due_since_millis: None,
        }
    }

    /// Returns how long a new certificate has been overdue at `now`, or `None` if no certificate is needed.
    ///
    /// A scheduled renewal is measured from the time in the record. A changed entry or a manually requested renewal is
    /// measured from the first call that observes it.
    pub(super) fn update_overdue(
        &mut self,
        settings: &AcmeCertificate,
        state: &v1::AcmeState,
        now: u64,
    ) -> Option<Duration> {
        if !schedule::needs_order(settings, state, &self.assumed_profile, now) {
            self.due_since_millis = None;
            return None;
        }
        let noticed = *self.due_since_millis.get_or_insert(now);
        let scheduled = state.certificate.as_ref().map(|_| state.renew_at_millis);
        let since = scheduled.map_or(noticed, |scheduled| scheduled.min(noticed));
        Some(Duration::from_millis(now.saturating_sub(since)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overdue_time_starts_at_scheduled_or_requested_renewal() {
        let settings = AcmeCertificate::default();
        let mut state = v1::AcmeState {
            certificate: Some(v1::AcmeIssuedCertificate {
                keys: vec![v1::SealedKey::default()],
                ..v1::AcmeIssuedCertificate::default()
            }),
            renew_at_millis: 100_000,
            // The retry backoff must not hide a failing renewal.
            retry_at_millis: u64::MAX,
            ..v1::AcmeState::default()
        };
        let mut tracked = TrackedCertificate::new(&settings);
        for (seconds, wants_renewal, expected) in [
            (10, false, None),
            (20, true, Some(0)),
            (50, true, Some(30)),
            (60, false, None),
            (170, false, Some(70)),
        ] {
            state.wants_renewal = wants_renewal;
            let overdue = tracked.update_overdue(&settings, &state, seconds * 1_000);
            assert_eq!(overdue, expected.map(Duration::from_secs), "{seconds}");
        }
    }
}
