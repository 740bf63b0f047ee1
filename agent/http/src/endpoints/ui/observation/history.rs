//! Builds queries of the agents' traffic history, and rejects times for which there is no history.

use http::StatusCode;
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::traffic::HISTORY_SECONDS;
use weft_proto::v1;

use crate::request::error::ApiError;

/// Time for which identical queries share the agents' answers.
const EPOCH_MILLIS: u64 = 10_000;

/// Returns the query for the given steps of all services.
pub(super) fn query(
    now_millis: u64,
    step_seconds: u64,
    steps: std::ops::RangeInclusive<u64>,
) -> v1::HistoryQuery {
    v1::HistoryQuery {
        step_seconds,
        from_step: *steps.start(),
        until_step: *steps.end(),
        epoch: now_millis / EPOCH_MILLIS,
        ..v1::HistoryQuery::default()
    }
}

/// Returns the start of the time for which at least one agent has a history, or `None` if no agent has one.
pub(super) fn retained_since(reply: &v1::ObserveReply) -> Option<u64> {
    let histories = reply
        .reports
        .iter()
        .filter_map(|report| report.history.as_ref());
    let oldest = histories
        .map(|history| history.oldest_millis)
        .filter(|oldest| *oldest > 0)
        .min()?;
    Some(oldest.max(reply.now_millis.saturating_sub(HISTORY_SECONDS * 1_000)))
}

/// Returns an error that states the retained range, unless `at_millis` lies within that range.
pub(super) fn require_retained(reply: &v1::ObserveReply, at_millis: u64) -> Result<(), ApiError> {
    // The error states the range in whole seconds, so each of those seconds must be accepted.
    let range = match retained_since(reply).map(|since| since / 1_000 * 1_000) {
        // The reply can be older than the request, because identical queries share their answers.
        Some(since) if (since..=reply.now_millis + EPOCH_MILLIS).contains(&at_millis) => {
            return Ok(());
        }
        Some(since) => format!(
            "the traffic history reaches from {} to {}",
            timestamp(since),
            timestamp(reply.now_millis)
        ),
        None if reply
            .reports
            .iter()
            .any(|report| report.keeps_history && report.history.is_none()) =>
        {
            let text = "the agents did not send their traffic history in time; try again";
            return Err(ApiError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "observation.unavailable",
                text,
            ));
        }
        None => "no agent has a traffic history yet; \
                 agents of version 0.3 or later record it while they run a proxy"
            .to_owned(),
    };
    let text = format!("there is no traffic for {}: {range}", timestamp(at_millis));
    Err(ApiError::bad_request("history.out_of_range", text))
}

fn timestamp(millis: u64) -> String {
    rfc3339(UnixMillis(millis / 1_000 * 1_000)).replace(".000Z", "Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_history_is_not_reported_as_absent() {
        let late = v1::NodeReport {
            keeps_history: true,
            ..v1::NodeReport::default()
        };
        let reply = v1::ObserveReply {
            reports: vec![late],
            ..v1::ObserveReply::default()
        };
        let error = format!("{:?}", require_retained(&reply, 0).unwrap_err());
        assert!(error.contains("try again"), "{error}");
    }

    #[test]
    fn range_begins_with_oldest_history_but_at_most_one_day_ago() {
        const HOUR: u64 = 3_600_000;
        let since = |oldest: &[u64]| {
            let reports = oldest.iter().map(|hours| v1::NodeReport {
                history: Some(v1::NodeHistory {
                    oldest_millis: hours * HOUR,
                    ..v1::NodeHistory::default()
                }),
                ..v1::NodeReport::default()
            });
            let reply = v1::ObserveReply {
                reports: reports.collect(),
                now_millis: 100 * HOUR,
                ..v1::ObserveReply::default()
            };
            retained_since(&reply).map(|millis| millis / HOUR)
        };
        assert_eq!(
            [since(&[0, 95, 90]), since(&[70]), since(&[0]), since(&[])],
            [Some(90), Some(76), None, None]
        );
    }
}
