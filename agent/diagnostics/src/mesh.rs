//! Diagnostic checks for the agent's proxies and for config entries.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use weft_base::ShellCommand;
use weft_proto::service_name::ServiceName;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts, ENTRIES, PROXIES, SELF, SERVICES};
use super::known_services::KnownServices;
use super::local_test::LocalTest;
use super::settings_without_effect::entries_by_problem;
use super::text::field_text;
use super::verdict::{CheckResult, CheckVerdict};
use crate::agent::{inactive_instances, later_starting_instances};
use crate::entries::items;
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
            let wanted = proxy["Index"].as_u64()?;
            let applied = proxy["AppliedIndex"].as_u64()?;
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
                let ends = proxy["LeafExpires"].as_str()?;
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
                let has_no_callers = proxy["Listen"] == ""
                    && proxy["Problems"].as_array().is_some_and(Vec::is_empty);
                let is_known = proxy["IntentionsKnown"] != false || has_no_callers;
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
fn local_proxies(facts: &CheckFacts) -> Result<Vec<&Value>, CheckVerdict> {
    let mut proxies = facts.rows(PROXIES)?;
    proxies.retain(|proxy| field_text(proxy, "CarriedBy").is_empty());
    if proxies.is_empty() {
        Err(CheckVerdict::skipped("the agent runs no proxy"))
    } else {
        Ok(proxies)
    }
}

fn proxy_problem(proxy: &Value, text: &str) -> CheckProblem {
    CheckProblem::new(format!("{} {text}", field_text(proxy, "ID")))
        .about("service", &field_text(proxy, "Service"))
}

/// Calls `problem` for each proxy that this agent runs and reports the returned descriptions. An empty string or `None`
/// means that the proxy has no problem.
fn for_each_proxy(
    facts: &CheckFacts,
    otherwise: fn(Vec<CheckProblem>) -> CheckVerdict,
    problem: impl Fn(&Value) -> Option<String>,
) -> CheckResult {
    let node = facts.node_name()?;
    let found = local_proxies(facts)?.into_iter().filter_map(|proxy| {
        let text = problem(proxy).filter(|text| !text.is_empty())?;
        Some(proxy_problem(proxy, &text).suspecting("node", &node))
    });
    pass_if_no_problems(found, otherwise)
}

/// Warns about sidecars that keep rejecting client certificates. Callers without a certificate, such as probes and port
/// scans, are ignored. Gateways are covered by separate checks.
fn rejected_client_certificates(facts: &CheckFacts) -> CheckResult {
    let refused = facts.events("weft_proxy_handshakes_refused_total");
    let proxies = local_proxies(facts);
    let sidecars = proxies?
        .into_iter()
        .filter(|proxy| proxy["GatewayAddresses"].is_null());
    let services: BTreeSet<_> = sidecars.map(|proxy| field_text(proxy, "Service")).collect();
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
    let proxies = facts.rows(PROXIES);
    let Some(process) = proxies?.into_iter().find_map(|proxy| proxy.get("Process")) else {
        return Ok(CheckVerdict::passed());
    };
    let version = field_text(process, "Version");
    if let Some(own) = crate::servers::program_version(&facts.response(SELF)?["Member"])
        .filter(|own| *own != version)
    {
        return Ok(CheckVerdict::warning(format!(
            "the proxy process runs {version}, but the agent runs {own}"
        )));
    }
    // Also check for failed replacements, because two different builds can have the same version.
    let uptime = Duration::from_secs(process["UptimeSeconds"].as_u64().unwrap_or_default());
    Ok(failures?
        .only_if(|failures| failures.occurred_within(uptime))?
        .warn("the agent failed to replace the proxy process", "time"))
}

/// Reports the problems that the proxies list. Ineffective settings are warnings, and problems that block traffic are
/// failures.
fn problems(facts: &CheckFacts) -> CheckResult {
    let proxies = facts.rows(PROXIES)?;
    if proxies.is_empty() {
        return Err(CheckVerdict::skipped("the agent runs no proxy"));
    }
    let found = proxies.into_iter().flat_map(|proxy| {
        proxy["Problems"]
            .as_array()
            .into_iter()
            .flatten()
            .map(move |one| (proxy, one))
    });
    fail_if_marked(found.map(|(proxy, one)| {
        let reason = field_text(one, "Reason");
        let service = field_text(proxy, "Service");
        if is_port_held_by_envoy(facts, one) {
            let text = format!(
                "{}: an Envoy that rejects the agent's certificate probably still runs this \
                 proxy, with its last configuration ({reason}: {})",
                field_text(proxy, "ID"),
                field_text(one, "Detail")
            );
            let problem = CheckProblem::new(text).with_remedy(GRPC_CA_HINT.to_owned());
            return (
                true,
                problem
                    .about("service", &service)
                    .suspecting("check", "mesh.grpc_ca"),
            );
        }
        let remedy = match reason.as_str() {
            "proxy.process" if field_text(one, "Detail").contains("proxy.socket") => {
                "start weft proxy run, or its container".to_owned()
            }
            "proxy.process" | "proxy.start" => "systemctl restart weft-proxy".to_owned(),
            "proxy.listen" if field_text(one, "Detail").contains("weft capture") => {
                "start weft capture".to_owned()
            }
            "proxy.listen" => "find the other program with ss -lntp and stop it, or give the \
                               proxy another port"
                .to_owned(),
            "proxy.view_refused" => format!("register {service} with a valid token"),
            reason => format!("weft explain {reason}"),
        };
        let problem = CheckProblem::new(format!(
            "{}: {reason} ({})",
            field_text(proxy, "ID"),
            field_text(one, "Detail")
        ));
        let problem = match reason.as_str() {
            "gateway.intention" => problem.suspecting("check", "gateways.routing"),
            _ => problem,
        };
        (
            one["Severity"] != "warning",
            problem.with_remedy(remedy).about("service", &service),
        )
    }))
}

/// Returns `true` if a listener error is probably caused by an Envoy that rejects the agent's certificate. Such an
/// Envoy keeps its ports open, so the agent cannot start the proxy in its place.
fn is_port_held_by_envoy(facts: &CheckFacts, problem: &Value) -> bool {
    problem["Reason"] == "proxy.listen"
        && field_text(problem, "Detail").contains("in use")
        && (facts.events(GRPC_REJECTIONS)).is_ok_and(|events| events.count() > 0)
}

/// Warns about all config entry settings that have no effect. No other check covers entries that are unrelated to this
/// agent's proxies.
fn settings(facts: &CheckFacts) -> CheckResult {
    let entries = facts.response(ENTRIES)?;
    let datacenter = field_text(&facts.response(SELF)?["Config"], "Datacenter");
    let found = entries_by_problem(entries, &datacenter);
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

/// Returns `true` if the proxy's addresses can be tested from the agent's network.
fn is_in_host_network(proxy: &&Value) -> bool {
    !weft_catalog::mesh::is_of_nomad(ServiceName::parse(&field_text(proxy, "ID")).name())
}

/// Returns the address of the application behind a registered sidecar.
fn application_address(service: &Value) -> Option<String> {
    let proxy = &service["Proxy"];
    let port = proxy["LocalServicePort"]
        .as_u64()
        .filter(|port| *port > 0)?;
    let host = match field_text(proxy, "LocalServiceAddress") {
        none if none.is_empty() => "127.0.0.1".to_owned(),
        host => host,
    };
    Some(format!("{host}:{port}"))
}

fn services(facts: &CheckFacts) -> CheckResult {
    let inactive = inactive_instances(facts)?;
    let is_active = |proxy: &Value| {
        !inactive.contains("")
            && !inactive.contains(&field_text(&proxy["Proxy"], "DestinationServiceID"))
    };
    let services = facts.rows(SERVICES)?.into_iter().filter(is_in_host_network);
    let checks = facts.response(crate::facts::CHECKS)?;
    // Skip containers, because their ports refuse connections from the agent's network.
    let is_container = |proxy: &Value| {
        let key = field_text(&proxy["Proxy"], "DestinationServiceID");
        let instance = ServiceName::parse(&key);
        let id = format!("container:{}", instance.name());
        checks.get(&*instance.sibling(&id).key()).is_some()
    };
    let tests = services
        .filter(|proxy| is_active(proxy) && !is_container(proxy))
        .filter_map(|service| {
            let address = application_address(service)?;
            let name = field_text(&service["Proxy"], "DestinationServiceName");
            let closed =
                CheckProblem::new(format!("{name} does not accept connections at {address}"))
                    .with_remedy(format!(
                        "check that {name} is running and listens at {address}, or register the \
                         port that it uses"
                    ))
                    .about("service", &name)
                    .suspecting("service", &name);
            let instance = field_text(&service["Proxy"], "DestinationServiceID");
            Some(((instance, closed), LocalTest::Connect(address)))
        });
    let mut failed = failed_tests(facts, tests)?;
    if !failed.is_empty()
        && let Some(starting) = later_starting_instances(facts)
    {
        failed.retain(|(instance, _)| !starting.contains(instance));
    }
    let problems = failed.into_iter().map(|(_, closed)| closed);
    pass_if_no_problems(problems, CheckVerdict::Warning)
}

fn listens(facts: &CheckFacts) -> CheckResult {
    let node = &facts.node_name()?;
    let proxies = facts.rows(PROXIES)?.into_iter().filter(is_in_host_network);
    let tests = proxies.flat_map(|proxy| {
        // Test all addresses, because a gateway listens on several ports.
        let ports = proxy["GatewayAddresses"].as_array().into_iter().flatten();
        let addresses: BTreeSet<&str> = ports
            .chain([&proxy["Listen"]])
            .filter_map(Value::as_str)
            .filter(|at| !at.is_empty())
            .collect();
        addresses.into_iter().map(move |address| {
            let closed = proxy_problem(proxy, &format!("does not accept connections at {address}"))
                .suspecting("node", node)
                .suspecting("service", &field_text(proxy, "Service"));
            (closed, LocalTest::Connect(address.to_owned()))
        })
    });
    pass_if_no_problems(failed_tests(facts, tests)?, CheckVerdict::Failed)
}

/// Returns the names of the proxy's upstream services that have no endpoints.
pub(crate) fn empty_upstreams(proxy: &Value) -> impl Iterator<Item = String> {
    let empty = items(proxy, "Upstreams")
        .filter(|one| one["Endpoints"].as_array().is_some_and(Vec::is_empty));
    // Strip the `#<number>` suffix that distinguishes multiple upstreams for the same service.
    empty.filter_map(|one| Some(one["Name"].as_str()?.split('#').next()?.to_owned()))
}

/// Warns about upstreams without a healthy instance. A misspelled name is the most frequent cause.
fn upstreams(facts: &CheckFacts) -> CheckResult {
    upstreams_of(facts, &local_proxies(facts)?)
}

/// Warns about upstreams without endpoints. Each pair of calling service and upstream is reported once, even if the
/// service has several proxies.
pub(crate) fn upstreams_of(facts: &CheckFacts, proxies: &[&Value]) -> CheckResult {
    let mut problems = Vec::new();
    let mut seen = BTreeSet::new();
    for proxy in proxies {
        for name in empty_upstreams(proxy).collect::<BTreeSet<_>>() {
            if !seen.insert((field_text(proxy, "Service"), name.clone()))
                || is_being_deployed(facts, &name)
            {
                continue;
            }
            let shown = KnownServices::read(facts)
                .map_or_else(|_| name.clone(), |known| known.with_correction(&name));
            let remedy = ShellCommand::new("weft explain call")
                .arg(field_text(proxy, "Service"))
                .arg(&name);
            let problem = proxy_problem(
                proxy,
                &format!("has no healthy instance of its upstream {shown}"),
            );
            problems.push(
                problem
                    .with_remedy(remedy)
                    .suspecting("service", &name)
                    .suspecting("entry", &format!("service-resolver/{name}"))
                    .about_call(field_text(proxy, "Service"), name),
            );
        }
    }
    pass_if_no_problems(problems, CheckVerdict::Warning)
}

/// Warns about sidecars that belong to a service that is not registered.
fn sidecars(facts: &CheckFacts) -> CheckResult {
    let services = facts.rows(SERVICES)?;
    let ids: BTreeSet<&str> = services
        .iter()
        .filter_map(|service| service["ID"].as_str())
        .collect();
    let lost = services.iter().filter_map(|sidecar| {
        let service = sidecar["Proxy"]["DestinationServiceID"].as_str()?;
        let is_lost = !service.is_empty() && !ids.contains(service);
        let id = field_text(sidecar, "ID");
        is_lost.then(|| {
            CheckProblem::new(format!(
                "{id} belongs to {service}, which is not registered"
            ))
            .with_remedy(format!(
                "register {service}, or run {}",
                ShellCommand::new("weft services deregister").flag("id", &id)
            ))
            .about(
                "service",
                &field_text(&sidecar["Proxy"], "DestinationServiceName"),
            )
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
