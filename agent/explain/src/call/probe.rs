//! Interprets the probe results for a call, and reports what could not be observed.
//!
//! Decides when a probe failure explains the failures of real calls and when the two disagree. Reasons that proxies
//! also record are explained by the `explain` function that the caller passes in.

use weft_base::counted;

use crate::explanation::{ExplainStep, StepVerdict};
use crate::facts::ClusterFacts;
use crate::observed::{ObservedFailure, ObservedTraffic};
use crate::remedy::on_node;
use crate::step_kind::{APPLICATION, CONNECTION, PROBE, PROXIES, UPSTREAM};

/// Prefix of the summary for a call with neither a known fault nor an observed success.
pub(super) const UNCONFIRMED: &str = "cannot confirm that the call works";
/// Reason IDs that do not reveal whether the network, a proxy or the application is at fault.
const SYMPTOMS: [&str; 8] = [
    "proxy.client_gone",
    "proxy.timeout",
    "proxy.tunnel_lost",
    "proxy.upstream_gone",
    "proxy.reset",
    "proxy.connect_timeout",
    "proxy.connect_waited",
    "proxy.no_endpoint",
];
/// Probe faults that do not necessarily make calls fail.
const SOFT_FAULTS: [&str; 2] = ["probe.application_silent", "probe.packet_loss"];

/// Returns the steps that explain the failures of the probe and of real calls, most specific last. `explain` builds the
/// step for one failure, and returns `None` if the current configuration does not explain that failure.
pub(super) fn observed_steps<'a>(
    traffic: &ObservedTraffic<'a>,
    explain: impl Fn(&ObservedFailure<'a>, bool) -> Option<ExplainStep>,
) -> Vec<ExplainStep> {
    let failed = || {
        traffic
            .attempts
            .iter()
            .filter(|attempt| !attempt.request.reason.is_empty())
    };
    let is_soft =
        |attempt: &ObservedFailure<'_>| SOFT_FAULTS.contains(&attempt.request.reason.as_str());
    let attempt = failed().min_by_key(|attempt| is_soft(attempt));
    let is_symptom = traffic
        .failure
        .is_some_and(|failure| SYMPTOMS.contains(&failure.request.reason.as_str()));
    let of_probe = attempt.and_then(|attempt| {
        // An application may legitimately ignore a connection that sends no request, as the probe does.
        if attempt.request.reason == SOFT_FAULTS[0] && traffic.succeeded_since_probe && !is_symptom
        {
            return None;
        }
        let mut step = explain(attempt, true)?.observed();
        let is_everywhere = failed().count() == traffic.attempts.len();
        let affects_calls = is_symptom
            || traffic
                .failure
                .is_some_and(|failure| failure.request.reason == attempt.request.reason);
        if !affects_calls && (is_soft(attempt) || traffic.succeeded_since_probe || !is_everywhere) {
            step.verdict = StepVerdict::Warning;
            if traffic.succeeded_since_probe && is_everywhere && !is_soft(attempt) {
                step.text = format!(
                    "calls succeed over open connections, but new ones fail: {}",
                    step.text
                );
            }
        }
        Some(step.partly(traffic.has_success()))
    });
    let of_calls = traffic
        .failure
        .filter(|_| !is_symptom || of_probe.is_none());
    let of_calls = of_calls
        .and_then(|failure| explain(&failure, false))
        .map(|step| step.observed().partly(traffic.most_succeed));
    of_probe.into_iter().chain(of_calls).collect()
}

/// Builds the step for a reason that only probes report. The tuple contains the service name, the endpoint's location
/// (such as `on n2`), and the endpoint's node if it is in this cluster.
pub(super) fn probe_fault(
    cluster: &ClusterFacts<'_>,
    failure: &ObservedFailure<'_>,
    service: &str,
    place: &str,
    node: Option<&str>,
) -> Option<ExplainStep> {
    let request = failure.request;
    let from = cluster.node_name(failure.node);
    let address = &request.upstream;
    let detail = &request.detail;
    let is_proxy_responsive =
        || node.is_some_and(|node| has_responsive_proxy(cluster, node, service));
    let step = match request.reason.as_str() {
        "probe.packet_loss" => CONNECTION
            .failed(format!(
                "the network loses packets between {from} and {address} {place}: {detail}"
            ))
            .with_remedy(on_node(
                format!("mtr --tcp --port {} {}", port_of(address), host_of(address)),
                &from,
            )),
        // The handshake has the first large packets, so a wrong MTU looks like a hanging proxy.
        "probe.proxy_silent" if is_proxy_responsive() => PROXIES
            .failed(format!(
                "the proxy at {address} {place} accepts connections, but does not respond to the \
                 TLS handshake, although it responds to its agent: the network {place} probably \
                 drops large packets, or the proxy has only just stalled"
            ))
            .with_remedy(on_node(format!("tracepath -n {}", host_of(address)), &from)),
        "probe.proxy_silent" => PROXIES
            .failed(format!(
                "the proxy at {address} {place} accepts connections, but does not respond to the \
                 TLS handshake"
            ))
            .with_remedy(node.map_or_else(
                || format!("check the mesh gateway at {address}, and its connection to {service}"),
                |node| cluster.at_agent("systemctl restart weft-proxy", node),
            )),
        "probe.application_silent" => APPLICATION
            .failed(format!(
                "{service} {place} accepts connections, but does not respond: its process is \
                 stopped or overloaded"
            ))
            .with_remedy(format!("restart {service} {place}")),
        "probe.local_port" => UPSTREAM
            .failed(format!(
                "programs on {from} cannot connect to {address}, where the proxy accepts calls to \
                 {service}: {detail}"
            ))
            .with_remedy(format!("allow TCP to {address} in the firewall of {from}")),
        _ => return None,
    };
    Some(step.because(&request.reason))
}

/// Returns `true` if the agent on `node` reports no problem with its proxies of `service`.
fn has_responsive_proxy(cluster: &ClusterFacts<'_>, node: &str, service: &str) -> bool {
    let proxies = cluster
        .report(node)
        .into_iter()
        .flat_map(|report| &report.proxies);
    let own = Vec::from_iter(proxies.filter(|proxy| proxy.service.eq_ignore_ascii_case(service)));
    !own.is_empty() && own.iter().all(|proxy| proxy.problems.is_empty())
}

fn port_of(address: &str) -> &str {
    address.rsplit_once(':').map_or("", |(_, port)| port)
}

fn host_of(address: &str) -> &str {
    address
        .rsplit_once(':')
        .map_or(address, |(host, _)| host.trim_matches(['[', ']']))
}

/// Builds the step that summarizes the probe's connection attempts.
pub(super) fn step(cluster: &ClusterFacts<'_>, traffic: &ObservedTraffic<'_>) -> ExplainStep {
    let Some(first) = traffic.attempts.first() else {
        return PROBE.skipped("no test connection was made");
    };
    let from = cluster.node_name(first.node);
    let all = traffic.attempts.len();
    let reached = traffic
        .attempts
        .iter()
        .filter(|attempt| attempt.request.progress == "last_byte")
        .count();
    let tried = format!("{} from {from}", counted(all, "connection"));
    match traffic
        .attempts
        .iter()
        .filter(|attempt| !attempt.request.reason.is_empty())
        .count()
    {
        0 if reached == all => PROBE.ok(format!("{tried} reached the application just now")),
        0 => PROBE.ok(format!(
            "{tried} completed the TLS handshake; that proxy does not report whether its \
             application is reachable"
        )),
        failed => PROBE.unknown(format!("{failed} of {tried} failed; see the steps above")),
    }
}

/// Returns the summary for a call with neither an observed success nor a known fault.
pub(super) fn unconfirmed_summary(
    traffic: &ObservedTraffic<'_>,
    silent_node: Option<&str>,
) -> String {
    let observation = match (silent_node, traffic.last_success) {
        (Some(node), _) => format!("the agent on {node} does not report"),
        (_, Some(0)) if traffic.client_errors > 0 && !traffic.has_outdated_failures => {
            "the application has answered every request with a status from 400 to 499".to_owned()
        }
        _ if traffic.has_outdated_failures => "no call has succeeded since the last failure, but \
                                               the settings or instances have changed since then"
            .to_owned(),
        (_, Some(1..)) => format!(
            "the last call succeeded {} s ago",
            traffic.success_age / 1_000
        ),
        _ if traffic.requests > 0 => {
            "there were calls in the last minute, but none has succeeded recently".to_owned()
        }
        _ if traffic.is_probe_complete() => "a connection reaches the application, but there was \
                                             no request in the last minute"
            .to_owned(),
        _ => "no fault was found, but there was no call in the last minute".to_owned(),
    };
    format!("{UNCONFIRMED}: {observation}")
}
