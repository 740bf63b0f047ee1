//! Anomalies between a gateway and its clients: failed handshakes, its own answers, and routes that take requests away.
//!
//! Some clients on the internet always fail. That is a finding only if their requests were forwarded before, or if no client
//! is served and the reason points to the gateway's configuration.

use weft_base::ShellCommand;
use weft_proto::traffic_names::{CLIENTS, UNKNOWN_DESTINATION, is_service};

use super::history::{CallHistory, HISTORY_STEPS, most_frequent, redirects};
use super::{AnomalyKind, TrafficAnomaly, TrafficFacts, series, share};
use crate::failure_cause::client_failure;

/// Reasons that stray clients do not cause.
const CONFIGURATION_REASONS: [&str; 4] = [
    "gateway.proxy_protocol",
    "gateway.tls",
    "proxy.limit",
    "proxy.handshakes",
];
/// In the detail of a failed handshake if the served chain is incomplete.
const NO_INTERMEDIATE: &str = "no intermediate";
/// Reasons of a gateway's own answers that any client can cause.
const OWN_ANSWERS: [&str; 4] = [
    "gateway.no_route",
    "gateway.misdirected",
    "http.head_too_large",
    "proxy.wrong_protocol",
];

/// The anomaly that keeps all clients of a gateway from being served.
pub(super) fn of_gateway(facts: &TrafficFacts<'_>, gateway: &str) -> Option<TrafficAnomaly> {
    let calls: Vec<_> = facts
        .calls_of(gateway)
        .iter()
        .filter(|call| is_service(call.destination))
        .copied()
        .collect();
    let mut served = CallHistory::sum(&calls);
    served.source = gateway;
    series::is_idle(&served.requests())
        .then(|| handshakes(facts, &served).or_else(|| own_answers(facts, &served)))?
}

/// The anomaly that takes the requests of one service, while the gateway may serve others.
pub(super) fn of_call(facts: &TrafficFacts<'_>, call: &CallHistory<'_>) -> Option<TrafficAnomaly> {
    handshakes(facts, call)
        .or_else(|| own_answers(facts, call))
        .or_else(|| taken_over(facts, call))
}

/// Such as ` for web`; nothing for all services of a gateway.
fn for_service(served: &CallHistory<'_>) -> String {
    match served.destination {
        "" => String::new(),
        service => format!(" for {service}"),
    }
}

fn handshakes(facts: &TrafficFacts<'_>, served: &CallHistory<'_>) -> Option<TrafficAnomaly> {
    let gateway = served.source;
    let clients = facts
        .calls_to(gateway)
        .iter()
        .find(|call| call.source == CLIENTS)?;
    let recent = clients.counts_since(HISTORY_STEPS as usize - 3);
    let (reason, _) = most_frequent(recent.flat_map(|counts| &counts.reasons))?;
    let failed = clients.with_reason(reason);
    let nobody_is_served = served.destination.is_empty() && series::is_sustained(&failed);
    let shift = series::shift(&served.requests(), &failed);
    let shift = shift.filter(|shift| {
        facts.is_credible(served, *shift) || (nobody_is_served && shift.good_before > 1)
    });
    // One connection carries many requests, so failed handshakes can be far fewer than the requests that are lost.
    let stop =
        series::stop(&served.requests()).filter(|stop| series::has_begun_at(&failed, stop.onset));
    let onset = shift
        .map(|shift| shift.onset)
        .or(stop.map(|stop| stop.onset));
    let example = facts
        .sample(clients, reason)
        .map_or("", |sample| &sample.detail);
    let is_misconfigured = CONFIGURATION_REASONS.contains(&reason.as_str())
        || (reason == "tls.refused_by_peer" && example.contains(NO_INTERMEDIATE));
    if onset.is_none() && !(nobody_is_served && is_misconfigured) {
        return None;
    }
    let percent = shift.map_or(100, |shift| shift.percent);
    Some(TrafficAnomaly {
        is_outage: percent == 100,
        detail: format!(
            "{} connections to the gateway {gateway}{} fail: {}",
            share(percent),
            for_service(served),
            client_failure(reason, example)
        ),
        remedy: handshake_remedy(gateway, reason, example),
        ..facts.anomaly(AnomalyKind::Handshakes, served, onset)
    })
}

fn handshake_remedy(gateway: &str, reason: &str, example: &str) -> String {
    match reason {
        _ if example.contains(NO_INTERMEDIATE) => "append the intermediate certificates to the \
                                                   certificate (the full chain), or make the \
                                                   clients trust its issuer"
            .to_owned(),
        "tls.refused_by_peer" | "tls.closed" => {
            format!("give {gateway} a valid certificate from a CA that its clients trust")
        }
        "gateway.certificate_name" => {
            format!("add a certificate for that name to the listener of {gateway}")
        }
        "gateway.proxy_protocol" => format!(
            "use the PROXY protocol on both sides or on neither: in the load balancer, and with \
             proxy_protocol and trusted_proxies in the registration of {gateway}"
        ),
        "tls.not_tls" | "gateway.unexpected_tls" => format!(
            "use TLS on both sides or on neither: in the clients or their load balancer, and in \
             the listener of {gateway}"
        ),
        "tls.no_certificate" | "tls.handshake" => format!(
            "compare the TLS versions, cipher suites and client CA of the listener of {gateway} \
             with those of its clients"
        ),
        reason => format!("weft explain {reason}"),
    }
}

fn own_answers(facts: &TrafficFacts<'_>, served: &CallHistory<'_>) -> Option<TrafficAnomaly> {
    let gateway = served.source;
    let unrouted = facts
        .calls_of(gateway)
        .iter()
        .find(|call| call.destination == UNKNOWN_DESTINATION)?;
    let shift_to = |answers: Vec<u64>| {
        series::shift(&served.requests(), &answers)
            .filter(|shift| facts.is_credible(served, *shift))
    };
    let refusal = OWN_ANSWERS.iter().find_map(|reason| {
        let shift = shift_to(unrouted.with_reason(reason))?;
        let answer = match facts.sample(unrouted, reason) {
            Some(sample) if sample.status > 0 => {
                format!("status {}: {}", sample.status, sample.detail)
            }
            _ => format!("an error ({reason})"),
        };
        Some((
            shift,
            answer,
            format!(
                "compare the host names and paths of the routes of {gateway} with those that \
                 clients use"
            ),
        ))
    });
    let (shift, answer, remedy) = refusal.or_else(|| {
        let shift = shift_to(unrouted.series(redirects)).filter(|shift| {
            shift.percent == 100 && (served.destination.is_empty() || facts.is_expected(served))
        })?;
        let remedy = format!(
            "check the redirects of {gateway}; a load balancer that terminates TLS must send \
             X-Forwarded-Proto and be in trusted_proxies"
        );
        Some((
            shift,
            "a redirect, and forwards none: this looks like a redirect loop".to_owned(),
            remedy,
        ))
    })?;
    Some(TrafficAnomaly {
        is_outage: shift.percent == 100,
        detail: format!(
            "the gateway {gateway} now answers {} requests{} with {answer}",
            share(shift.percent),
            for_service(served)
        ),
        remedy,
        ..facts.anomaly(AnomalyKind::Routing, served, Some(shift.onset))
    })
}

/// A route to the service still exists, but another one wins since a change.
fn taken_over(facts: &TrafficFacts<'_>, call: &CallHistory<'_>) -> Option<TrafficAnomaly> {
    let gateway = call.source;
    let service = call.destination;
    let requests = call.requests();
    if !series::is_idle(&requests) || !facts.is_expected(call) {
        return None;
    }
    let mut others = facts
        .calls_of(gateway)
        .iter()
        .filter(|other| is_service(other.destination) && other.destination != service);
    others.find_map(|other| {
        let shift = series::shift(&requests, &other.requests())
            .filter(|shift| shift.percent == 100 && facts.is_credible(call, *shift))?;
        let change = facts
            .change_before(call, shift.onset)
            .filter(|change| change.name.contains("-route/"))?;
        let winner = if (facts.shows_service)(other.destination) {
            other.destination
        } else {
            "another service"
        };
        // An edit of the service's own route may be meant to move its requests.
        let is_own_route = change.before.contains(&format!("{service:?}"));
        Some(TrafficAnomaly {
            is_outage: !is_own_route,
            detail: format!(
                "the gateway {gateway} now sends the requests for {service} to {winner}, whose \
                 route takes precedence"
            ),
            remedy: facts.review_command(call, shift.onset).unwrap_or_else(|| {
                ShellCommand::new("weft explain call")
                    .arg(gateway)
                    .arg(service)
                    .into()
            }),
            ..facts.anomaly(AnomalyKind::Routing, call, Some(shift.onset))
        })
    })
}
