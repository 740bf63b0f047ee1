//! Tests for faults that are visible only in traffic and probes, not in the catalog.

use serde_json::json;
use weft_proto::v1;

use super::world::{NOW_MILLIS, TestWorld};
use crate::{CalledPort, ExplainVerdict};

/// Builds a world with a probe from `web` that failed with `reason`. If `reason` is empty, the probe reached the
/// application.
fn probed(reason: &str, uses_http: bool) -> TestWorld {
    let mut world = TestWorld::healthy();
    let attempt = v1::ObservedRequest {
        outbound: true,
        reason: reason.to_owned(),
        progress: if reason.is_empty() { "last_byte" } else { "" }.to_owned(),
        upstream: "10.0.0.2:21000".to_owned(),
        ..v1::ObservedRequest::default()
    };
    world.observations.reports[0].probes.push(v1::ProbeResult {
        began_millis: NOW_MILLIS - 500,
        attempts: vec![attempt],
        uses_http,
        ..v1::ProbeResult::default()
    });
    world
}

/// Adds 240 successful calls, the last of which ended `ago` milliseconds ago.
fn succeeded(world: &mut TestWorld, ago: u64) {
    world.traffic(0, 240, 0);
    let counts = world.observations.calls[0].steps[0].counts.as_mut();
    counts.unwrap().last_success_millis = NOW_MILLIS - ago;
}

#[test]
fn successful_probe_confirms_tcp_service_but_not_http_service() {
    assert_eq!(
        probed("", false).explain_call().verdict,
        ExplainVerdict::Works
    );
    assert_eq!(
        probed("", true).explain_call().verdict,
        ExplainVerdict::Unknown
    );
}

#[test]
fn verdict_is_unknown_when_last_success_is_stale() {
    for (ago, verdict) in [
        (200, ExplainVerdict::Works),
        (6_000, ExplainVerdict::Unknown),
    ] {
        let mut world = probed("", true);
        succeeded(&mut world, ago);
        assert_eq!(world.explain_call().verdict, verdict, "{ago}");
    }
}

#[test]
fn probe_result_identifies_cause_of_client_timeout() {
    for (reason, step, words) in [
        ("", "application", "is slow"),
        (
            "probe.application_silent",
            "application",
            "does not respond",
        ),
        (
            "probe.proxy_silent",
            "proxies",
            "does not respond to the TLS handshake",
        ),
        ("probe.packet_loss", "connection", "loses packets"),
        ("proxy.connect_timeout", "connection", "cannot connect"),
    ] {
        let mut world = probed(reason, true);
        succeeded(&mut world, 6_000);
        for _ in 0..3 {
            let request = world.fails("web-proxy", "proxy.client_gone");
            request.status = 0;
            request.took_micros = 900_000;
            request.progress = "sent".to_owned();
        }
        let explanation = world.explain_call();
        let cause = explanation.cause().unwrap();
        assert!(
            cause.kind == step && cause.text.contains(words),
            "{reason}: {explanation:#?}"
        );
        assert_eq!(explanation.verdict, ExplainVerdict::Fails, "{reason}");
    }
}

#[test]
fn deadline_exceeded_mid_response_is_reported_as_failure() {
    let mut world = probed("", true);
    succeeded(&mut world, 6_000);
    for _ in 0..3 {
        let request = world.fails("web-proxy", "proxy.client_gone");
        request.status = 504;
        request.progress = "first_byte".to_owned();
    }
    let explanation = world.explain_call();
    assert_eq!(explanation.verdict, ExplainVerdict::Fails);
    assert!(
        explanation.cause().unwrap().text.contains("deadline"),
        "{explanation:#?}"
    );
}

#[test]
fn clock_skew_is_reported_even_while_calls_succeed() {
    let mut world = probed("", true);
    succeeded(&mut world, 200);
    world.observations.reports[1].clock_ahead_millis = -7_200_000;
    let explanation = world.explain_call();
    assert!(
        explanation.summary.contains("n2 is 2h0m0s behind"),
        "{explanation:#?}"
    );
}

#[test]
fn success_with_future_timestamp_is_ignored() {
    let mut world = probed("proxy.connect_timeout", true);
    succeeded(&mut world, 0);
    let counts = world.observations.calls[0].steps[0].counts.as_mut();
    counts.unwrap().last_success_millis += 3_600_000;
    assert_eq!(world.explain_call().verdict, ExplainVerdict::Fails);
}

#[test]
fn direct_pod_call_uses_most_specific_intention_and_ignores_health() {
    for (source, verdict) in [("*", ExplainVerdict::Works), ("web", ExplainVerdict::Fails)] {
        let mut world = probed("", false);
        world.port = Some(CalledPort {
            guards: vec!["spare".to_owned(), "db".to_owned()],
            ..CalledPort::default()
        });
        world.check("db", "critical", "the pod is not ready");
        world.entry(json!({"Kind": "service-intentions", "Name": "spare", "Sources": [{"Name": "web", "Action": "allow"}]}));
        world.entry(json!({"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": source, "Action": "deny"}]}));
        let explanation = world.explain_call();
        assert_eq!(explanation.verdict, verdict, "{explanation:#?}");
    }
}

#[test]
fn closed_pod_port_is_reported_with_queried_label() {
    let mut world = probed("proxy.no_application", false);
    let label = "port 6000 of the Service shop/db";
    world.port = Some(CalledPort {
        label: label.to_owned(),
        ..CalledPort::default()
    });
    let explanation = format!("{:?}", world.explain_call());
    assert!(
        explanation.contains(&format!("does not accept connections at {label}")),
        "{explanation}"
    );
}
