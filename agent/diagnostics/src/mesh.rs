//! Diagnostic checks for the agent's proxies and for config entries.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_api::catalog::ProxyDestinationEntry;
use weft_api::mesh::proxies::{AgentProxyEntry, ProxyProblemEntry, ProxyUpstreamEntry};
use weft_base::ShellCommand;
use weft_proto::service_name::ServiceName;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts};
use super::known_services::KnownServices;
use super::local_test::LocalTest;
use super::settings_without_effect::entries_by_problem;
use super::verdict::{CheckResult, CheckVerdict};
use crate::agent::{inactive_instances, later_starting_instances};
use crate::metrics::RecentEvents;
use crate::services::is_being_deployed;
use crate::verdict::{CheckProblem, fail_if_marked, pass_if_no_problems};

/// Minimum number of proxy process restarts that counts as a crash loop. Fewer restarts may have been triggered by an
/// operator.
const RESTARTS_MIN: u64 = 3;
/// Time without a restart after which the proxy process is stable again.
const STABLE_TIME: Duration = Duration::from_mins(5);

/// Metric that counts gRPC clients that rejected the agent's certificate.
pub(crate) const GRPC_REJECTIONS: &str = "weft_xds_certificate_rejections_total";
const GRPC_CA_HINT: &str = "give the client the agent's current CA: run weft connect envoy again with that -grpc-ca-file, and restart Envoy; the log has its address (grpc.certificate_rejected)";

/// Checks of the config entries.
pub(crate) const CLUSTER_CHECKS: &[AgentCheck] = &[DiagnosticCheck {
    id: "mesh.settings",
    condition: "all settings of the config entries take effect",
    hint: "remove the setting with weft config write, or the entry with weft config delete; see \"Settings and their effect\" in the guide",
    evaluate: settings,
}];

/// Checks for short-lived conditions, which only `weft check` runs.
pub(crate) const COMMAND_CHECKS: &[AgentCheck] = &[DiagnosticCheck {
    id: "mesh.applied",
    condition: "the proxies use the newest configuration",
    hint: "check again in a second; weft monitor shows settings that a proxy does not support",
    evaluate: |facts| {
        for_each_proxy(facts, CheckVerdict::Warning, |proxy| {
            let wanted = proxy.index;
            let applied = proxy.applied_index?;
            Some(if applied < wanted {
                format!("uses configuration {applied}, but the newest is {wanted}")
            } else {
                String::new()
            })
        })
    },
}];

pub(crate) const CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "mesh.problems",
        condition: "the proxies support their whole configuration",
        hint: "weft proxy status lists the problems of each proxy",
        evaluate: problems,
    },
    DiagnosticCheck {
        id: "mesh.grpc_ca",
        condition: "Envoys and sidecar tasks accept the certificate of the agent's gRPC port",
        hint: GRPC_CA_HINT,
        evaluate: |facts| {
            let events = facts.events_if_counted(GRPC_REJECTIONS)?;
            Ok(events.warn(
                "an Envoy or another client of the gRPC port does not trust the agent's CA, so it gets no configuration: it rejected the agent's certificate",
                "time",
            ))
        },
    },
    DiagnosticCheck {
        id: "mesh.listens",
        condition: "the proxies accept connections",
        hint: "check the packet filter; weft proxy status shows the address of each proxy",
        evaluate: listens,
    },
    DiagnosticCheck {
        id: "mesh.services",
        condition: "the services behind the proxies accept connections",
        hint: "check that the service is running and listens on its registered port",
        evaluate: services,
    },
    DiagnosticCheck {
        id: "mesh.certificates",
        condition: "every proxy has a valid certificate",
        hint: "find the reason with weft ca status and weft monitor (leaf.*)",
        evaluate: |facts| {
            let now = facts.in_days(0);
            for_each_proxy(facts, CheckVerdict::Failed, |proxy| {
                // Mesh gateways do not need a leaf certificate.
                let ends = proxy.leaf_expires.as_deref()?;
                Some(match ends {
                    "" => "has no certificate".to_owned(),
                    ends if ends < now.as_str() => format!("has a certificate that expired {ends}"),
                    _ => String::new(),
                })
            })
        },
    },
    DiagnosticCheck {
        id: "mesh.intentions",
        condition: "every proxy has received the intentions",
        hint: "the proxy refuses all callers until a server has sent the intentions: see servers.leader",
        evaluate: |facts| {
            for_each_proxy(facts, CheckVerdict::Failed, |proxy| {
                // A container without a port has no callers, so it does not need intentions.
                let has_no_callers = proxy.listen.is_empty() && proxy.problems.is_empty();
                let is_known = proxy.intentions_known != Some(false) || has_no_callers;
                Some(if is_known {
                    String::new()
                } else {
                    "has not received the intentions".to_owned()
                })
            })
        },
    },
    DiagnosticCheck {
        id: "mesh.upstreams",
        condition: "every upstream has a healthy instance",
        hint: "see weft catalog services; the upstream must be registered with a sidecar, and healthy",
        evaluate: upstreams,
    },
    DiagnosticCheck {
        id: "mesh.turned_away",
        condition: "sidecars accept the certificates of their callers",
        hint: "weft proxy status lists the reasons; check the caller's certificate and the clocks of both machines",
        evaluate: rejected_client_certificates,
    },
    DiagnosticCheck {
        id: "mesh.steady",
        condition: "the proxy process does not crash repeatedly",
        hint: "find the reason with journalctl -u weft -u weft-proxy; please report a panic",
        evaluate: restarts,
    },
    DiagnosticCheck {
        id: "mesh.replaced",
        condition: "the proxy process runs the agent's version",
        hint: "the log has the reason (proxy.replace); systemctl restart weft-proxy replaces the process and closes its connections",
        evaluate: replaced,
    },
    DiagnosticCheck {
        id: "mesh.sidecars",
        condition: "every sidecar belongs to a registered service",
        hint: "register the service, or remove the sidecar with weft services deregister",
        evaluate: sidecars,
    },
    DiagnosticCheck {
        id: "mesh.access_log",
        condition: "the access log of the proxies is complete",
        hint: "the disk or the program that reads the access log is too slow, or the disk is full; the log has the error (proxy.access_log)",
        evaluate: |facts| {
            let events = facts.events_if_counted("weft_proxy_access_log_lost_total")?;
            Ok(events
                .only_if(RecentEvents::is_sustained)?
                .warn("the access log lost", "line"))
        },
    },
    DiagnosticCheck {
        id: "mesh.traces",
        condition: "a collector accepts the traces of the proxies",
        hint: "check the collector's address in the proxy-defaults; the log has the error (proxy.tracing)",
        evaluate: |facts| {
            let events = facts.events_if_counted("weft_proxy_spans_lost_total")?;
            Ok(events
                .only_if(RecentEvents::is_sustained)?
                .warn("the proxies dropped", "trace span"))
        },
    },
];

/// Returns the proxies that this agent runs, or skips the check if there are no such proxies.
fn builtin_proxies(facts: &CheckFacts) -> Result<Vec<&AgentProxyEntry>, CheckVerdict> {
    let proxies = facts.local_proxies()?.iter();
    let proxies: Vec<_> = proxies
        .filter(|proxy| proxy.carried_by.is_empty())
        .collect();
    if proxies.is_empty() {
        Err(CheckVerdict::skipped("the agent runs no proxy"))
    } else {
        Ok(proxies)
    }
}

fn proxy_problem(proxy: &AgentProxyEntry, text: &str) -> CheckProblem {
    CheckProblem::new(format!("{} {text}", proxy.id)).about("service", &proxy.service)
}

/// Calls `problem` for each proxy that this agent runs and reports the returned descriptions. An empty string or `None`
/// means that the proxy has no problem.
fn for_each_proxy(
    facts: &CheckFacts,
    otherwise: fn(Vec<CheckProblem>) -> CheckVerdict,
    problem: impl Fn(&AgentProxyEntry) -> Option<String>,
) -> CheckResult {
    let node = facts.node_name()?;
    let found = builtin_proxies(facts)?.into_iter().filter_map(|proxy| {
        let text = problem(proxy).filter(|text| !text.is_empty())?;
        Some(proxy_problem(proxy, &text).suspecting("node", node))
    });
    pass_if_no_problems(found, otherwise)
}

/// Warns about sidecars that keep rejecting client certificates. Callers without a certificate, such as probes and port
/// scans, are ignored. Gateways are covered by separate checks.
fn rejected_client_certificates(facts: &CheckFacts) -> CheckResult {
    let refused = facts.events("weft_proxy_handshakes_refused_total");
    let proxies = builtin_proxies(facts);
    let sidecars = proxies?
        .into_iter()
        .filter(|proxy| proxy.gateway_addresses.is_empty());
    let services: BTreeSet<_> = sidecars.map(|proxy| proxy.service.as_str()).collect();
    let refused = refused?
        .with("destination", |service| services.contains(service))
        .with("reason", |reason| reason.starts_with("identity."));
    let mut problems = Vec::new();
    for (service, refused) in refused.by("destination") {
        for (reason, refused) in refused
            .by("reason")
            .iter()
            .filter(|(_, refused)| refused.is_sustained())
        {
            let text = format!(
                "the proxy of {service} rejected a caller's certificate {} ({reason})",
                refused.describe("time")
            );
            problems.push(
                CheckProblem::new(text)
                    .with_remedy(format!("weft explain {reason}"))
                    .about("service", &service),
            );
        }
    }
    pass_if_no_problems(problems, CheckVerdict::Warning)
}

fn restarts(facts: &CheckFacts) -> CheckResult {
    let restarts = facts.events_if_counted("weft_proxy_process_restarts_total")?;
    let restarts = restarts.only_if(|restarts| {
        restarts.count() >= RESTARTS_MIN && restarts.occurred_within(STABLE_TIME)
    })?;
    Ok(restarts.warn("the proxy process restarted", "time"))
}

fn replaced(facts: &CheckFacts) -> CheckResult {
    let failures = facts.events("weft_proxy_process_not_replaced_total");
    let proxies = facts.local_proxies();
    let Some(process) = proxies?.iter().find_map(|proxy| proxy.process.as_ref()) else {
        return Ok(CheckVerdict::passed());
    };
    let version = &process.version;
    if let Some(own) = facts
        .agent()?
        .member
        .weft_version()
        .filter(|own| own != version)
    {
        return Ok(CheckVerdict::warning(format!(
            "the proxy process runs {version}, but the agent runs {own}"
        )));
    }
    // Also check for failed replacements, because two different builds can have the same version.
    let uptime = Duration::from_secs(process.uptime_seconds);
    Ok(failures?
        .only_if(|failures| failures.occurred_within(uptime))?
        .warn("the agent failed to replace the proxy process", "time"))
}

/// Reports the problems that the proxies list. Ineffective settings are warnings, and problems that block traffic are
/// failures.
fn problems(facts: &CheckFacts) -> CheckResult {
    let proxies = facts.local_proxies()?;
    if proxies.is_empty() {
        return Err(CheckVerdict::skipped("the agent runs no proxy"));
    }
    let mut all = Vec::from_iter(
        proxies
            .iter()
            .flat_map(|proxy| proxy.problems.iter().map(move |reported| (proxy, reported))),
    );
    let is_of_process = |reported: &ProxyProblemEntry| reported.reason == "proxy.process";
    all.dedup_by(|(proxy, reported), (same, earlier)| {
        proxy.id == same.id && is_of_process(reported) && is_of_process(earlier)
    });
    let first = all
        .iter()
        .find(|(_, reported)| is_of_process(reported))
        .map(|(proxy, _)| &proxy.service);
    fail_if_marked(all.iter().map(|(proxy, reported)| {
        let (is_failure, problem) = reported_problem(facts, proxy, reported);
        // All proxies of the agent share one process, so its fault is one finding.
        match first.filter(|_| is_of_process(reported)) {
            Some(first) => (is_failure, problem.suspecting("service", first)),
            None => (is_failure, problem),
        }
    }))
}

/// Converts a problem that a proxy reports. The flag is `true` if the problem is a failure rather than a warning.
fn reported_problem(
    facts: &CheckFacts,
    proxy: &AgentProxyEntry,
    reported: &ProxyProblemEntry,
) -> (bool, CheckProblem) {
    let AgentProxyEntry { id, service, .. } = proxy;
    let ProxyProblemEntry { reason, detail, .. } = reported;
    if is_port_used_by_envoy(facts, reported) {
        let text = format!(
            "{id}: an Envoy that rejects the agent's certificate probably still runs this \
             proxy, with its last configuration ({reason}: {detail})"
        );
        let problem = CheckProblem::new(text)
            .with_remedy(GRPC_CA_HINT)
            .about("service", service)
            .suspecting("check", "mesh.grpc_ca");
        return (true, problem);
    }
    let remedy = match reason.as_str() {
        "proxy.process" if detail.contains("proxy.socket") => {
            "start weft proxy run, or its container".to_owned()
        }
        "proxy.process" | "proxy.start" => "systemctl restart weft-proxy".to_owned(),
        "proxy.listen" if detail.contains("weft capture") => "start weft capture".to_owned(),
        "proxy.listen" => "find the other program with ss -lntp and stop it, or give the \
                           proxy another port"
            .to_owned(),
        "proxy.view_refused" => format!("register {service} with a valid token"),
        reason => format!("weft explain {reason}"),
    };
    let problem = CheckProblem::new(format!("{id}: {reason} ({detail})"));
    let problem = match reason.as_str() {
        "gateway.intention" => problem.suspecting("check", "gateways.routing"),
        _ => problem,
    };
    (
        reported.severity != "warning",
        problem.with_remedy(remedy).about("service", service),
    )
}

/// Returns `true` if a listener error is probably caused by an Envoy that rejects the agent's certificate. Such an
/// Envoy keeps its ports open, so the agent cannot start the proxy in its place.
fn is_port_used_by_envoy(facts: &CheckFacts, problem: &ProxyProblemEntry) -> bool {
    problem.reason == "proxy.listen"
        && problem.detail.contains("in use")
        && (facts.events(GRPC_REJECTIONS)).is_ok_and(|events| events.count() > 0)
}

/// Warns about all config entry settings that have no effect. No other check covers entries that are unrelated to this
/// agent's proxies.
fn settings(facts: &CheckFacts) -> CheckResult {
    let entries = facts.entry_documents()?;
    let datacenter = &facts.agent()?.config.datacenter;
    let found = entries_by_problem(entries, datacenter);
    Ok(if found.is_empty() {
        CheckVerdict::passed()
    } else {
        CheckVerdict::Warning(
            found
                .into_iter()
                .map(|(text, entry)| CheckProblem::new(text).about("entry", &entry))
                .collect(),
        )
    })
}

/// Returns `true` if the addresses of the proxy with this ID can be tested from the agent's network.
fn is_in_host_network(id: &str) -> bool {
    !weft_catalog::mesh::is_of_nomad(ServiceName::parse(id).name())
}

/// Returns the address of the application behind a registered sidecar.
fn application_address(proxy: &ProxyDestinationEntry) -> Option<String> {
    let port = proxy.local_service_port;
    let host = match proxy.local_service_address.as_str() {
        "" => "127.0.0.1",
        host => host,
    };
    (port > 0).then(|| format!("{host}:{port}"))
}

fn services(facts: &CheckFacts) -> CheckResult {
    let inactive = inactive_instances(facts)?;
    let is_active = |proxy: &ProxyDestinationEntry| {
        !inactive.contains("") && !inactive.contains(proxy.destination_service_id.as_str())
    };
    let services = facts.local_services()?.values();
    let checks = facts.local_checks()?;
    // Skip containers, because their ports refuse connections from the agent's network.
    let is_container = |proxy: &ProxyDestinationEntry| {
        let instance = ServiceName::parse(&proxy.destination_service_id);
        let id = format!("container:{}", instance.name());
        checks.contains_key(&*instance.sibling(&id).key())
    };
    let tests = services
        .filter(|service| is_in_host_network(&service.id))
        .map(|service| &service.proxy)
        .filter(|proxy| is_active(proxy) && !is_container(proxy))
        .filter_map(|proxy| {
            let address = application_address(proxy)?;
            let name = &proxy.destination_service_name;
            let closed =
                CheckProblem::new(format!("{name} does not accept connections at {address}"))
                    .with_remedy(format!(
                        "check that {name} is running and listens at {address}, or register the \
                         port that it uses"
                    ))
                    .about("service", name)
                    .suspecting("service", name);
            Some((
                (&proxy.destination_service_id, closed),
                LocalTest::Connect(address),
            ))
        });
    let mut failed = failed_tests(facts, tests)?;
    if !failed.is_empty()
        && let Some(starting) = later_starting_instances(facts)
    {
        failed.retain(|(instance, _)| !starting.contains(*instance));
    }
    let problems = failed.into_iter().map(|(_, closed)| closed);
    pass_if_no_problems(problems, CheckVerdict::Warning)
}

fn listens(facts: &CheckFacts) -> CheckResult {
    let node = facts.node_name()?;
    let proxies = facts
        .local_proxies()?
        .iter()
        .filter(|proxy| is_in_host_network(&proxy.id));
    let tests = proxies.flat_map(|proxy| {
        // Test all addresses, because a gateway listens on several ports.
        let ports = proxy.gateway_addresses.iter();
        let addresses: BTreeSet<&str> = ports
            .chain([&proxy.listen])
            .map(String::as_str)
            .filter(|at| !at.is_empty())
            .collect();
        addresses.into_iter().map(move |address| {
            let closed = proxy_problem(proxy, &format!("does not accept connections at {address}"))
                .suspecting("node", node)
                .suspecting("service", &proxy.service);
            (closed, LocalTest::Connect(address.to_owned()))
        })
    });
    pass_if_no_problems(failed_tests(facts, tests)?, CheckVerdict::Failed)
}

/// Returns the names of the upstream services that have no endpoints.
pub(crate) fn empty_upstreams(upstreams: &[ProxyUpstreamEntry]) -> impl Iterator<Item = &str> {
    let empty = upstreams
        .iter()
        .filter(|upstream| upstream.endpoints.is_empty());
    // Strip the `#<number>` suffix that distinguishes multiple upstreams for the same service.
    empty.filter_map(|upstream| upstream.name.split('#').next())
}

/// Warns about upstreams without a healthy instance. A misspelled name is the most frequent cause.
fn upstreams(facts: &CheckFacts) -> CheckResult {
    let proxies = builtin_proxies(facts)?.into_iter();
    upstreams_of(
        facts,
        proxies.map(|proxy| CallingProxy {
            id: &proxy.id,
            service: &proxy.service,
            upstreams: &proxy.upstreams,
        }),
    )
}

/// A proxy on this or another machine, with its upstreams.
pub(crate) struct CallingProxy<'a> {
    pub(crate) id: &'a str,
    pub(crate) service: &'a str,
    pub(crate) upstreams: &'a [ProxyUpstreamEntry],
}

/// Warns about upstreams without endpoints. Each pair of calling service and upstream is reported once, even if the
/// service has several proxies.
pub(crate) fn upstreams_of<'a>(
    facts: &CheckFacts,
    proxies: impl Iterator<Item = CallingProxy<'a>>,
) -> CheckResult {
    let mut problems = Vec::new();
    let mut seen = BTreeSet::new();
    for proxy in proxies {
        for name in empty_upstreams(proxy.upstreams).collect::<BTreeSet<_>>() {
            if !seen.insert((proxy.service, name)) || is_being_deployed(facts, name) {
                continue;
            }
            let shown = KnownServices::read(facts)
                .map_or_else(|_| name.to_owned(), |known| known.with_correction(name));
            let remedy = ShellCommand::new("weft explain call")
                .arg(proxy.service)
                .arg(name);
            let text = format!(
                "{} has no healthy instance of its upstream {shown}",
                proxy.id
            );
            problems.push(
                CheckProblem::new(text)
                    .with_remedy(remedy)
                    .suspecting("service", name)
                    .suspecting("entry", &format!("service-resolver/{name}"))
                    .about_call(proxy.service.to_owned(), name.to_owned()),
            );
        }
    }
    pass_if_no_problems(problems, CheckVerdict::Warning)
}

/// Warns about sidecars that belong to a service that is not registered.
fn sidecars(facts: &CheckFacts) -> CheckResult {
    let services = facts.local_services()?;
    let ids: BTreeSet<&str> = services
        .values()
        .map(|service| service.id.as_str())
        .collect();
    let lost = services.values().filter_map(|sidecar| {
        let service = sidecar.proxy.destination_service_id.as_str();
        let is_lost = !service.is_empty() && !ids.contains(service);
        let id = &sidecar.id;
        is_lost.then(|| {
            CheckProblem::new(format!(
                "{id} belongs to {service}, which is not registered"
            ))
            .with_remedy(format!(
                "register {service}, or run {}",
                ShellCommand::new("weft services deregister").flag("id", id)
            ))
            .about("service", &sidecar.proxy.destination_service_name)
        })
    });
    pass_if_no_problems(lost, CheckVerdict::Warning)
}

/// Runs `tests` and returns the values associated with the failed tests.
fn failed_tests<T>(
    facts: &CheckFacts,
    tests: impl Iterator<Item = (T, LocalTest)>,
) -> Result<Vec<T>, CheckVerdict> {
    let results = facts.test_all(tests)?.into_iter();
    let failed = results.filter(|(_, result)| result.is_err());
    Ok(failed.map(|(problem, _)| problem).collect())
}
