//! The exact rules for failures that proxies record.

use super::site::{ALWAYS, NOW_MILLIS, SINCE, TestSite, http};
use crate::explanation::StepVerdict;
use crate::step_kind::COMPARISON;

fn check_ids(site: &TestSite) -> Vec<&'static str> {
    site.evaluation()
        .findings
        .iter()
        .map(|finding| finding.cause.check_id)
        .collect()
}

#[test]
fn explicit_denials_and_errors_of_gateway_clients_are_not_reported() {
    for (from, status, reason, millis, rule, is_found) in [
        ("web", 403, "intention.deny", 0, "web => stock", false),
        ("web", 403, "intention.deny", 0, "* => stock", true),
        ("edge", 404, "gateway.no_route", 0, "", false),
        ("edge", 505, "http.version", 0, "", false),
        ("edge", 401, "jwt.missing", 0, "", false),
        ("web", 401, "jwt.missing", 0, "", true),
        ("edge", 401, "jwt.issuer", 0, "", true),
        ("edge", 0, "proxy.client_gone", 20, "", false),
        ("edge", 0, "proxy.client_gone", 2_000, "", true),
    ] {
        let mut site = TestSite::idle().with(
            SINCE,
            &[http(from, "stock-1").refused(status, reason).taking(millis)],
        );
        site.reply.reports[0]
            .refusals
            .iter_mut()
            .for_each(|record| record.rule = rule.to_owned());
        assert_eq!(
            check_ids(&site),
            Vec::from_iter(is_found.then_some("calls.failing")),
            "{from} {reason} {millis} {rule}"
        );
    }
}

#[test]
fn rejections_among_successes_are_reported_by_their_own_checks() {
    for (status, reason, expected) in [
        (403, "intention.default_deny", "calls.denied"),
        (400, "proxy.wrong_protocol", "calls.protocol"),
        (429, "proxy.rate", "calls.refused"),
    ] {
        let call = http("web", "stock-1");
        let site = TestSite::idle().with(
            ALWAYS,
            &[
                call.clone().times(300),
                call.times(1).refused(status, reason),
            ],
        );
        assert_eq!(check_ids(&site), [expected]);
    }
    let mut site = TestSite::idle().with(ALWAYS, &[http("web", "stock-1")]);
    site.reply.calls[0]
        .steps
        .iter_mut()
        .for_each(|step| step.counts.as_mut().unwrap().retries = 5);
    assert_eq!(check_ids(&site), ["calls.retried"]);
}

#[test]
fn past_failure_burst_is_ignored_but_recurring_failures_are_reported() {
    for (seconds_ago, is_found) in [
        ([12, 13, 14], false),
        ([12, 13, 48], false),
        ([2, 3, 4], true),
        ([12, 30, 48], true),
    ] {
        let failing = http("web", "stock-1").refused(503, "proxy.no_endpoint");
        let mut site = TestSite::idle()
            .with(ALWAYS, &[http("web", "stock-1")])
            .with(SINCE.end - 2..SINCE.end - 1, std::slice::from_ref(&failing));
        site.reply.reports[0].refusals.clear();
        for ago in seconds_ago {
            site.record(&failing, NOW_MILLIS - ago * 1_000);
        }
        assert_eq!(!check_ids(&site).is_empty(), is_found, "{seconds_ago:?}");
    }
}

#[test]
fn three_failures_since_last_success_are_an_outage() {
    let findings = |last_success_ago: u64| {
        let mut site = TestSite::idle().with(ALWAYS, &[http("web", "stock-1")]);
        site.reply.calls[0]
            .steps
            .last_mut()
            .unwrap()
            .counts
            .as_mut()
            .unwrap()
            .last_success_millis = NOW_MILLIS - last_success_ago;
        site.record(&http("web", "stock-1").status(500), NOW_MILLIS - 2_000)
            .skipped = 2;
        site.evaluation().findings
    };
    assert_eq!(findings(1_000), []);
    let cause = &findings(3_000)[0].cause;
    assert!(
        cause.is_outage
            && cause
                .detail
                .contains("fail: the application answered with status 500"),
        "{cause:?}"
    );
}

#[test]
fn short_streak_among_frequent_failures_is_not_an_outage() {
    let failing = http("web", "orders-1").times(18).status(500);
    let mut site = TestSite::idle().with(
        ALWAYS,
        &[http("web", "orders-1").times(12), failing.clone()],
    );
    for series in &mut site.reply.calls {
        for counts in series
            .steps
            .iter_mut()
            .filter_map(|step| step.counts.as_mut())
        {
            counts.last_success_millis = counts.last_success_millis.min(NOW_MILLIS - 900);
        }
    }
    site.record(&failing, NOW_MILLIS).skipped = 3;
    site.finding(&["60 % of the requests from web to orders fail"]);
}

#[test]
fn call_that_has_just_recovered_is_explained_with_a_warning() {
    for (status, reason, check_id) in [
        (403, "intention.default_deny", "calls.denied"),
        (429, "proxy.rate", "calls.refused"),
    ] {
        let call = http("web", "orders-1");
        let mut site = TestSite::idle().with(ALWAYS, std::slice::from_ref(&call));
        site.record(&call.refused(status, reason), NOW_MILLIS - 5_000)
            .skipped = 9;
        assert_eq!(check_ids(&site), [check_id]);
        let explanation = site.explain_call("web", "orders");
        let step = explanation.steps.last().unwrap();
        assert_eq!(
            (step.kind, step.verdict),
            (COMPARISON.id, StepVerdict::Warning),
            "{explanation:#?}"
        );
    }
}
