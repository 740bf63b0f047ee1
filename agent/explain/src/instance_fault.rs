//! Determines why an instance receives no calls.
//!
//! Finds the root cause behind critical checks and suggests a remedy. Instance selection itself is done by the proxy
//! configuration compiler.

use weft_base::ShellCommand;
use weft_catalog::InstanceHealth;
use weft_proto::{duration, v1};

use crate::facts::ClusterFacts;
use crate::fault::InstanceFault;
use crate::presence::{RegisteredProxy, ServicePresence};
use crate::remedy::{agent_url, nomad_allocation, on_node};

/// Maximum length of a check's output in an explanation.
const OUTPUT_CHARS_MAX: usize = 200;
/// Timeout in milliseconds below which a timed-out check is blamed on its configuration rather than on the application.
const SHORT_TIMEOUT_MILLIS: u128 = 2_000;
/// ID of the node check that tracks whether the node's agent is responding.
pub(crate) const NODE_HEALTH: &str = "serfHealth";
const NODE_MAINTENANCE: &str = "_node_maintenance";
const SERVICE_MAINTENANCE: &str = "_service_maintenance:";
/// Text used as check output and maintenance reason while `weft run` drains an instance.
const DRAINING: &str = "weft run is stopping the program";
/// Name of the check that verifies that a sidecar is listening.
const LISTENING: &str = "Connect Sidecar Listening";

/// Returns the root cause of an instance's critical checks, or `None` if no check is critical.
pub(crate) fn of_instance(
    facts: &ClusterFacts<'_>,
    instance: &InstanceHealth<'_>,
) -> Option<InstanceFault> {
    let checks = instance.checks.iter();
    let critical = checks.filter(|check| check.status == "critical");
    let check = critical.min_by_key(|check| depth(check))?;
    let node = facts.node_name(&check.node);
    let owner = match check.service_id.as_str() {
        "" => node.to_string(),
        id => format!("{id} on {node}"),
    };
    if !(facts.shows_node)(&check.node) {
        let text = format!("{owner} is critical");
        return Some(InstanceFault::new("instance.critical", text, String::new()));
    }
    if check.id == NODE_HEALTH {
        return Some(crate::node_fault::of_failed_node(facts, &check.node));
    }
    Some(of_check(check, &owner))
}

/// Returns the reason why the mesh does not send calls to `proxy`, or `None` if no fault is found.
pub(crate) fn of_proxy(
    facts: &ClusterFacts<'_>,
    service: &ServicePresence<'_>,
    proxy: &RegisteredProxy<'_>,
) -> Option<InstanceFault> {
    // The proxy mirrors the health of its instance, so look for the cause in the instance first.
    let instance = service.instance_of(proxy);
    let fault = instance.and_then(|instance| of_instance(facts, instance));
    let fault = fault.or_else(|| of_instance(facts, &proxy.row));
    if let Some(fault) = fault {
        let external = of_external_proxy(facts, proxy).filter(|_| fault.reason == "proxy.listen");
        return external
            .or_else(|| blocked(facts, proxy, &fault))
            .or(Some(fault));
    }
    let registered = proxy.row.service;
    let node = facts.node_name(proxy.node());
    let weights = registered.weights.as_ref();
    if weights.is_some_and(|weights| weights.passing == 0) {
        let text = format!("{} on {node} has the weight 0", proxy.id());
        let remedy = format!("set weights.passing of {} to 1 or more", proxy.id());
        return Some(InstanceFault::new("instance.weight", text, remedy));
    }
    let address = match registered.address.as_str() {
        "" => proxy.row.node.address.as_str(),
        own => own,
    };
    if address.parse::<std::net::IpAddr>().is_err() {
        let text = format!(
            "{} on {node} has the address {address:?}, but proxies call only IP addresses",
            proxy.id()
        );
        let remedy = format!("set the address of {} to an IP address", proxy.id());
        return Some(InstanceFault::new("instance.address", text, remedy));
    }
    (registered.port == 0).then(|| {
        let text = format!("{} on {node} has no port", proxy.id());
        let remedy = format!("set the port of {}", proxy.id());
        InstanceFault::new("instance.address", text, remedy)
    })
}

/// Returns a fault if the check on the proxy's port fails although the proxy is listening, which suggests a firewall.
fn blocked(
    facts: &ClusterFacts<'_>,
    proxy: &RegisteredProxy<'_>,
    fault: &InstanceFault,
) -> Option<InstanceFault> {
    let observed = facts
        .proxy(proxy.node(), proxy.id())
        .filter(|_| fault.reason == "proxy.listen")?;
    let node = facts.node_name(proxy.node());
    let port = proxy.row.service.port;
    let text = format!("{}, although it listens at {}", fault.text, observed.listen);
    let remedy = format!(
        "allow TCP to port {port} in the firewall of {node}, and check the address of {}",
        proxy.id()
    );
    (observed.problems.is_empty() && observed.applied_index > 0 && !observed.listen.is_empty())
        .then(|| InstanceFault::new("proxy.connect", text, remedy))
}

/// Builds the fault for an externally run proxy that does not accept connections. Returns `None` for weft's built-in
/// proxy, which reports its own state.
pub(crate) fn of_external_proxy(
    facts: &ClusterFacts<'_>,
    proxy: &RegisteredProxy<'_>,
) -> Option<InstanceFault> {
    let id = proxy.id();
    let node = facts.node_name(proxy.node());
    let run_by = &facts
        .proxy(proxy.node(), id)
        .filter(|observed| !observed.reports())?
        .run_by;
    let text = format!("{id} on {node} is run by {run_by}, which does not accept connections");
    let remedy = match (nomad_allocation(id), run_by.contains("builtin_proxy")) {
        (Some(allocation), _) => format!(
            "see why its sidecar task has no connection to the agent: nomad alloc status {allocation}"
        ),
        (None, true) => {
            format!("start this program, or remove builtin_proxy = false from the settings of {id}")
        }
        (None, false) => {
            let url = agent_url("/v1/agent/connect/proxies/hold", id);
            on_node(ShellCommand::new("curl -X DELETE").arg(url), &node)
        }
    };
    Some(InstanceFault::new("call.external_proxy", text, remedy))
}

/// Returns `true` if the check on the sidecar's port is critical.
pub(crate) fn fails_listening_check(proxy: &RegisteredProxy<'_>) -> bool {
    let mut checks = proxy.row.checks.iter();
    checks.any(|check| check.name == LISTENING && check.status == "critical")
}

/// Ranks a check, with lower values for likely root causes. A failed node makes all its checks critical, and an alias
/// check only mirrors its target.
fn depth(check: &v1::Check) -> u8 {
    match check.short_id() {
        NODE_HEALTH => 0,
        NODE_MAINTENANCE => 1,
        id if id.starts_with(SERVICE_MAINTENANCE) => 2,
        _ if check.r#type == "alias" => 4,
        _ => 3,
    }
}

/// Diagnoses a critical check. `owner` describes the instance or node that the check belongs to.
fn of_check(check: &v1::Check, owner: &str) -> InstanceFault {
    let node = check.node.as_str();
    let service = check.service_id.as_str();
    let output = short_output(&check.output);
    let name = &check.name;
    let has = |text: &str| check.output.contains(text);
    if has("weft run is waiting for the program") || has(DRAINING) || check.notes.contains(DRAINING)
    {
        let state = if has("is waiting") {
            "is not ready yet: weft run is still waiting for the program"
        } else {
            "is shutting down"
        };
        return InstanceFault::new(
            "instance.critical",
            format!("{owner} {state}"),
            format!(
                "if this persists, see the output of weft run on {node}; with -port, the program must listen on 127.0.0.1, not only on ::1"
            ),
        );
    }
    if check.id == NODE_MAINTENANCE || check.short_id().starts_with(SERVICE_MAINTENANCE) {
        let text = format!("{owner} is in maintenance: {}", short_output(&check.notes));
        let command = match service {
            "" => ShellCommand::new("weft maint -disable"),
            id => ShellCommand::new("weft maint -disable").flag("service", id),
        };
        return InstanceFault::new("instance.maintenance", text, on_node(command, node));
    }
    if has("TTL expired") {
        let text = format!("{owner}: the application did not report to check {name:?} in time");
        let url = agent_url("/v1/agent/check/pass", &check.id);
        let remedy = on_node(ShellCommand::new("curl -X PUT").arg(url), node);
        return InstanceFault::new("instance.ttl", text, remedy);
    }
    if check.r#type == "alias" && has("could not be found") {
        let text = format!("{owner} is the proxy of an instance that does not exist: {output}");
        let remedy = format!("correct destination_service_id of {service}");
        return InstanceFault::new("call.other_sidecar", text, remedy);
    }
    if name == LISTENING {
        let text = if output.is_empty() {
            format!("the proxy {owner} does not accept connections")
        } else {
            format!("the proxy {owner} does not accept connections: {output}")
        };
        return InstanceFault::new("proxy.listen", text, on_node("weft proxy status", node));
    }
    if has("timeout") {
        let text = format!("{owner}: check {name:?} gets no response in time: {output}");
        let is_short = duration::parse(&check.timeout)
            .is_ok_and(|timeout| (1..SHORT_TIMEOUT_MILLIS).contains(&timeout.as_millis()));
        let remedy = if is_short {
            format!(
                "raise timeout of check {name:?} (now {}), and register it again",
                check.timeout
            )
        } else {
            format!("restart {owner}: it accepts connections, but does not respond")
        };
        return InstanceFault::new("instance.check_timeout", text, remedy);
    }
    if has("refused") {
        let text = format!("{owner}: check {name:?} cannot connect: {output}");
        let remedy = format!("start {owner}, or register the port on which it listens");
        return InstanceFault::new("instance.not_listening", text, remedy);
    }
    if output.is_empty() {
        // The output may not have arrived yet, because agents sync output-only changes only every few minutes.
        let text = format!("{owner}: check {name:?} has not passed yet");
        let remedy = on_node("curl -s http://127.0.0.1:8500/v1/agent/checks", node);
        return InstanceFault::new("instance.critical", text, remedy);
    }
    let text = format!("{owner}: check {name:?} is critical: {output}");
    let remedy = format!("see the log of {owner} for why its health check fails");
    InstanceFault::new("instance.critical", text, remedy)
}

/// Returns the first non-empty line of a check's output, truncated if it is too long.
pub(crate) fn short_output(output: &str) -> String {
    let line = output.lines().map(str::trim).find(|line| !line.is_empty());
    let line = line.unwrap_or_default();
    match line.char_indices().nth(OUTPUT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line.to_owned(),
    }
}
