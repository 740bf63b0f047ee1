//! Faults between a gateway and its clients, and traffic that stops.

use weft_proto::traffic_names::{CLIENTS, UNKNOWN_DESTINATION};

use super::site::{BEFORE, Flow, SINCE, TestSite, http};

/// Returns a site in which the gateway no longer forwards requests to `web`.
fn instead(flows: &[Flow]) -> TestSite {
    TestSite::idle()
        .with(BEFORE, &[http("edge", "web"), http("web", "orders-1")])
        .with(SINCE, flows)
}

#[test]
fn single_fault_produces_exactly_one_finding() {
    let handshake = |reason| [http(CLIENTS, "edge").refused(0, reason)];
    let unrouted = http("edge", UNKNOWN_DESTINATION);
    for (site, is_outage, words) in [
        (
            instead(&handshake("tls.not_tls")),
            true,
            "all connections to the gateway edge fail",
        ),
        (
            TestSite::idle().with(SINCE, &handshake("gateway.proxy_protocol")),
            true,
            "PROXY protocol",
        ),
        (
            instead(&handshake("tls.refused_by_peer")),
            true,
            "rejects the gateway's certificate",
        ),
        (
            instead(&[unrouted.clone().refused(404, "gateway.no_route")]),
            true,
            "answers all requests with status 404",
        ),
        (instead(&[unrouted.status(308)]), true, "redirect loop"),
        (
            instead(&[http("edge", "blog")]).with_entry("http-route/blog"),
            true,
            "for web to blog",
        ),
        (
            instead(&[http("edge", "secret")]).with_entry("http-route/blog"),
            true,
            "for web to another service",
        ),
        (instead(&[]), false, "requests for web stopped arriving"),
        (
            instead(&[http("edge", "web")]),
            false,
            "web stopped calling orders 1m14s ago, after about 120 requests per minute",
        ),
        (
            instead(&[http("edge", "web").refused(503, "proxy.connect")]),
            true,
            "all requests from edge to web fail",
        ),
    ] {
        assert_eq!(site.finding(&[words]).is_outage(), is_outage, "{words}");
    }
}

#[test]
fn change_makes_up_for_small_baseline() {
    let site = || {
        TestSite::idle()
            .with(BEFORE.end - 1..BEFORE.end, &[http("edge", "web").times(1)])
            .with(SINCE, &[http("edge", "web").times(4).status(404)])
    };
    assert_eq!(site().evaluation().findings, []);
    site()
        .with_entry("http-route/shop")
        .finding(&["all requests from edge to web now get status 404"]);
}

#[test]
fn finding_mentions_config_change_only_if_relevant_to_call() {
    for (entry, status, expected) in [
        ("service-router/orders", 404, true),
        ("proxy-defaults/global", 503, true),
        ("service-router/db", 404, false),
        ("service-intentions/web", 404, false),
        ("http-route/blog", 404, false),
    ] {
        let site = instead(&[http("edge", "web"), http("web", "orders-1").status(status)])
            .with_entry(entry);
        assert_eq!(
            site.finding(&[]).cause.change.contains(entry),
            expected,
            "{entry}"
        );
    }
}
