//! Decides when a certificate is ordered, renewed or retried. All functions are pure: the caller passes in the time.
//!
//! See RFC 9773 (renewal information) and the rate limits of Let's Encrypt.

use std::time::Duration;

use weft_catalog::config_entry::acme::AcmeCertificate;
use weft_proto::v1;

/// Backoff after the first failure. The backoff grows so that there are at most five attempts per hour, which is the
/// Let's Encrypt limit on failed validations per host name.
const FIRST_PAUSE: Duration = Duration::from_secs(60);
const PAUSE_GROWTH: u32 = 3;
const PAUSE_MAX: Duration = Duration::from_secs(6 * 3_600);

/// Returns `true` if a new certificate is needed at `now` (Unix milliseconds), ignoring any retry backoff.
///
/// `assumed_profile` is used if the certificate's record has no profile.
pub(super) fn needs_order(
    settings: &AcmeCertificate,
    state: &v1::AcmeState,
    assumed_profile: &str,
    now: u64,
) -> bool {
    let matches_entry = |issued: &v1::AcmeIssuedCertificate| {
        issued.hostnames == settings.hostnames
            && issued.directory == settings.directory
            && issued.profile.as_deref().unwrap_or(assumed_profile) == settings.profile
            && !issued.keys.is_empty()
    };
    state.wants_renewal
        || state.order.is_some()
        || now >= state.renew_at_millis
        || !state.certificate.as_ref().is_some_and(matches_entry)
}

/// Returns the backoff after the given number of consecutive failures.
pub(super) fn pause(failures: u32) -> Duration {
    let growth = PAUSE_GROWTH.saturating_pow(failures.saturating_sub(1));
    FIRST_PAUSE.saturating_mul(growth).min(PAUSE_MAX)
}

/// Returns the renewal time, at which a third of the validity period remains. All times are in Unix milliseconds.
pub(super) const fn renewal_time(not_before: u64, not_after: u64) -> u64 {
    not_after.saturating_sub(not_after.saturating_sub(not_before) / 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    fn settings(profile: &str) -> AcmeCertificate {
        AcmeCertificate {
            hostnames: vec!["api.shop.example".to_owned()],
            directory: "https://ca.example/directory".to_owned(),
            profile: profile.to_owned(),
            ..AcmeCertificate::default()
        }
    }

    fn issued(profile: Option<&str>) -> v1::AcmeState {
        let settings = settings("");
        v1::AcmeState {
            certificate: Some(v1::AcmeIssuedCertificate {
                hostnames: settings.hostnames,
                directory: settings.directory,
                keys: vec![v1::SealedKey::default()],
                profile: profile.map(str::to_owned),
                ..v1::AcmeIssuedCertificate::default()
            }),
            renew_at_millis: 60 * DAY,
            ..v1::AcmeState::default()
        }
    }

    #[test]
    fn order_is_needed_when_certificate_is_missing_due_or_changed() {
        let settings = settings("");
        let issued = issued(Some(""));
        assert!(needs_order(&settings, &v1::AcmeState::default(), "", DAY));
        assert!(!needs_order(&settings, &issued, "", DAY));
        assert!(needs_order(&settings, &issued, "", 60 * DAY));
        let mut other = settings.clone();
        other.hostnames.push("www.shop.example".to_owned());
        assert!(needs_order(&other, &issued, "", DAY));
        let unfinished = v1::AcmeState {
            order: Some(v1::AcmeOrder::default()),
            ..issued
        };
        assert!(needs_order(&settings, &unfinished, "", DAY));
    }

    #[test]
    fn order_is_needed_only_when_profile_changes() {
        for (recorded, assumed, wanted, expected) in [
            (Some(""), "shortlived", "shortlived", true),
            (Some("shortlived"), "", "", true),
            (Some("shortlived"), "", "shortlived", false),
            (None, "shortlived", "shortlived", false),
            (None, "", "", false),
            (None, "", "shortlived", true),
        ] {
            let found = needs_order(&settings(wanted), &issued(recorded), assumed, DAY);
            assert_eq!(found, expected, "{recorded:?} {assumed:?} {wanted:?}");
        }
    }

    #[test]
    fn backoff_allows_at_most_five_attempts_per_hour() {
        let mut at = Duration::ZERO;
        let mut attempts = 1;
        for failures in 1..20 {
            at += pause(failures);
            attempts += u32::from(at < Duration::from_secs(3_600));
        }
        assert_eq!(attempts, 5);
        assert_eq!([pause(1), pause(u32::MAX)], [FIRST_PAUSE, PAUSE_MAX]);
    }

    #[test]
    fn renewal_is_scheduled_at_two_thirds_of_validity() {
        assert_eq!(renewal_time(0, 90 * DAY), 60 * DAY);
    }
}
