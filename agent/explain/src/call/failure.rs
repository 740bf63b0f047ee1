//! Converts failures observed by the proxies into steps of a call explanation.
//!
//! Maps each reason ID to a step and a remedy. Failures that predate a relevant catalog change are ignored.

use serde_json::json;
use weft_base::ShellCommand;
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};

use super::answer::not_listening;
use super::wrong_protocol::{is_http2, recognized, unreadable};
use super::{CallCase, intention, proxies, terminating};
use crate::explanation::{ExplainStep, StepVerdict};
use crate::failure_cause::status_text;
use crate::instance_fault;
use crate::limits::reached_limit;
use crate::observed::ObservedFailure;
use crate::remedy::{on_node, set_field};
use crate::step_kind::{
    ANSWER, APPLICATION, CERTIFICATE, CONNECTION, INSTANCES, LIMITS, PROXIES, UPSTREAM,
};

/// Minimum time that a client must wait before its disconnect counts as evidence of a slow application.
const SLOW_MICROS_MIN: u64 = 200_000;
/// Ends the text about an application's error, unless the evaluation of the traffic has a finding.
pub(super) const UNKNOWN_CAUSE: &str =
    "; there are too few failures to tell whether the cause is there";

/// Converts a failed call or probe into a step. Returns `None` if the current configuration does not explain the
/// failure.
pub(super) fn failure_step(
    case: &CallCase<'_>,
    failure: &ObservedFailure<'_>,
    is_probe: bool,
) -> Option<ExplainStep> {
    let cluster = &case.facts.cluster;
    let failure = *failure;
    let node = called_node(case, &failure).map(|node| cluster.node_name(node));
    let place = node.as_ref().map_or_else(
        || "behind a gateway".to_owned(),
        |node| format!("on {node}"),
    );
    if let Some(step) = super::probe::probe_fault(
        cluster,
        &failure,
        &case.destination.name,
        &place,
        node.as_deref(),
    ) {
        return Some(step);
    }
    if let Some(step) = super::gateway::own_response(case, &failure) {
        return Some(step);
    }
    let reason = failure.request.reason.as_str();
    let step = match reason {
        _ if reason.starts_with("intention.") || reason.starts_with("jwt.") => {
            intention::observed_denial(case, &failure, is_probe)?
        }
        "" => bad_status(case, &failure),
        "proxy.no_endpoint" | "proxy.endpoints_unknown" | "proxy.outlier" => {
            no_endpoint(case, &failure)?
        }
        "proxy.no_upstream" | "proxy.no_port" => UPSTREAM
            .failed(detail_of(&failure))
            .because(reason)
            .with_remedy(format!("weft explain {reason}")),
        "proxy.no_application" | "egress.tls" if case.destination.is_outside_mesh => {
            terminating::unreachable(case, &failure)
        }
        "proxy.no_application" => no_application(case, &failure),
        "proxy.connect"
        | "proxy.connect_timeout"
        | "proxy.connect_waited"
        | "proxy.tunnel_lost" => not_reachable(case, &failure),
        "proxy.client_gone" => client_gone(case, &failure, &place),
        // An application that expects HTTP/1 closes the connection when it receives HTTP/2.
        "proxy.application_gone" if is_http2(case) && case.traffic.is_failing() => {
            unreadable(case, &failure)
        }
        "proxy.application_gone" | "proxy.upstream_gone" | "proxy.answer_cut" => {
            closed(case, &failure)
        }
        "proxy.reset" => reset(case, &failure),
        // In a server-first protocol, the client waits for the service's first bytes and never sends a request.
        "proxy.application_protocol"
        | "proxy.upstream_protocol"
        | "http.malformed"
        | "http.version"
        | "http.head_timeout" => unreadable(case, &failure),
        "proxy.wrong_protocol" => recognized(case, &failure),
        "http.login_needs_tcp" => as_recorded(&failure)
            .decided_by(defaults_entry(case, &case.destination.name))
            .with_remedy(set_field(
                case.facts.cluster.reader,
                Kind::ServiceDefaults,
                &case.destination.name,
                "Protocol",
                json!("tcp"),
            )),
        "proxy.timeout" | "proxy.rate" | "proxy.limit" | "proxy.pending" | "proxy.handshakes"
        | "proxy.tunnels" => limit_reached(case, &failure),
        "proxy.identity" | "proxy.unproven" => certificate_refused(case, &failure),
        _ if reason.starts_with("tls.") || reason.starts_with("identity.") => {
            certificate_refused(case, &failure)
        }
        _ => as_recorded(&failure),
    };
    Some(step)
}

/// Builds a generic step from the proxy's failure record, for reasons without a specific diagnosis.
pub(super) fn as_recorded(failure: &ObservedFailure<'_>) -> ExplainStep {
    let reason = &failure.request.reason;
    ANSWER
        .failed(detail_of(failure))
        .because(reason)
        .with_remedy(format!("weft explain {reason}"))
}

/// Builds the step for a connection reset. The message names both sides, because proxies do not record which side reset
/// the connection.
fn reset(case: &CallCase<'_>, failure: &ObservedFailure<'_>) -> ExplainStep {
    let caller = &case.caller.name;
    let name = &case.destination.name;
    let step = if failure.may_be_client_disconnect() {
        ANSWER.warning(format!("{caller} or {name} reset a connection, which is normal if {caller} disconnects before it has read the whole response"))
    } else {
        ANSWER.failed(format!(
            "{caller} or {name} reset a connection before there was a response"
        ))
    };
    step.because(&failure.request.reason)
        .with_remedy(format!("if {caller} reports errors, see the log of {name}"))
}

/// Returns the node of the proxy that received the call, or `None` if that node is not in this datacenter.
pub(super) fn called_node<'c>(
    case: &'c CallCase<'_>,
    failure: &ObservedFailure<'c>,
) -> Option<&'c str> {
    if !failure.request.outbound {
        return Some(failure.node);
    }
    let targets = case
        .shares()
        .into_iter()
        .flat_map(|share| share.targets.iter());
    let mut instances = targets.flat_map(|target| &target.instances);
    instances
        .find(|instance| instance.address == failure.request.upstream)
        .map(|instance| instance.node.as_str())
}

/// Builds the step for a client that disconnected early. The request's progress indicates what the client was waiting
/// for.
fn client_gone(case: &CallCase<'_>, failure: &ObservedFailure<'_>, place: &str) -> ExplainStep {
    let request = failure.request;
    let name = &case.destination.name;
    let cause = crate::failure_cause(request);
    let has_waited = request.took_micros >= SLOW_MICROS_MIN;
    if has_waited
        && request.outbound
        && let Some(step) = super::hidden_cause::lost_responses(case, failure.node, place)
    {
        return step.because(&request.reason);
    }
    let has_arrived = has_waited && (!request.outbound || case.traffic.is_probe_complete());
    let step = match request.progress.as_str() {
        "sent" if has_arrived => APPLICATION
            .failed(format!(
                "{name} {place} is slow: it does not answer {} before the client gives up. Most \
                 recently, {cause}",
                request_name(failure)
            ))
            .with_remedy(format!(
                "see the log of {name} for why it is slow, or raise the timeout in {}",
                case.caller.name
            )),
        "first_byte" if failure.is_past_deadline() => APPLICATION
            .failed(format!(
                "{name} {place} is slow: it does not finish {} before the client's deadline. Most \
                 recently, {cause}",
                request_name(failure)
            ))
            .with_remedy(format!(
                "see the log of {name} for why it is slow, or raise the deadline in {}",
                case.caller.name
            )),
        "first_byte" => ANSWER
            .warning(format!(
                "clients disconnect before the responses of {name} end, which is normal only for \
                 streams. Most recently, {cause}"
            ))
            .with_remedy(watch_failures(case)),
        _ if !has_waited => ANSWER
            .failed(format!(
                "{} disconnects after {} ms, without waiting for the response of {name}",
                case.caller.name,
                request.took_micros / 1_000
            ))
            .with_remedy(format!(
                "check the timeouts in {}, and whether it cancels requests",
                case.caller.name
            )),
        _ => ANSWER
            .failed(format!(
                "calls to {name} fail, and the cause is not known: {cause}"
            ))
            .with_remedy(watch_failures(case)),
    };
    step.because(&request.reason)
}

/// Returns the `weft tap` command that shows each failed request with its cause.
pub(super) fn watch_failures(case: &CallCase<'_>) -> String {
    let caller = &case.caller.name;
    let destination = &case.destination.name;
    ShellCommand::new("weft tap")
        .arg(destination)
        .flag("from", caller)
        .switch("failures")
        .into()
}

/// Describes a failure using the proxy's detail message, falling back to the reason ID.
fn detail_of(failure: &ObservedFailure<'_>) -> String {
    format!("the call failed: {}", crate::failure_cause(failure.request))
}

fn defaults_entry<'a>(case: &CallCase<'a>, service: &str) -> Option<&'a ParsedConfigEntry> {
    let reader = case.facts.cluster.reader;
    let entry = reader.config_entry(Kind::ServiceDefaults, service).rows;
    entry.map(|entry| &**entry)
}

/// Returns a label such as `GET /orders`, or `connections` if the failure has no HTTP method.
fn request_name(failure: &ObservedFailure<'_>) -> String {
    let request = failure.request;
    if request.method.is_empty() {
        "connections".to_owned()
    } else {
        format!("{} {}", request.method, request.path)
    }
}

/// Builds the step for an error of the application. Whether the cause is in that application, in one of its instances
/// or in a dependency is left to the evaluation of the traffic, which needs more than one failure.
fn bad_status(case: &CallCase<'_>, failure: &ObservedFailure<'_>) -> ExplainStep {
    let text = format!(
        "the application {} answers {} with {}{UNKNOWN_CAUSE}",
        case.destination.name,
        request_name(failure),
        status_text(failure.request)
    );
    ANSWER
        .failed(text)
        .because("call.failures")
        .with_remedy(watch_failures(case))
}

/// Returns a failed step if the caller's proxy has no endpoints although the catalog lists an instance.
fn no_endpoint(case: &CallCase<'_>, failure: &ObservedFailure<'_>) -> Option<ExplainStep> {
    let cluster = &case.facts.cluster;
    let proxy = cluster.proxy(failure.node, &failure.request.instance)?;
    let mut upstreams = proxy.upstreams.iter();
    let upstream = upstreams.find(|one| one.name.eq_ignore_ascii_case(&case.upstream))?;

    (upstream.endpoints.is_empty() && case.destination.is_registered()).then(|| {
        let node = cluster.node_name(failure.node);
        let text = format!(
            "the proxy {} on {node} has not received the instances of {} yet",
            proxy.id, case.upstream
        );
        INSTANCES
            .failed(text)
            .because("proxy.endpoints_unknown")
            .with_remedy(cluster.at_agent("weft check -only=views -only=servers", &node))
    })
}

fn no_application(case: &CallCase<'_>, failure: &ObservedFailure<'_>) -> ExplainStep {
    if let Some(port) = case.facts.port {
        return APPLICATION
            .failed(format!(
                "the application does not accept connections at {}: {}",
                port.label,
                detail_of(failure)
            ))
            .because("proxy.no_application")
            .with_remedy(
                "configure the application to listen at that port on the pod's address, not only \
                 on loopback, or correct the Service's targetPort",
            );
    }
    let cluster = &case.facts.cluster;
    // Identify the destination proxy by ID if it recorded the failure, or by address if the caller's proxy did.
    let mut proxies = case.destination.proxies.iter();
    let proxy = proxies.find(|proxy| {
        if failure.request.outbound {
            let port = failure.request.upstream.rsplit(':').next();
            port == Some(proxy.row.service.port.to_string().as_str())
                && called_node(case, failure).is_none_or(|node| node == proxy.node())
        } else {
            proxy.id().eq_ignore_ascii_case(&failure.request.instance)
        }
    });
    let proxy = proxy.or(case.destination.proxies.first());
    let Some((proxy, address)) = proxy.and_then(|proxy| Some((proxy, proxy.local_address()?)))
    else {
        return APPLICATION
            .failed(detail_of(failure))
            .because("proxy.no_application");
    };
    let node = cluster.node_name(proxy.node());
    let name = &case.destination.name;
    let details = case
        .traffic
        .attempts
        .iter()
        .chain([failure])
        .map(|one| &one.request.detail);
    if details.into_iter().any(|detail| {
        ["no connection within", "No route to host"]
            .iter()
            .any(|sign| detail.contains(sign))
    }) {
        return APPLICATION
            .failed(format!(
                "connections of the proxy on {node} to {name} at {address} fail without being \
                 refused: a firewall blocks them, or {name} does not accept them"
            ))
            .because("proxy.no_application")
            .with_remedy(format!("allow TCP to {address} in the firewall of {node}"));
    }
    not_listening(case, &node, &address)
}

/// Returns a failed step if the unreachable proxy is registered with an address that differs from its node's address.
/// The difference may be intentional, for example behind a NAT.
fn foreign_address(case: &CallCase<'_>, failure: &ObservedFailure<'_>) -> Option<ExplainStep> {
    let cluster = &case.facts.cluster;
    let address = &failure.request.upstream;
    let host = address.parse::<std::net::SocketAddr>().ok()?.ip();
    let mut proxies = case.destination.proxies.iter();
    let proxy = proxies.find(|proxy| {
        proxy.row.service.address == host.to_string()
            && proxy.row.node.address != proxy.row.service.address
    })?;
    let from = cluster.node_name(failure.node);
    let node = cluster.node_name(proxy.node());
    let own = &proxy.row.node.address;
    let text = format!(
        "the proxy on {from} cannot connect to {address}, where {} is registered; its node {node} has the address {own}",
        proxy.id()
    );
    let remedy = format!(
        "correct the address of {}; if it is right, allow TCP to {address} in the firewalls",
        proxy.id()
    );
    (!host.is_loopback() && (cluster.shows_node)(proxy.node())).then(|| {
        CONNECTION
            .failed(text)
            .because(&*failure.request.reason)
            .with_remedy(remedy)
    })
}

fn not_reachable(case: &CallCase<'_>, failure: &ObservedFailure<'_>) -> ExplainStep {
    let request = failure.request;
    let cluster = &case.facts.cluster;
    let from = cluster.node_name(failure.node);
    if let Some(fault) =
        called_node(case, failure).and_then(|node| crate::node_fault::lost_address(cluster, node))
    {
        return CONNECTION
            .failed(fault.text)
            .because(fault.reason)
            .with_remedy(fault.remedy);
    }
    if let Some(step) = foreign_address(case, failure) {
        return step;
    }
    if request.detail.to_ascii_lowercase().contains("refused") {
        // A refused connection shows that the host is reachable, so the network is not the cause.
        let shares = case.shares();
        let targets = shares.iter().flat_map(|share| share.targets.iter());
        let mut instances = targets.flat_map(|target| &target.instances);
        let called = instances.find(|instance| instance.address == request.upstream);
        let mut proxies = case.destination.proxies.iter();
        let proxy = proxies.find(|proxy| called.is_some_and(|called| proxy.is_of(called)));
        let external = proxy.and_then(|proxy| instance_fault::of_external_proxy(cluster, proxy));
        if let Some(fault) = external {
            return PROXIES
                .failed(fault.text)
                .because(fault.reason)
                .with_remedy(fault.remedy);
        }
        let node = called.map_or("the called node".into(), |one| cluster.node_name(&one.node));
        let text = format!(
            "no proxy of {} listens at {} on {node}",
            case.destination.name, request.upstream
        );
        let is_listening = proxy
            .and_then(|proxy| cluster.proxy(proxy.node(), proxy.id()))
            .filter(|observed| observed.problems.is_empty());
        if is_listening
            .is_some_and(|observed| observed.applied_index > 0 && observed.listen.is_empty())
        {
            let text = format!(
                "the instance of {} on {node} has no port, so it only makes calls",
                case.destination.name
            );
            return PROXIES.failed(text).because(&*request.reason).with_remedy(
                "register its port; for a container, with expose or the label weft.port",
            );
        }
        if let Some(observed) = is_listening
            .filter(|observed| observed.applied_index > 0 && !case.traffic.attempts.is_empty())
        {
            let text = format!(
                "{} refuses connections from {from}, although the proxy on {node} listens at {}: a firewall rejects them, or the address is not that of {node}",
                request.upstream, observed.listen
            );
            return CONNECTION
                .failed(text)
                .because(&*request.reason)
                .with_remedy(format!(
                    "allow TCP from {from} to {} in the firewalls",
                    request.upstream
                ));
        }
        return PROXIES
            .failed(text)
            .because(&*request.reason)
            .with_remedy(cluster.at_agent("systemctl restart weft-proxy", &node));
    }
    let (address, port) = match request.upstream.rsplit_once(':') {
        Some((_, port)) => (request.upstream.as_str(), port),
        None => ("the other proxy", "21000-21255"),
    };
    let why = match request.detail.as_str() {
        "" => String::new(),
        detail => format!(" ({detail})"),
    };
    CONNECTION
        .failed(format!(
            "the proxy on {from} cannot connect to {address}, a proxy of {}{why}",
            case.destination.name
        ))
        .because(&*request.reason)
        .with_remedy(format!(
            "open port {port} for TCP from {from} to {address} in the firewalls"
        ))
}

/// Builds the step for a request that has reached a timeout or another limit.
fn limit_reached(case: &CallCase<'_>, failure: &ObservedFailure<'_>) -> ExplainStep {
    let request = failure.request;
    let Some(limit) = reached_limit(&case.facts.cluster, request) else {
        return as_recorded(failure);
    };
    let step = match request.reason.as_str() {
        "proxy.timeout" => ANSWER.failed(format!(
            "{} does not answer {} in time: {}",
            case.destination.name,
            request_name(failure),
            limit.text
        )),
        _ => LIMITS.failed(limit.text),
    };
    step.because(&*request.reason)
        .decided_by(limit.entry)
        .with_remedy(limit.remedy)
}

fn closed(case: &CallCase<'_>, failure: &ObservedFailure<'_>) -> ExplainStep {
    let name = &case.destination.name;
    let text = format!(
        "{name} closes {} without a complete response",
        request_name(failure)
    );
    APPLICATION
        .failed(text)
        .because(&*failure.request.reason)
        .with_remedy(format!(
            "find the cause in the log of {name}, which has failed on the request or expects another protocol, such as TLS"
        ))
}

fn certificate_refused(case: &CallCase<'_>, failure: &ObservedFailure<'_>) -> ExplainStep {
    let request = failure.request;
    let reason = request.reason.as_str();
    let cluster = &case.facts.cluster;
    let node = cluster.node_name(failure.node);
    let is_of_time = matches!(
        reason,
        "identity.expired" | "identity.not_yet_valid" | "tls.refused_by_peer" | "proxy.identity"
    );
    if let Some(clock) = proxies::skewed_clock(case).filter(|_| is_of_time) {
        return ExplainStep {
            verdict: StepVerdict::Failed,
            ..clock
        };
    }
    let (why, remedy) = match reason {
        "identity.not_yet_valid" => (
            "is not valid yet, so a clock is wrong",
            on_node("timedatectl set-ntp true", &node),
        ),
        "identity.expired" => (
            "has expired",
            cluster.at_agent("weft check -only=ca -only=servers", &node),
        ),
        "identity.issuer.unknown" | "identity.signature" => (
            "was issued by a root certificate that the proxy does not know yet",
            cluster.at_agent("weft check -only=views -only=servers", &node),
        ),
        "identity.not_issued_before" => (
            "was revoked, and the new certificate has not arrived yet",
            cluster.at_agent("weft ca status", &node),
        ),
        "identity.trust_domain.foreign" => (
            "belongs to another cluster",
            cluster.at_agent("weft members", &node),
        ),
        "tls.not_tls" => (
            "is missing, because one side uses plain text",
            format!(
                "call the local port of the upstream {}, not a proxy",
                case.upstream
            ),
        ),
        "proxy.unproven" => (
            "is missing, because the client has no proxy",
            super::registration::add_sidecar(&case.caller.name),
        ),
        _ => ("is refused", format!("weft explain {reason}")),
    };
    let detail = match request.detail.as_str() {
        "" => reason,
        detail => detail,
    };
    CERTIFICATE
        .failed(format!(
            "the proxy on {node} closes connections, because a certificate {why}. {detail}"
        ))
        .because(reason)
        .with_remedy(remedy)
}
