//! ACME Renewal Information (ARI), with which the CA suggests when to renew a certificate and when to poll again.
//!
//! See RFC 9773, §4.2 and §4.3.

use std::ops::Range;
use std::time::Duration;

use weft_base::Backoff;
use weft_catalog::config_entry::acme::AcmeCertificate;
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::CertificateOrders;
use super::client::DirectoryClient;
use super::failure::{AcmeFailure, KeptProgress};
use super::order::certificate_id;
use super::record::CertificateRecord;

/// Bounds on the polling interval that the CA can set with `Retry-After` (§4.3.2).
const INTERVAL_MIN: Duration = Duration::from_secs(60);
const INTERVAL_MAX: Duration = Duration::from_secs(24 * 3_600);
/// Polling interval after a long-term error, such as a CA that does not support renewal information (§4.3.3).
const INTERVAL_DEFAULT: Duration = Duration::from_secs(6 * 3_600);
/// Number of retries after which a temporary error counts as a long-term error.
const RETRIES_MAX: u32 = 4;
const RETRY_BACKOFF: Backoff = Backoff::new(INTERVAL_MIN, INTERVAL_DEFAULT);
/// Limits postponing a renewal to the first 90 % of the validity period, which leaves time to retry and to alert.
const VALIDITY_RESERVE_DIVISOR: u64 = 10;

/// Schedules the requests for a certificate's renewal information. A default timer is due immediately.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RenewalInfoTimer {
    /// Time of the next request, on the monotonic clock.
    next_request: Duration,
    retries: u32,
}

/// The result of a request for renewal information.
#[derive(Clone, Copy, Debug)]
enum RenewalInfoOutcome {
    /// The request succeeded. Contains the interval from `Retry-After`.
    Success(Duration),
    TemporaryError,
    LongTermError,
}

impl RenewalInfoTimer {
    pub(super) fn is_due(&self, now: Duration) -> bool {
        now >= self.next_request
    }

    /// Schedules the next request. `busy_for` is the delay requested by an overloaded CA.
    fn restart(&mut self, outcome: RenewalInfoOutcome, busy_for: Option<Duration>, now: Duration) {
        let retries = std::mem::take(&mut self.retries);
        let interval = match outcome {
            RenewalInfoOutcome::Success(interval) => interval,
            RenewalInfoOutcome::TemporaryError if retries < RETRIES_MAX => {
                self.retries = retries + 1;
                RETRY_BACKOFF.pause_after(retries)
            }
            RenewalInfoOutcome::TemporaryError | RenewalInfoOutcome::LongTermError => {
                INTERVAL_DEFAULT
            }
        };
        let interval = interval.max(busy_for.unwrap_or_default());
        self.next_request = now + interval.clamp(INTERVAL_MIN, INTERVAL_MAX);
    }
}

impl CertificateOrders<'_> {
    /// Moves the renewal into the window that the CA suggests, and schedules the next request.
    pub(super) async fn update_renewal_time(
        &self,
        settings: &AcmeCertificate,
        record: &mut CertificateRecord<'_>,
    ) {
        let client = self.directory_client(settings).await;
        let result = match &client {
            Ok(client) => self.apply_renewal_info(settings, client, record).await,
            Err(failure) => Err(failure.clone()),
        };
        let client = client.ok();
        let outcome = result.unwrap_or_else(|failure| {
            tracing::debug!(
                acme.certificate = %record.name,
                error = %failure.message,
                "no renewal information"
            );
            let status = client.as_ref().and_then(DirectoryClient::last_status);
            let was_not_saved = failure.kept == KeptProgress::Superseded;
            if was_not_saved || status.is_none_or(|status| status.is_server_error()) {
                RenewalInfoOutcome::TemporaryError
            } else {
                RenewalInfoOutcome::LongTermError
            }
        });
        let busy_for = client.as_ref().and_then(DirectoryClient::retry_after);
        let now = self.server.clock.monotonic();
        if let Some(tracked) = self.tracked.lock().get_mut(&record.name) {
            tracked.renewal_info.restart(outcome, busy_for, now);
        }
    }

    async fn apply_renewal_info(
        &self,
        settings: &AcmeCertificate,
        client: &DirectoryClient,
        record: &mut CertificateRecord<'_>,
    ) -> Result<RenewalInfoOutcome, AcmeFailure> {
        let Some(issued) = &record.state.certificate else {
            return Ok(RenewalInfoOutcome::LongTermError);
        };
        let account = self.known_account(settings, client, &record.state).await?;
        let (Some(account), Some(id)) = (account, certificate_id(&issued.chain)) else {
            return Ok(RenewalInfoOutcome::LongTermError);
        };
        let (info, interval) = account.renewal_info(&id).await?;
        let [start, end] = [info.suggested_window.start, info.suggested_window.end]
            .map(|time| u64::try_from(time.unix_timestamp()).unwrap_or_default() * 1_000);
        let planned = record.state.renew_at_millis;
        let Some(suggested) = suggested_renewal(issued, start..end, planned, record.now()) else {
            let why = "the suggested renewal window does not end after its start";
            return Err(AcmeFailure::new("acme.refused", why, KeptProgress::Order));
        };
        if suggested != planned {
            record.state.renew_at_millis = suggested;
            record.save().await?;
            tracing::info!(
                acme.certificate = %record.name,
                renewal = %rfc3339(UnixMillis(suggested)),
                explanation = info.explanation_url.as_deref(),
                "moved the renewal as the certificate authority suggests"
            );
        }
        Ok(RenewalInfoOutcome::Success(interval))
    }
}

/// Returns the renewal time that replaces `planned`, or `None` if the window is invalid. All times are in Unix
/// milliseconds.
fn suggested_renewal(
    issued: &v1::AcmeIssuedCertificate,
    window: Range<u64>,
    planned: u64,
    now: u64,
) -> Option<u64> {
    if window.is_empty() {
        return None;
    }
    // A renewal that is already due is not postponed, because that would hide its failures.
    if planned <= now {
        return Some(planned);
    }
    // Hash the certificate instead of using a random number, so that every leader picks the same time while renewals
    // are still spread out.
    let hash = issued
        .chain
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
    let validity = issued
        .not_after_millis
        .saturating_sub(issued.not_before_millis);
    let latest = issued.not_after_millis - validity / VALIDITY_RESERVE_DIVISOR;
    Some((window.start + hash % (window.end - window.start)).min(latest))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    /// Returns the new renewal time of a 90-day certificate that was scheduled for renewal on day 60.
    fn renewal(chain: &str, days: Range<u64>, today: u64) -> Option<u64> {
        let issued = v1::AcmeIssuedCertificate {
            chain: chain.to_owned(),
            not_after_millis: 90 * DAY,
            ..v1::AcmeIssuedCertificate::default()
        };
        suggested_renewal(
            &issued,
            days.start * DAY..days.end * DAY,
            60 * DAY,
            today * DAY,
        )
    }

    #[test]
    fn renewal_is_moved_into_suggested_window() {
        for days in [10..12, 70..72] {
            let times = ["one", "other"].map(|chain| renewal(chain, days.clone(), 1).unwrap());
            assert!(
                times.iter().all(|time| days.contains(&(time / DAY))),
                "{times:?}"
            );
            assert_ne!(times[0], times[1]);
        }
    }

    #[test]
    fn renewal_is_not_postponed_when_due_or_close_to_expiry() {
        assert_eq!(renewal("one", 70..72, 61), Some(60 * DAY));
        assert_eq!(renewal("one", 89..200, 1), Some(81 * DAY));
    }

    #[test]
    fn empty_renewal_window_is_rejected() {
        for end in [9, 10] {
            assert_eq!(renewal("one", 10..end, 1), None);
        }
    }

    /// Returns the number of seconds until the next request after each outcome.
    fn intervals(outcomes: &[RenewalInfoOutcome], busy_for: Option<Duration>) -> Vec<u64> {
        let mut timer = RenewalInfoTimer::default();
        let restart = |outcome: &RenewalInfoOutcome| {
            timer.restart(*outcome, busy_for, Duration::ZERO);
            timer.next_request.as_secs()
        };
        outcomes.iter().map(restart).collect()
    }

    #[test]
    fn polling_interval_follows_retry_after_within_bounds() {
        let outcomes = [0, 600, 43_200, 900_000]
            .map(|seconds| RenewalInfoOutcome::Success(Duration::from_secs(seconds)));
        assert_eq!(intervals(&outcomes, None), [60, 600, 43_200, 86_400]);
    }

    #[test]
    fn temporary_errors_are_retried_with_backoff() {
        let outcomes = [RenewalInfoOutcome::TemporaryError; 6];
        assert_eq!(intervals(&outcomes, None), [60, 120, 240, 480, 21_600, 60]);
        let busy_for = Some(Duration::from_secs(900));
        assert_eq!(intervals(&outcomes[..1], busy_for), [900]);
        assert_eq!(
            intervals(&[RenewalInfoOutcome::LongTermError], None),
            [21_600]
        );
    }
}
