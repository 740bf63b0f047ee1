//! Diagnostic checks for the queried agent and its host.

pub(crate) mod limits;

use std::collections::BTreeSet;
use std::time::Duration;

use weft_api::health::HealthCheckEntry;
use weft_base::{ShellCommand, counted};

use self::limits::USED_MAX_PERCENT;
use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts, UNRESOLVED, is_denied};
use super::text::listed;
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};
use crate::members::is_loopback;
use crate::paths::SELF;
use crate::services::SIDECAR_SUFFIX;
use crate::services::changes::is_stopping;
use crate::verdict::{CheckProblem, fail_if_marked, pass_if_no_problems};

/// Minimum share of free memory, disk space or inodes, in percent.
const FREE_MIN_PERCENT: f64 = 5.0;
/// Maximum number of queued health checks before they are reported as overdue.
const WAITING_CHECKS_MAX: f64 = 16.0;
/// Minimum number of consecutive failures that triggers a warning.
const FAILED_ATTEMPTS_MIN: u64 = 3;

/// ID of the check that the agent responds. All other checks depend on it.
pub const ANSWERS: &str = "agent.answers";
/// IDs of the checks that are still meaningful when the agent rejects the token.
pub(crate) const WITHOUT_ACCESS: [&str; 2] = ["agent.permissions", "agent.own_findings"];

/// Checks specific to a `weft check` invocation: agent reachability, token permissions and CLI version.
pub(crate) const COMMAND_CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: ANSWERS,
        condition: "the agent responds",
        hint: "check whether the agent is running (systemctl status weft), and that -http-addr or WEFT_HTTP_ADDR has its address",
        evaluate: answers,
    },
    DiagnosticCheck {
        id: "agent.permissions",
        condition: "the token has the read permissions that the checks need",
        hint: "use -token-file or CONSUL_HTTP_TOKEN; weft acl token create -policy-name=builtin/global-read-only creates such a token",
        evaluate: permissions,
    },
    DiagnosticCheck {
        id: "agent.own_findings",
        condition: "the agent's own checks pass (used when the token is not accepted)",
        hint: "run weft check with a token for the details",
        evaluate: own_findings,
    },
    DiagnosticCheck {
        id: "agent.version",
        condition: "the agent runs this program's version",
        hint: "restart the agent: its binary was replaced while it was running. Proxies keep working during the restart",
        evaluate: version,
    },
];

pub(crate) const CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "agent.address",
        condition: "the machine still has the agent's address",
        hint: "restart the agent; if bind_addr or advertise_addr is set, change it to the new address first",
        evaluate: address,
    },
    DiagnosticCheck {
        id: "agent.secrets",
        condition: "secrets on disk are encrypted",
        hint: "generate a key with weft keygen, save it outside data_dir, set sealing_key_file to its path, and restart the agent. If sealing_key_file is already set, the log lists the unencrypted files",
        evaluate: secrets,
    },
    DiagnosticCheck {
        id: "agent.exposed",
        condition: "no traffic leaves this machine unencrypted",
        hint: "create keys and certificates with weft init, then remove allow_unencrypted and allow_open_http",
        evaluate: exposed,
    },
    DiagnosticCheck {
        id: "agent.duplicate_keys",
        condition: "no key is set twice in a configuration file",
        hint: "remove the duplicates, check the files with weft validate, and reload or restart the agent",
        evaluate: duplicate_keys,
    },
    DiagnosticCheck {
        id: "agent.in_sync",
        condition: "the catalog matches the agent's registrations",
        hint: "weft monitor shows which entry is refused; if no server responds, the agent retries later",
        evaluate: in_sync,
    },
    DiagnosticCheck {
        id: "agent.lost_registrations",
        condition: "no registration was lost",
        hint: "register the services that still exist again, and deregister the others",
        evaluate: lost_registrations,
    },
    DiagnosticCheck {
        id: "agent.checks",
        condition: "all health checks pass, except those of instances that are starting, draining or in maintenance",
        hint: "see the output of each check: curl -s localhost:8500/v1/agent/checks",
        evaluate: checks,
    },
    DiagnosticCheck {
        id: "agent.responsive",
        condition: "the agent pings the service manager's watchdog in time",
        hint: "the machine is overloaded: check CPU and disk, and CPUQuota of the agent's unit",
        evaluate: |facts| {
            let events = facts.events_if_counted("weft_process_signs_of_life_missed_total")?;
            Ok(events.warn("the agent missed", "watchdog ping"))
        },
    },
    DiagnosticCheck {
        id: "agent.memory",
        condition: "the machine has free memory",
        hint: "weft itself needs about 15 MiB on a client: find the largest processes with top -o RES",
        evaluate: |facts| {
            let memory = &facts.host()?.memory;
            free_share("memory", memory.available, memory.total)
        },
    },
    DiagnosticCheck {
        id: "agent.disk",
        condition: "the machine's root file system has free space",
        hint: "find the largest directories with du -xh / | sort -h | tail",
        evaluate: |facts| {
            let disk = &facts.host()?.disk;
            free_share("disk", disk.free, disk.total)
        },
    },
    DiagnosticCheck {
        id: "agent.inodes",
        condition: "the machine's root file system has free inodes",
        hint: "find the directories with the most files: du -x --inodes / | sort -n | tail",
        evaluate: |facts| {
            let disk = &facts.host()?.disk;
            free_share("inodes", disk.inodes_free, disk.inodes_total)
        },
    },
    DiagnosticCheck {
        id: "agent.files",
        condition: "the agent is below its limit of open files",
        hint: "set LimitNOFILE=65536 in the agent's systemd unit, or ulimit -n 65536: every connection counts as an open file",
        evaluate: open_files,
    },
    DiagnosticCheck {
        id: "agent.connections",
        condition: "no client has too many connections to the agent",
        hint: "find the client with ss -tnp and make it reuse its connections, or raise the limit; see \"Limits\" in the guide",
        evaluate: |facts| {
            let events = facts.events("weft_http_connections_refused_total")?;
            events.warn_by("bound", "the agent refused", "connection")
        },
    },
    DiagnosticCheck {
        id: "agent.blocking_queries",
        condition: "the agent can accept more blocking queries",
        hint: "find the programs that send the most blocking queries, or raise limits.http_max_blocking_queries",
        evaluate: blocking_queries,
    },
    DiagnosticCheck {
        id: "agent.rate_limits",
        condition: "no client exceeds a rate limit",
        hint: "find the client in the log (http.rate.*), or raise the limit; see \"Limit the request rate\" in the guide",
        evaluate: |facts| {
            let events = facts.events("weft_http_rate_limited_total")?;
            events.warn_by("limit", "clients exceeded a rate limit with", "request")
        },
    },
    DiagnosticCheck {
        id: "agent.waiting_checks",
        condition: "health checks run on time",
        hint: "too many checks run at once: increase their interval, or make their scripts faster",
        evaluate: waiting_checks,
    },
    DiagnosticCheck {
        id: "agent.watches",
        condition: "watch handlers succeed",
        hint: "weft monitor shows the error of each handler",
        evaluate: |facts| {
            keeps_failing(
                facts,
                "weft_watch_handler_runs_total",
                "handler",
                "run a watch handler",
            )
        },
    },
    DiagnosticCheck {
        id: "agent.telemetry",
        condition: "the telemetry sinks are reachable",
        hint: "check telemetry.statsd_address, statsite_address and dogstatsd_addr; the log has the error (telemetry.not_sent)",
        evaluate: |facts| {
            keeps_failing(facts, "weft_telemetry_pushes_total", "form", "send metrics")
        },
    },
    DiagnosticCheck {
        id: "agent.loopback_services",
        condition: "other machines can reach the agent's services",
        hint: "register the service without an address, or with an address that other machines can reach",
        evaluate: loopback_services,
    },
];

fn answers(facts: &CheckFacts) -> CheckResult {
    match facts.require_response(SELF) {
        Ok(()) => {
            let config = &facts.agent()?.config;
            let name = &config.node_name;
            let kind = if config.server { "server" } else { "client" };
            Ok(CheckVerdict::Passed(format!("{kind} {name}")))
        }
        Err(_) if facts.access_error().is_some() => {
            Ok(CheckVerdict::Passed("it requires a token".to_owned()))
        }
        Err(CheckVerdict::Skipped(why)) if why.contains("limits.http_max_conns") => {
            let remedy = "the agent is running, but has too many connections: find the client with ss -tnp and restart it, or raise the limit";
            Ok(CheckVerdict::Failed(vec![
                CheckProblem::new(why).with_remedy(remedy),
            ]))
        }
        Err(CheckVerdict::Skipped(why)) => Ok(CheckVerdict::failed(why)),
        Err(other) => Err(other),
    }
}

fn permissions(facts: &CheckFacts) -> CheckResult {
    if let Some(why) = facts.access_error() {
        let (cause, remedy) = match why {
            _ if why.contains(UNRESOLVED) => (
                "the agent cannot reach a server to verify the token",
                "restore its connection to port 8300 of the servers, or use the token of acl.tokens.agent_recovery",
            ),
            _ if why.contains("ACL not found") => ("the token does not exist", ""),
            _ if why.contains("anonymous token") => ("you have no token", ""),
            _ => ("the token may not read this agent", ""),
        };
        let problem = CheckProblem::new(format!("{cause}, so most checks cannot run"));
        return Ok(CheckVerdict::Failed(vec![problem.with_remedy(remedy)]));
    }
    facts.require_response(SELF)?;
    facts.defer_until_facts_complete()?;
    let errors = facts.responses.iter();
    let denied = errors.filter_map(|(path, answer)| {
        let error = answer.as_ref().err()?;
        is_denied(error).then_some(path.as_str())
    });
    let denied: Vec<&str> = denied.collect();
    let text = format!("no permission to read {}", denied.join(", "));
    Ok(if denied.is_empty() {
        CheckVerdict::passed()
    } else {
        CheckVerdict::warning(text)
    })
}

/// Reports the agent's own findings if the token is rejected. With a valid token, this run performs the same checks in
/// more detail.
fn own_findings(facts: &CheckFacts) -> CheckResult {
    if facts.access_error().is_none() {
        return facts
            .require_response(SELF)
            .map(|()| CheckVerdict::passed());
    }
    fail_if_marked(facts.own_findings()?.findings.iter().map(|finding| {
        let text = format!("{} ({})", finding.detail, finding.id);
        (
            finding.status == "critical",
            CheckProblem::new(text).with_remedy(&finding.hint),
        )
    }))
}

fn version(facts: &CheckFacts) -> CheckResult {
    let theirs = facts.agent()?.member.weft_version();
    let theirs = theirs.ok_or_else(|| CheckVerdict::skipped("it is not a weft agent"))?;
    let ours = env!("CARGO_PKG_VERSION");
    if theirs == ours {
        return Ok(CheckVerdict::Passed(ours.to_owned()));
    }
    Ok(CheckVerdict::warning(format!(
        "the agent runs v{theirs}, this program is v{ours}"
    )))
}

fn exposed(facts: &CheckFacts) -> CheckResult {
    let warnings = &facts.agent()?.debug_config.exposed;
    pass_if_empty(warnings.clone(), CheckVerdict::Warning)
}

fn duplicate_keys(facts: &CheckFacts) -> CheckResult {
    let duplicates = &facts.agent()?.duplicate_config_keys;
    pass_if_empty(duplicates.clone(), CheckVerdict::Warning)
}

fn address(facts: &CheckFacts) -> CheckResult {
    let addresses = facts
        .history()?
        .addresses
        .as_ref()
        .ok_or_else(|| CheckVerdict::skipped("the machine's addresses cannot be read"))?;
    if addresses.lost.is_empty() {
        return Ok(CheckVerdict::passed());
    }
    let node = facts.node_name()?;
    let lost = listed(&addresses.lost);
    let present = listed(&addresses.present);
    let text = format!(
        "{node} no longer has the address {lost}, which its agent advertises or listens on"
    );
    let problem = if present.is_empty() {
        CheckProblem::new(text).with_remedy(format!("restore the address {lost} on {node}"))
    } else {
        CheckProblem::new(format!("{text}; its address is now {present}")).with_remedy(format!(
            "restart the agent on {node} (systemctl restart weft); if bind_addr or advertise_addr \
             is {lost}, change it to {present} first"
        ))
    };
    Ok(CheckVerdict::Failed(vec![problem]))
}

/// Warns about unencrypted secrets in `data_dir`. The message omits the count, so that findings from different machines
/// are identical.
fn secrets(facts: &CheckFacts) -> CheckResult {
    Ok(match facts.metric("weft_agent_clear_text_secrets")? {
        0.0 => CheckVerdict::passed(),
        _ => CheckVerdict::warning("keys and tokens in data_dir are not encrypted"),
    })
}

fn in_sync(facts: &CheckFacts) -> CheckResult {
    Ok(match facts.metric("weft_agent_out_of_sync")? {
        0.0 => CheckVerdict::passed(),
        // Pass if syncing works, because every change is briefly out of sync while it is written to the catalog.
        _ if facts.history().is_ok_and(|history| history.is_sync_working) => CheckVerdict::passed(),
        count => {
            let problem = CheckProblem::new(format!(
                "the agent has not synced {} to the catalog",
                counted(count, "registration")
            ));
            CheckVerdict::Failed(vec![problem.suspecting("node", facts.node_name()?)])
        }
    })
}

fn lost_registrations(facts: &CheckFacts) -> CheckResult {
    Ok(match facts.metric("weft_agent_held_entries")? {
        0.0 => CheckVerdict::passed(),
        count => CheckVerdict::warning(format!(
            "the agent has lost {} that the catalog still lists for its node",
            counted(count, "registration")
        )),
    })
}

/// Returns the IDs of local instances that are starting, draining or in maintenance, and therefore not expected to be
/// healthy. An empty ID represents the whole node.
pub(crate) fn inactive_instances(facts: &CheckFacts) -> Result<BTreeSet<&str>, CheckVerdict> {
    let history = facts.history().into_iter();
    let starting = history.flat_map(|history| &history.starting_instances);
    let checks = facts.local_checks()?.values();
    let stopped = checks
        .filter(|check| check.is_maintenance() || is_stopping(check))
        .map(|check| &check.service_id);
    Ok(starting.chain(stopped).map(String::as_str).collect())
}

/// Fetches the history again and returns the IDs of the instances that are starting. Call this when an instance appears
/// unhealthy, because it may have been registered after the first history request.
pub(crate) fn later_starting_instances(facts: &CheckFacts) -> Option<&BTreeSet<String>> {
    Some(&facts.later_history().ok()?.starting_instances)
}

fn checks(facts: &CheckFacts) -> CheckResult {
    let services = facts.local_services();
    let inactive = inactive_instances(facts);
    let services = services?;
    let inactive = inactive?;
    if inactive.contains("") {
        return Err(CheckVerdict::skipped("the node is in maintenance"));
    }
    // Ignore a sidecar's alias check, which only mirrors the checks of its service.
    let is_repetition = |check: &HealthCheckEntry| {
        check.is_alias()
            && services
                .values()
                .any(|service| service.id == check.service_id && service.kind == "connect-proxy")
    };
    let mut failing: Vec<_> = facts.local_checks()?.values().collect();
    failing.retain(|check| {
        !check.is_passing()
            && !inactive.contains(check.service_id.as_str())
            && !is_repetition(check)
    });
    drop_checks_of_starting_instances(facts, &mut failing);
    if failing.is_empty() {
        return Ok(CheckVerdict::Passed(listed(&inactive)));
    }
    let problems = failing.iter().map(|check| {
        let name = &check.name;
        let status = &check.status;
        let service = &check.service_name;
        match check.service_id.as_str() {
            "" => CheckProblem::new(format!("the node check {name:?} is {status}")),
            instance => CheckProblem::new(format!("the check {name:?} of {instance} is {status}"))
                .with_remedy(ShellCommand::new("weft explain health").arg(service))
                .about("service", service)
                .suspecting("service", service.trim_end_matches(SIDECAR_SUFFIX))
                .suspecting("node", &check.node),
        }
    });
    pass_if_no_problems(problems, CheckVerdict::Warning)
}

/// Removes health checks from `failing` that belong to starting instances or have since passed.
///
/// The health checks and the history are fetched concurrently, so an instance may register or become healthy between
/// the two requests. This function fetches the history again and keeps only checks that fail both before and after that
/// request.
fn drop_checks_of_starting_instances(facts: &CheckFacts, failing: &mut Vec<&HealthCheckEntry>) {
    if failing.is_empty() {
        return;
    }
    let Some(starting) = later_starting_instances(facts) else {
        return;
    };
    failing.retain(|check| !starting.contains(&check.service_id));
    if let Ok(later) = facts.later_local_checks() {
        let later = later.values().filter(|check| !check.is_passing());
        let ids: BTreeSet<&str> = later.map(|check| check.check_id.as_str()).collect();
        failing.retain(|check| ids.contains(check.check_id.as_str()));
    }
}

/// Warns if less than `FREE_MIN_PERCENT` of a resource is free.
fn free_share(resource: &str, free: u64, total: u64) -> CheckResult {
    if total == 0 {
        return Err(CheckVerdict::skipped("the system does not report it"));
    }
    let percent = free as f64 * 100.0 / total as f64;
    Ok(if percent < FREE_MIN_PERCENT {
        CheckVerdict::warning(format!(
            "the machine has only {percent:.0} % of its {resource} free"
        ))
    } else {
        CheckVerdict::Passed(format!("{percent:.0} % free"))
    })
}

/// Warns if usage exceeds `USED_MAX_PERCENT` of the limit.
fn used_share(what: &str, used: f64, limit: f64) -> CheckVerdict {
    if used * 100.0 > limit * USED_MAX_PERCENT {
        CheckVerdict::warning(format!("the agent has {used} {what}; the limit is {limit}"))
    } else {
        CheckVerdict::Passed(format!("{used} of {limit}"))
    }
}

fn open_files(facts: &CheckFacts) -> CheckResult {
    let open = facts.metric("process_open_fds")?;
    let limit = facts.metric("process_max_fds")?;
    Ok(used_share("open files", open, limit))
}

fn blocking_queries(facts: &CheckFacts) -> CheckResult {
    let waiting = facts.metric("weft_http_blocking_queries")?;
    let limit = facts.agent()?.debug_config.max_blocking_queries;
    let limit =
        limit.ok_or_else(|| CheckVerdict::skipped("the agent does not report its limit"))?;
    Ok(used_share(
        "waiting blocking queries",
        waiting,
        limit as f64,
    ))
}

fn waiting_checks(facts: &CheckFacts) -> CheckResult {
    let waiting = facts.metric("weft_agent_checks_waiting")?;
    Ok(if waiting > WAITING_CHECKS_MAX {
        CheckVerdict::warning(format!(
            "{waiting} health checks are overdue because too many run at once"
        ))
    } else {
        CheckVerdict::passed()
    })
}

/// Warns about an operation that fails repeatedly, until it succeeds again. `name` is a counter with the label
/// `outcome` and the label given by `kind`.
fn keeps_failing(facts: &CheckFacts, name: &str, kind: &str, action: &str) -> CheckResult {
    let mut problems = Vec::new();
    for (value, failures) in facts
        .events(name)?
        .with("outcome", |outcome| outcome == "failed")
        .by(kind)
    {
        let successes = facts
            .events(name)?
            .with(kind, |other| other == value)
            .with("outcome", |outcome| outcome != "failed");
        // Compare the counts as well, because one watch may keep failing while other watches succeed.
        let mostly_fails = failures.count() >= successes.count().max(FAILED_ATTEMPTS_MIN)
            && failures.occurred_within(Duration::from_mins(1));
        if mostly_fails || failures.count_after(&successes) >= FAILED_ATTEMPTS_MIN {
            problems.push(format!(
                "the agent failed to {action} {} ({value})",
                failures.describe("time")
            ));
        }
    }
    pass_if_empty(problems, CheckVerdict::Warning)
}

/// Warns about services registered with a loopback address in a multi-machine cluster. Services with a reachable
/// sidecar are exempt, because only local programs connect to them directly.
fn loopback_services(facts: &CheckFacts) -> CheckResult {
    let services = facts.local_services();
    let members = facts.members();
    let services = services?;
    let members = members?;
    if is_loopback(&facts.agent()?.member.addr) || members.len() < 2 {
        return Err(CheckVerdict::skipped("the cluster is on one machine"));
    }
    let proxied: BTreeSet<&str> = services
        .values()
        .filter(|service| !is_loopback(&service.address))
        .map(|service| service.proxy.destination_service_id.as_str())
        .collect();
    let hidden = services
        .values()
        .filter(|service| is_loopback(&service.address) && !proxied.contains(service.id.as_str()));
    let hidden = hidden.map(|service| {
        CheckProblem::new(format!(
            "{} is registered at {}, which other machines cannot reach",
            service.id, service.address
        ))
        .about("service", &service.service)
    });
    pass_if_no_problems(hidden, CheckVerdict::Warning)
}
