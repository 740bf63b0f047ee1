//! What the leader keeps in memory about a certificate.

use std::time::Duration;

use weft_catalog::config_entry::acme::AcmeCertificate;
use weft_proto::v1;

use super::renewal_info::RenewalInfoTimer;
use super::schedule;

/// The part of a certificate's state that is not replicated. A new leader starts over.
pub(super) struct TrackedCertificate {
    /// Used if the record has no profile, as before cluster version 7. It is the entry's profile when this leader first saw
    /// the entry or last got a certificate for it, so an upgrade orders nothing, and a later change does.
    pub(super) assumed_profile: String,
    pub(super) renewal_info: RenewalInfoTimer,
    /// Since when a new certificate has been needed, in Unix milliseconds.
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

    /// Returns for how long a new certificate has been needed at `now`; `None` if none is needed.
    ///
    /// The record has the time of a scheduled renewal. A changed entry or a requested renewal counts from the first call that
    /// sees it.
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
    fn overdue_time_counts_from_the_schedule_or_from_the_request() {
        let settings = AcmeCertificate::default();
        let mut state = v1::AcmeState {
            certificate: Some(v1::AcmeIssuedCertificate {
                keys: vec![v1::SealedKey::default()],
                ..v1::AcmeIssuedCertificate::default()
            }),
            renew_at_millis: 100_000,
            // The pause between attempts does not hide a failing renewal.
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
