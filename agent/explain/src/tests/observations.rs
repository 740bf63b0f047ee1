//! Faults that the catalog does not have: only calls and probes show them.

use serde_json::json;
use weft_proto::v1;

use super::world::{NOW_MILLIS, TestWorld};
use crate::{CalledPort, ExplainVerdict};

/// A probe from `web` that has ended with this reason; empty: at the application.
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

/// Four calls a second, of which the last success was so many milliseconds ago.
fn succeeded(world: &mut TestWorld, ago: u64) {
    world.traffic(0, 240, 0);
    let counts = world.observations.calls[0].steps[0].counts.as_mut();
    counts.unwrap().last_success_millis = NOW_MILLIS - ago;
}

#[test]
fn a_connection_proves_only_a_service_without_http() {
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
fn calls_that_have_stopped_do_not_work() {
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
fn the_probe_shows_what_a_client_was_waiting_for() {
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
fn a_deadline_within_a_response_is_a_failure() {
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
fn a_wrong_clock_is_named_while_open_connections_still_work() {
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
fn a_success_in_the_future_proves_nothing() {
    let mut world = probed("proxy.connect_timeout", true);
    succeeded(&mut world, 0);
    let counts = world.observations.calls[0].steps[0].counts.as_mut();
    counts.unwrap().last_success_millis += 3_600_000;
    assert_eq!(world.explain_call().verdict, ExplainVerdict::Fails);
}

#[test]
fn at_a_pod_the_most_specific_intention_of_its_names_decides_and_health_does_not() {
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
fn a_closed_port_of_a_pod_is_named_as_it_was_called() {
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
