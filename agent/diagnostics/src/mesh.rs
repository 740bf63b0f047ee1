//! Checks of the agent's proxies, and of all config entries.

use std::collections::BTreeSet;

use serde_json::Value;
use weft_proto::service_name::ServiceName;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts, ENTRIES, PROXIES, SELF, SERVICES};
use super::known_services::KnownServices;
use super::local_test::LocalTest;
use super::settings_without_effect::settings_without_effect;
use super::text::field_text;
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};
use crate::verdict::{CheckProblem, fail_if_marked, pass_without};

/// Checks of the config entries.
pub(crate) const CLUSTER_CHECKS: &[AgentCheck] = &[DiagnosticCheck {
    id: "mesh.settings",
    condition: "all settings of the config entries take effect",
    hint: "remove the setting with weft config write, or the entry with weft config delete; see \"Settings and their effect\" in the guide",
    evaluate: settings,
}];

/// Checks of conditions that change within moments.
pub(crate) const COMMAND_CHECKS: &[AgentCheck] = &[DiagnosticCheck {
    id: "mesh.applied",
    condition: "the proxies use the newest configuration",
    hint: "check again in a second; weft monitor shows settings that a proxy does not support",
    evaluate: |facts| {
        for_each_proxy(facts, CheckVerdict::Warning, |proxy| {
            let (wanted, applied) = (proxy["Index"].as_u64()?, proxy["AppliedIndex"].as_u64()?);
            Some(match applied < wanted {
                true => format!("uses configuration {applied}, the newest is {wanted}"),
                false => String::new(),
            })
        })
    },
}];

pub(crate) const CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "mesh.problems",
        condition: "the proxies support their whole configuration",
        hint: "see weft proxy status; weft explain REASON describes each reason",
        evaluate: problems,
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
        hint: "start the service, and check that it listens on its registered port",
        evaluate: services,
    },
    DiagnosticCheck {
        id: "mesh.certificates",
        condition: "every proxy has a valid certificate",
        hint: "find the reason with weft ca status and weft monitor (leaf.*)",
        evaluate: |facts| {
            let now = facts.in_days(0);
            for_each_proxy(facts, CheckVerdict::Failed, |proxy| {
                // Mesh gateways need none.
                let ends = proxy["LeafExpires"].as_str()?;
                Some(match ends {
                    "" => "has no certificate".to_owned(),
                    ends if ends < now.as_str() => format!("its certificate expired {ends}"),
                    _ => String::new(),
                })
            })
        },
    },
    DiagnosticCheck {
        id: "mesh.intentions",
        condition: "every proxy has received the intentions",
        hint: "it refuses all callers until a server has sent the intentions: see servers.leader",
        evaluate: |facts| {
            for_each_proxy(facts, CheckVerdict::Failed, |proxy| {
                // A container without a port has no callers.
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
        condition: "all callers had a valid certificate",
        hint: "weft explain REASON describes what is wrong with a caller's certificate",
        evaluate: |facts| {
            for_each_proxy(facts, CheckVerdict::Warning, |proxy| {
                let reasons = proxy["TurnedAway"].as_array()?.iter();
                // That is the purpose of `AllowedClientNetworks`, and it also meets the agent's own test of the port.
                let reasons = reasons.filter(|one| one["Reason"] != "gateway.client_network");
                let reasons = reasons.map(|one| {
                    format!(
                        "refused {} callers: {}",
                        field_text(one, "Count"),
                        field_text(one, "Reason")
                    )
                });
                Some(reasons.collect::<Vec<_>>().join(", "))
            })
        },
    },
    DiagnosticCheck {
        id: "mesh.steady",
        condition: "the proxy process has not crashed",
        hint: "find the reason with journalctl -u weft -u weft-proxy; please report a panic",
        evaluate: |facts| {
            facts.warn_if_counted(
                "weft_proxy_process_restarts_total",
                "restarts of the proxy process",
            )
        },
    },
    DiagnosticCheck {
        id: "mesh.replaced",
        condition: "the proxy process runs the agent's version",
        hint: "the log has the reason (proxy.replace); systemctl restart weft-proxy replaces it, and closes its connections",
        evaluate: |facts| {
            facts.warn_if_counted(
                "weft_proxy_process_not_replaced_total",
                "replacements of the proxy process have failed",
            )
        },
    },
    DiagnosticCheck {
        id: "mesh.sidecars",
        condition: "every sidecar belongs to a registered service",
        hint: "register the service, or remove the sidecar with weft services deregister -id=ID",
        evaluate: sidecars,
    },
    DiagnosticCheck {
        id: "mesh.access_log",
        condition: "the access log of the proxies is complete",
        hint: "its disk or its reader is too slow, or the disk is full; the log has the error (proxy.access_log)",
        evaluate: |facts| {
            facts.warn_if_counted(
                "weft_proxy_access_log_lost_total",
                "lines of the access log were lost",
            )
        },
    },
    DiagnosticCheck {
        id: "mesh.traces",
        condition: "a collector accepts the traces of the proxies",
        hint: "check the collector's address in the proxy-defaults; the log has the error (proxy.tracing)",
        evaluate: |facts| {
            facts.warn_if_counted("weft_proxy_spans_lost_total", "trace spans were lost")
        },
    },
];

/// Reports the problem of each proxy that this agent runs; an empty text means that there is none.
fn for_each_proxy(
    facts: &CheckFacts,
    otherwise: fn(Vec<CheckProblem>) -> CheckVerdict,
    problem: impl Fn(&Value) -> Option<String>,
) -> CheckResult {
    let ours = facts.rows(PROXIES)?.into_iter();
    let ours: Vec<&Value> = ours
        .filter(|proxy| field_text(proxy, "CarriedBy").is_empty())
        .collect();
    if ours.is_empty() {
        return Err(CheckVerdict::skipped("the agent runs no proxy"));
    }
    let found = ours.into_iter().filter_map(|proxy| {
        let problem = problem(proxy).filter(|text| !text.is_empty())?;
        Some(format!("{}: {problem}", field_text(proxy, "ID")))
    });
    pass_if_empty(found.collect(), otherwise)
}

/// Settings without effect are a warning; problems that block traffic are failures.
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
        let (reason, service) = (field_text(one, "Reason"), field_text(proxy, "Service"));
        let remedy = match reason.as_str() {
            "proxy.process" if field_text(one, "Detail").contains("proxy.socket") => {
                "start weft proxy run, or its container".to_owned()
            }
            "proxy.process" | "proxy.start" => "systemctl restart weft-proxy".to_owned(),
            "proxy.listen" if field_text(one, "Detail").contains("weft capture") => {
                "start weft capture".to_owned()
            }
            "proxy.listen" => {
                "find the other program with ss -lntp and stop it, or give the proxy another port"
                    .to_owned()
            }
            "proxy.view_refused" => format!("register {service} with a valid token"),
            reason => format!("weft explain {reason}"),
        };
        let problem = CheckProblem::new(format!(
            "{}: {reason} ({})",
            field_text(proxy, "ID"),
            field_text(one, "Detail")
        ));
        (
            one["Severity"] != "warning",
            problem.with_remedy(remedy).about("service", &service),
        )
    }))
}

/// Lists all settings without effect, because no other check covers config entries that concern none of this agent's
/// proxies.
fn settings(facts: &CheckFacts) -> CheckResult {
    let entries = facts.response(ENTRIES)?;
    let datacenter = field_text(&facts.response(SELF)?["Config"], "Datacenter");
    let found: Vec<String> = settings_without_effect(entries, &datacenter)
        .into_iter()
        .collect();
    Ok(match found.is_empty() {
        true => CheckVerdict::passed(),
        false => CheckVerdict::Warning(found.into_iter().map(CheckProblem::new).collect()),
    })
}

/// Whether the addresses of a proxy can be tested from the agent's network.
fn is_in_host_network(proxy: &&Value) -> bool {
    !weft_catalog::mesh::is_of_nomad(ServiceName::parse(&field_text(proxy, "ID")).name())
}

/// Address of the service behind a registered sidecar.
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
    let services = facts.rows(SERVICES)?.into_iter().filter(is_in_host_network);
    let checks = facts.response(crate::facts::CHECKS)?;
    // Its ports refuse every connection from here.
    let is_container = |proxy: &Value| {
        let key = field_text(&proxy["Proxy"], "DestinationServiceID");
        let instance = ServiceName::parse(&key);
        let id = format!("container:{}", instance.name());
        checks.get(&*instance.sibling(&id).key()).is_some()
    };
    let tests = services.filter(|proxy| !is_container(proxy)).filter_map(|service| {
        let address = application_address(service)?;
        let name = field_text(&service["Proxy"], "DestinationServiceName");
        let closed = CheckProblem::new(format!("{name} does not accept connections at {address}"))
            .with_remedy(format!("start {name}, so that it listens at {address}, or register the port on which it listens; if it does, restart it")).about("service", &name);
        Some((closed, LocalTest::Connect(address)))
    });
    pass_without(failed_tests(facts, tests)?, CheckVerdict::Warning)
}

fn listens(facts: &CheckFacts) -> CheckResult {
    let proxies = facts.rows(PROXIES)?.into_iter().filter(is_in_host_network);
    let tests = proxies.flat_map(|proxy| {
        // A gateway has several ports.
        let ports = proxy["GatewayAddresses"].as_array().into_iter().flatten();
        let addresses: BTreeSet<&str> = ports
            .chain([&proxy["Listen"]])
            .filter_map(Value::as_str)
            .filter(|at| !at.is_empty())
            .collect();
        let id = field_text(proxy, "ID");
        addresses.into_iter().map(move |address| {
            let closed =
                CheckProblem::new(format!("{id} does not accept connections at {address}"));
            (closed, LocalTest::Connect(address.to_owned()))
        })
    });
    pass_without(failed_tests(facts, tests)?, CheckVerdict::Failed)
}

/// Upstreams without a healthy instance. A misspelled name is the most frequent cause.
fn upstreams(facts: &CheckFacts) -> CheckResult {
    for_each_proxy(facts, CheckVerdict::Warning, |proxy| {
        let upstreams = proxy["Upstreams"].as_array()?.iter();
        let empty = upstreams.filter(|one| one["Endpoints"].as_array().is_some_and(Vec::is_empty));
        let empty = empty.map(|one| {
            // Further upstreams of one service have a number.
            let name = field_text(one, "Name")
                .split('#')
                .next()
                .unwrap_or_default()
                .to_owned();
            let known = KnownServices::read(facts);
            let name = known.map_or_else(|_| name.clone(), |known| known.with_correction(&name));
            format!("no instance of {name}")
        });
        Some(empty.collect::<Vec<_>>().join(", "))
    })
}

/// Sidecars whose service was removed, or was never there.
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
        is_lost.then(|| format!("{id} belongs to {service}, which is not registered"))
    });
    pass_if_empty(lost.collect(), CheckVerdict::Warning)
}

/// Descriptions of the tests that fail.
fn failed_tests(
    facts: &CheckFacts,
    tests: impl Iterator<Item = (CheckProblem, LocalTest)>,
) -> Result<Vec<CheckProblem>, CheckVerdict> {
    let results = facts.test_all(tests)?.into_iter();
    let failed = results.filter(|(_, result)| result.is_err());
    Ok(failed.map(|(problem, _)| problem).collect())
}
