//! Handlers for `/v1/agent/explain/*`, which diagnose a service-to-service call, a recorded request, a DNS name, a
//! service's health or a lock.
//!
//! This module collects the catalog state and the reports of the affected agents, and [`weft_explain`] analyzes them.
//! Client agents forward these requests to a server, because only servers have all of that data.

mod recent_changes;

use std::collections::BTreeSet;
use std::time::Duration;

use weft_catalog::ReadTrace;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_cluster::{ChangeQuery, ChangedKind, ReadConsistency, ReadError};
use weft_config::definition::CONTAINER_META;
use weft_explain::is_current;
use weft_explain::{
    CallFacts, ClusterFacts, DnsFacts, DnsSubject, Explanation, KubernetesTarget, LockFacts,
    OutsideTarget, TrafficFinding, explain_call, explain_dns, explain_health, explain_lock,
    explain_outside, explain_request, explain_without_proxy, is_placeholder, services_of_request,
};
use weft_pod_records::ClusterKeys;
use weft_proto::ids::UnixMillis;
use weft_proto::service_name::ServiceName;
use weft_proto::v1;

use self::recent_changes::visible_changes;
use crate::endpoints::ui::observation::evaluation;
use crate::endpoints::ui::observation::visibility::hide_paths;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Timeout for receiving agent reports. Waiting is necessary because agents only start reporting on demand.
const REPORT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Timeout for receiving probe results and the first report from a live agent.
const PROBE_TIMEOUT: Duration = Duration::from_secs(7);
/// Maximum number of nodes that run a probe for one service-to-service call.
const PROBING_NODES_MAX: usize = 4;
/// Interval between polls for agent reports.
const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(150);
/// Length of one traffic metrics bucket in milliseconds. `STEPS` is the number of buckets to read.
const STEP_MILLIS: u64 = 15_000;
const STEPS: u64 = 5;
/// Problem reasons that prevent a proxy from applying its latest configuration.
pub(crate) const STUCK: [&str; 3] = ["proxy.listen", "proxy.leaf_unknown", "proxy.roots_unknown"];
/// Name of the `proxy-defaults` config entry.
const ALL_PROXIES: &str = "global";
/// Maximum number of `header` parameters that may describe the request being explained.
const HEADERS_MAX: usize = 64;

/// Explains what happens when the service `source` calls `destination`.
pub(crate) async fn call(call: ApiCall) -> Result<ApiReply, ApiError> {
    let source = named(&call, "source")?;
    let destination = named(&call, "destination")?;
    let key = |text| {
        ServiceName::parse(&call.service_key(text))
            .key()
            .into_owned()
    };
    if is_placeholder(source) || is_placeholder(destination) {
        let [source, destination] = [source, destination].map(|name| {
            if is_placeholder(name) {
                name.to_owned()
            } else {
                key(name)
            }
        });
        return placeholder_call(&call, &source, &destination).await;
    }
    let source = &key(source);
    require_service(&call, source)?;
    let mut linked = None;
    let port = match kubernetes_target(&call, source, destination)? {
        Some(KubernetesTarget::Port(port)) => Some(port),
        Some(KubernetesTarget::NoProxy(step)) => {
            let question = format!("{source} calls {destination}");
            return Ok(reply(&explain_without_proxy(question, step)));
        }
        None => {
            if let Some(target) = outside_target(&call, destination) {
                linked = linked_service(&call, source, &target);
                if linked.is_none() {
                    return outside_call(&call, source, &target).await;
                }
            }
            None
        }
    };
    let destination = &linked
        .or_else(|| port.as_ref().map(|port| port.service.clone()))
        .unwrap_or_else(|| key(destination));
    require_service(&call, destination)?;
    for name in port.iter().flat_map(|port| &port.guards) {
        require_service(&call, name)?;
    }
    let headers = headers(&call)?;
    let has_leader = catch_up(&call).await?;
    let nodes = nodes_of(&call, &[source, destination]);
    // Wait for reports that reflect the current index, to avoid explaining a failure that the latest change has already
    // fixed.
    let index = call.api.deps.backend.state().index().get();
    // For registered services, only the closed containers on the caller's nodes matter, and these nodes report anyway.
    let mut unregistered = vec![source.as_str(), destination];
    unregistered.retain(|service| nodes_of(&call, &[service]).is_empty());
    let possible_hosts = possible_container_hosts(&call, &unregistered);
    let is_complete = |seen: &v1::ObserveReply| {
        has_reports(seen, &nodes, index) && has_current_reports(seen, &possible_hosts)
    };
    let mut callers = Vec::from_iter(nodes_of(&call, &[source]));
    callers.sort_by_key(|node| {
        (
            !node.eq_ignore_ascii_case(call.agent_node()),
            !is_alive(&call, node),
        )
    });
    callers.truncate(PROBING_NODES_MAX);
    // Wait for the proxies to apply the latest change, so that the probe does not run against stale configuration.
    let observations = observe(&call, source, index, is_complete).await;
    let probe = v1::ProbeRequest {
        nodes: callers,
        source: source.to_owned(),
        destination: probed_name(&call, source, destination),
        ..v1::ProbeRequest::default()
    };
    let mut observations = observe_probe(&call, source, probe, &nodes)
        .await
        .unwrap_or(observations);
    if let Some(port) = &port {
        port.narrow(source, &mut observations);
    }
    let changed_millis = last_change(&call, &[source, destination, ALL_PROXIES]);
    let changes = &visible_changes(&call, &[source, destination]);
    let traffic_findings = &traffic_findings(&call).await;
    let explanation = with_facts(&call, has_leader, &observations, |cluster| {
        explain_call(&CallFacts {
            cluster: ClusterFacts {
                changed_millis,
                traffic_findings,
                changes,
                ..*cluster
            },
            caller: source,
            destination,
            port: port.as_ref(),
            method: call.query.get("method").unwrap_or_default(),
            path: call.query.get("path").unwrap_or_default(),
            headers: &headers,
        })
    });
    Ok(reply(&explanation))
}

/// Explains a call where the source or destination is a placeholder such as `(nobody)`. Placeholders are not subject to
/// ACL checks.
async fn placeholder_call(
    call: &ApiCall,
    source: &str,
    destination: &str,
) -> Result<ApiReply, ApiError> {
    for service in [source, destination]
        .into_iter()
        .filter(|name| !is_placeholder(name))
    {
        require_service(call, service)?;
    }
    let headers = headers(call)?;
    let has_leader = catch_up(call).await?;
    let nodes = nodes_of(call, &[source]);
    let observations = observe(call, source, 0, |seen| has_reports(seen, &nodes, 0)).await;
    let explanation = with_facts(call, has_leader, &observations, |cluster| {
        explain_call(&CallFacts {
            cluster: *cluster,
            caller: source,
            destination,
            port: None,
            method: call.query.get("method").unwrap_or_default(),
            path: call.query.get("path").unwrap_or_default(),
            headers: &headers,
        })
    });
    Ok(reply(&explanation))
}

/// Resolves `text` to a Kubernetes Service or pod. The result exposes data from the Kubernetes controller's KV keys, so
/// the token needs read access to those keys.
fn kubernetes_target(
    call: &ApiCall,
    source: &str,
    text: &str,
) -> Result<Option<KubernetesTarget>, ApiError> {
    let state = call.api.deps.backend.state();
    let trace = ReadTrace::off();
    let target = KubernetesTarget::read(state.read(&trace), source, text);
    if target.is_some() {
        call.guard.require(
            AclResource::Key,
            ClusterKeys::ALL.as_bytes(),
            AclAccess::Read,
        )?;
    }
    Ok(target)
}

/// Parses `text` as a host outside the mesh. Returns `None` if it is a service name.
fn outside_target(call: &ApiCall, text: &str) -> Option<OutsideTarget> {
    let state = call.api.deps.backend.state();
    let trace = ReadTrace::off();
    OutsideTarget::read(state.read(&trace), text)
}

/// Returns the service that represents `target` behind a terminating gateway, if the token may read that service.
fn linked_service(call: &ApiCall, source: &str, target: &OutsideTarget) -> Option<String> {
    let state = call.api.deps.backend.state();
    let trace = ReadTrace::off();
    let service = target.linked_service(state.read(&trace), source)?;
    require_service(call, &service).ok().map(|()| service)
}

/// Explains a call from `source` to a host outside the mesh.
async fn outside_call(
    call: &ApiCall,
    source: &str,
    target: &OutsideTarget,
) -> Result<ApiReply, ApiError> {
    let has_leader = catch_up(call).await?;
    let nodes = nodes_of(call, &[source]);
    let is_complete = |seen: &v1::ObserveReply| has_reports(seen, &nodes, 0);
    let observations = observe(call, source, 0, is_complete).await;
    let explanation = with_facts(call, has_leader, &observations, |cluster| {
        explain_outside(cluster, source, target)
    });
    Ok(reply(&explanation))
}

/// Explains a failed or recorded request, identified by its request ID or trace ID.
pub(crate) async fn request(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = call.required_name("Missing request id")?;
    let has_leader = catch_up(&call).await?;
    let is_found = |seen: &v1::ObserveReply| services_of_request(seen, &id).is_some();
    let observations = observe(&call, "", 0, is_found).await;
    let unknown = || {
        let text = format!(
            "No proxy has recorded a request with the id {id:?}: only failed requests and those of `weft tap` are recorded, for some minutes"
        );
        ApiError::not_found("explain.request_unknown", text)
    };
    let (source, destination) = services_of_request(&observations, &id).ok_or_else(unknown)?;
    require_service(&call, source)?;
    if !is_placeholder(destination) {
        require_service(&call, destination)?;
    }
    let changes = &visible_changes(&call, &[source, destination]);
    let explanation = with_facts(&call, has_leader, &observations, |cluster| {
        explain_request(
            &ClusterFacts {
                changes,
                ..*cluster
            },
            &id,
        )
    });
    Ok(reply(&explanation.ok_or_else(unknown)?))
}

/// Explains how agents resolve a DNS name.
pub(crate) async fn dns(call: ApiCall) -> Result<ApiReply, ApiError> {
    let name = call.required_name("Missing DNS name")?;
    let info = &call.api.deps.info;
    let domains = info.dns_domains();
    let datacenters = Vec::from_iter(
        call.api
            .deps
            .datacenters
            .iter()
            .flat_map(|remote| remote.names()),
    );
    let mut probe = v1::ProbeRequest {
        nodes: vec![
            call.query
                .get("node")
                .unwrap_or(call.agent_node())
                .to_ascii_lowercase(),
        ],
        dns_name: name.clone(),
        dns_type: call
            .query
            .get("type")
            .unwrap_or_default()
            .to_ascii_uppercase(),
        ..v1::ProbeRequest::default()
    };
    if let Some(node) = call.query.get("node") {
        call.guard
            .require(AclResource::Node, node.as_bytes(), AclAccess::Read)?;
    }
    match DnsSubject::of_name(&name, &domains) {
        DnsSubject::Service(service) => {
            require_service(&call, &service)?;
            probe.destination = service;
        }
        DnsSubject::Node(node) => {
            call.guard
                .require(AclResource::Node, node.as_bytes(), AclAccess::Read)?;
        }
        DnsSubject::Other => {}
    }
    let has_leader = catch_up(&call).await?;
    let changes = &visible_changes(&call, &[&probe.destination]);
    let observations = observe_probe(&call, "", probe, &BTreeSet::new())
        .await
        .unwrap_or_default();
    let explanation = with_facts(&call, has_leader, &observations, |cluster| {
        explain_dns(&DnsFacts {
            cluster: ClusterFacts {
                changes,
                ..*cluster
            },
            name: &name,
            record_type: call.query.get("type").unwrap_or_default(),
            domains: &domains,
            datacenters: &datacenters,
            only_passing: info.debug_config["DNSOnlyPassing"] == true,
        })
    });
    Ok(reply(&explanation))
}

/// Explains the health status of each instance of a service.
pub(crate) async fn health(call: ApiCall) -> Result<ApiReply, ApiError> {
    let service = call.required_name("Missing service name")?;
    require_service(&call, &service)?;
    let has_leader = catch_up(&call).await?;
    // The agent on a failed node may still be sending reports, which can reveal the cause of the failure.
    let failed = failed_nodes_of(&call, &service);
    let possible_hosts = possible_container_hosts(&call, &[&service]);
    let observations = if failed.is_empty() && possible_hosts.is_empty() {
        v1::ObserveReply::default()
    } else {
        observe(&call, &service, 0, |seen| {
            has_reports(seen, &failed, 0)
                && !awaits_findings(seen, &failed)
                && has_current_reports(seen, &possible_hosts)
        })
        .await
    };
    let changes = &visible_changes(&call, &[&service]);
    let traffic_findings = &if nodes_of(&call, &[&service]).is_empty() {
        Vec::new()
    } else {
        traffic_findings(&call).await
    };
    let explanation = with_facts(&call, has_leader, &observations, |cluster| {
        explain_health(
            &ClusterFacts {
                traffic_findings,
                changes,
                ..*cluster
            },
            &service,
        )
    });
    Ok(reply(&explanation))
}

/// Explains the state of the lock on a KV key.
pub(crate) async fn lock(call: ApiCall) -> Result<ApiReply, ApiError> {
    let key = call.path_name_bytes()?.into_owned();
    if key.is_empty() {
        return Err(ApiError::bad_request("kv.key.missing", "Missing key name"));
    }
    let may_read = |resource, name: &[u8]| call.guard.allows(resource, name, AclAccess::Read);
    call.guard
        .require(AclResource::Key, &key, AclAccess::Read)?;
    let has_leader = catch_up(&call).await?;
    let observations = v1::ObserveReply::default();
    let explanation = with_facts(&call, has_leader, &observations, |cluster| {
        explain_lock(&LockFacts {
            cluster: *cluster,
            key: &key,
            cluster_time: call.api.deps.backend.cluster_time(),
            shows_key: &|key: &[u8]| may_read(AclResource::Key, key),
            shows_sessions: &|node: &str| may_read(AclResource::Session, node.as_bytes()),
        })
    });
    Ok(reply(&explanation))
}

/// Returns the findings that `weft check` shows too. An agent that cannot collect observations has none.
async fn traffic_findings(call: &ApiCall) -> Vec<TrafficFinding> {
    let evaluation = evaluation::current(call).await;
    evaluation
        .map(|(evaluation, _)| evaluation.findings)
        .unwrap_or_default()
}

fn reply(explanation: &Explanation) -> ApiReply {
    ApiReply::json_from(|json| explanation.write(json))
}

/// Returns the service name from a required query parameter.
fn named<'c>(call: &'c ApiCall, parameter: &'static str) -> Result<&'c str, ApiError> {
    let name = call.query.get(parameter).unwrap_or_default();
    if name.is_empty() {
        let text = format!("Missing query parameter {parameter:?}: the name of a service");
        return Err(ApiError::bad_request("explain.parameter", text));
    }
    Ok(name)
}

/// Parses the `header=name:value` query parameters.
fn headers(call: &ApiCall) -> Result<Vec<(String, String)>, ApiError> {
    let headers = call.query.all("header").map(|header| {
        let (name, value) = header.split_once(':')?;
        Some((name.trim().to_owned(), value.trim().to_owned()))
    });
    let headers: Option<Vec<(String, String)>> = headers.take(HEADERS_MAX + 1).collect();
    headers
        .filter(|headers| headers.len() <= HEADERS_MAX)
        .ok_or_else(|| {
            let text = format!(
                "Invalid query parameter \"header\": it has the form name:value, and there are at \
                 most {HEADERS_MAX}"
            );
            ApiError::bad_request("explain.parameter", text)
        })
}

fn require_service(call: &ApiCall, key: &str) -> Result<(), ApiError> {
    let require = |name: &str| {
        call.guard
            .require(AclResource::Service, name.as_bytes(), AclAccess::Read)
    };
    require(&call.qualified_name(key))?;
    // The key `team/api` can denote either `api` in the namespace `team` or a service named `team/api` in `default`.
    // Also require access to the name that is actually registered.
    let state = call.api.deps.backend.state();
    let trace = ReadTrace::off();
    let registered = state.read(&trace).service_name(key);
    if registered.is_in_default() {
        require(&registered.to_string())
    } else {
        Ok(())
    }
}

/// Waits until this server's state satisfies the request's consistency mode, and returns `true` if there is a leader.
/// Falls back to a stale read if there is no leader, because a stale explanation is more useful than an error.
async fn catch_up(call: &ApiCall) -> Result<bool, ApiError> {
    let backend = &call.api.deps.backend;
    let fresh = backend.barrier(call.options()?.consistency).await;
    call.renew_if_outdated().await?;
    match fresh {
        Ok(freshness) => Ok(freshness.known_leader),
        Err(ReadError::NoLeader | ReadError::Timeout(_)) => {
            backend.barrier(ReadConsistency::Stale).await?;
            Ok(false)
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns the lowercased names of the nodes that run proxies for `services`.
fn nodes_of(call: &ApiCall, services: &[&str]) -> BTreeSet<String> {
    let state = call.api.deps.backend.state();
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let proxies = services.iter().flat_map(|service| {
        let gateways = reader
            .health_service(service)
            .rows
            .into_iter()
            .filter(|row| weft_mesh::is_served_gateway(&row.service.kind));
        reader
            .connect_instances(service)
            .rows
            .into_iter()
            .chain(gateways)
    });
    proxies
        .map(|proxy| weft_mesh::agent_node(proxy.node).to_ascii_lowercase())
        .collect()
}

/// Returns the lowercased names of all live nodes if one of `services` has no instance or runs in containers, because any
/// agent may have closed a container of that service. Otherwise, returns no nodes.
fn possible_container_hosts(call: &ApiCall, services: &[&str]) -> BTreeSet<String> {
    let state = call.api.deps.backend.state();
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let runs_on_machines = |service: &&str| match reader.health_rows(service).next() {
        Some(row) => !row.service.meta.contains_key(CONTAINER_META),
        None => !nodes_of(call, &[service]).is_empty(),
    };
    if services.iter().all(runs_on_machines) {
        return BTreeSet::new();
    }
    let nodes = reader.nodes().rows.into_iter();
    let alive = nodes.filter(|node| is_alive(call, &node.name));
    alive.map(|node| node.name.to_ascii_lowercase()).collect()
}

/// Returns `true` if every node in `nodes` has sent a current report.
fn has_current_reports(seen: &v1::ObserveReply, nodes: &BTreeSet<String>) -> bool {
    let reports = seen.reports.iter();
    let current = reports.filter(|report| is_current(report, seen.now_millis));
    let reported = current.map(|report| report.node_name.to_ascii_lowercase());
    nodes.is_subset(&reported.collect())
}

/// Returns the lowercased names of the nodes that host an instance of `service` and are marked as failed by gossip.
fn failed_nodes_of(call: &ApiCall, service: &str) -> BTreeSet<String> {
    let state = call.api.deps.backend.state();
    let trace = ReadTrace::off();
    let rows = state.read(&trace).health_service(service).rows;
    let checks = rows.iter().flat_map(|row| &row.checks);
    checks
        .filter(|check| check.id == "serfHealth" && check.status == "critical")
        .map(|check| check.node.to_ascii_lowercase())
        .collect()
}

/// Returns `true` if any node in `nodes` has sent a current report but is still running its diagnostics.
fn awaits_findings(seen: &v1::ObserveReply, nodes: &BTreeSet<String>) -> bool {
    seen.reports.iter().any(|report| {
        report.are_findings_pending
            && is_current(report, seen.now_millis)
            && nodes.contains(&report.node_name.to_ascii_lowercase())
    })
}

/// Returns `true` if every node in `nodes` has reported that its proxies have applied all changes up to `index`, or
/// that a proxy is stuck.
fn has_reports(seen: &v1::ObserveReply, nodes: &BTreeSet<String>, index: u64) -> bool {
    let reports = seen.reports.iter();
    let reports = reports.filter(|report| report.settled_index >= index || is_stuck(report));
    let reported: BTreeSet<String> = reports
        .map(|report| report.node_name.to_ascii_lowercase())
        .collect();
    nodes.is_subset(&reported)
}

/// Returns `true` if a proxy on the node cannot apply its configuration, because it cannot bind its port or has no
/// certificate.
fn is_stuck(report: &v1::NodeReport) -> bool {
    let mut problems = report.proxies.iter().flat_map(|proxy| &proxy.problems);
    problems.any(|problem| STUCK.contains(&problem.reason.as_str()))
}

/// Collects agent reports and the recent traffic of `service`. Polls until `is_complete` returns `true` or a short
/// timeout expires, because a failed agent never reports.
///
/// If `settle_index` is nonzero, agents report as soon as their proxies have applied all changes up to that index. If
/// it is 0, they report at the regular interval.
async fn observe(
    call: &ApiCall,
    service: &str,
    settle_index: u64,
    is_complete: impl Fn(&v1::ObserveReply) -> bool,
) -> v1::ObserveReply {
    let request = v1::ObserveRequest {
        settle_index,
        ..v1::ObserveRequest::default()
    };
    observe_until(call, service, request, REPORT_TIMEOUT, is_complete).await
}

/// Like [`observe`], but also runs `probe`. Waits until the probe's nodes have returned results and all `nodes` have
/// reported, ignoring nodes that are not alive. Returns `None` if no node is alive.
async fn observe_probe(
    call: &ApiCall,
    service: &str,
    mut probe: v1::ProbeRequest,
    nodes: &BTreeSet<String>,
) -> Option<v1::ObserveReply> {
    probe.id = weft_proto::ids::new_uuid();
    let failed = failed_nodes_of(call, &probe.destination);
    probe.nodes.retain(|node| is_alive(call, node));
    let nodes: Vec<_> = nodes
        .iter()
        .filter(|node| is_alive(call, node))
        .chain(&probe.nodes)
        .collect();
    let is_complete = |seen: &v1::ObserveReply| {
        !awaits_findings(seen, &failed)
            && nodes.iter().all(|node| {
                let report = seen
                    .reports
                    .iter()
                    .find(|report| report.node_name.eq_ignore_ascii_case(node));
                report.is_some_and(|report| {
                    // DNS explanations include the node's resolver diagnostics, so wait for the findings.
                    is_current(report, seen.now_millis)
                        && !(probe.nodes.contains(node) && report.probes.is_empty())
                        && (probe.dns_name.is_empty() || !report.are_findings_pending)
                })
            })
    };
    if nodes.is_empty() {
        return None;
    }
    // A nonzero `settle_index` makes servers use a shorter cache TTL. Agents that are already past this index send no
    // extra reports.
    let request = v1::ObserveRequest {
        probe: Some(probe.clone()),
        settle_index: 1,
        ..v1::ObserveRequest::default()
    };
    Some(observe_until(call, service, request, PROBE_TIMEOUT, is_complete).await)
}

async fn observe_until(
    call: &ApiCall,
    service: &str,
    request: v1::ObserveRequest,
    limit: Duration,
    is_complete: impl Fn(&v1::ObserveReply) -> bool,
) -> v1::ObserveReply {
    let deps = &call.api.deps;
    let Some(observer) = &deps.observer else {
        return v1::ObserveReply::default();
    };
    let until = deps.clock.monotonic() + limit;
    loop {
        let step = deps.clock.wall().get() / STEP_MILLIS;
        let request = v1::ObserveRequest {
            traffic: Some(v1::TrafficQuery {
                from_step: step.saturating_sub(STEPS),
                until_step: step + 1,
                service: service.to_ascii_lowercase(),
            }),
            proxies: true,
            refusals: true,
            findings: true,
            ..request.clone()
        };
        let mut seen = observer.observe(request).await.reply;
        hide_paths(call, &mut seen);
        if is_complete(&seen) || deps.clock.monotonic() >= until {
            return seen;
        }
        tokio::time::sleep(REPORT_POLL_INTERVAL).await;
    }
}

/// Returns `true` if gossip considers the node's agent alive, or if the node belongs to a sidecar that holds a lease.
fn is_alive(call: &ApiCall, node: &str) -> bool {
    let state = call.api.deps.backend.state();
    let trace = ReadTrace::off();
    let checks = state.read(&trace).checks_of_node(node).rows;
    checks
        .iter()
        .any(|check| check.id == "serfHealth" && check.status == "passing")
        || weft_cluster::sidecar_node::is_registered(&state, node)
}

/// Returns the upstream name that the proxies of `source` use for `destination`, which may be a service in another
/// cluster.
fn probed_name(call: &ApiCall, source: &str, destination: &str) -> String {
    let state = call.api.deps.backend.state();
    let trace = ReadTrace::off();
    weft_explain::upstream_name(
        state.read(&trace),
        &call.api.deps.info.datacenter,
        source,
        destination,
    )
}

/// Returns the time of the latest change to a config entry or service with one of these names, in Unix milliseconds.
/// Returns 0 if no change is recorded.
fn last_change(call: &ApiCall, names: &[&str]) -> u64 {
    let Some(observer) = &call.api.deps.observer else {
        return 0;
    };
    let kinds = [ChangedKind::ConfigEntry, ChangedKind::Service];
    let queries = names.iter().flat_map(|name| {
        kinds.map(|kind| ChangeQuery {
            kind: Some(kind),
            name: (*name).to_owned(),
            limit: 1,
            ..ChangeQuery::default()
        })
    });
    let pages = queries.map(|query| observer.changes(&query));
    let times = pages.filter_map(|page| Some(page.changes.first()?.at_millis));
    times.max().unwrap_or_default()
}

/// Calls `explain` with the latest catalog state, restricted to what the caller may read.
fn with_facts<T>(
    call: &ApiCall,
    has_leader: bool,
    observations: &v1::ObserveReply,
    explain: impl FnOnce(&ClusterFacts<'_>) -> T,
) -> T {
    let deps = &call.api.deps;
    let state = deps.backend.state();
    let trace = ReadTrace::off();
    let shows = |resource: AclResource, name: &str| {
        call.guard
            .allows(resource, name.as_bytes(), AclAccess::Read)
    };
    let now = match observations.now_millis {
        0 => deps.clock.wall(),
        now => UnixMillis(now),
    };
    explain(&ClusterFacts {
        reader: state.read(&trace),
        datacenter: &deps.info.datacenter,
        default_policy: call.api.config.default_intention_policy,
        has_leader,
        now,
        changed_millis: 0,
        changes: &[],
        traffic_findings: &[],
        observations,
        shows_service: &|key: &str| {
            shows(
                AclResource::Service,
                &state.read(&trace).service_name(key).to_string(),
            )
        },
        shows_node: &|name: &str| shows(AclResource::Node, name),
    })
}
