//! Diagnostic checks for the queried agent and its host.

pub(crate) mod limits;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use serde_json::Value;
use weft_base::{ShellCommand, counted};

use self::limits::USED_MAX_PERCENT;
use super::diagnostic_check::DiagnosticCheck;
use super::facts::{
    AgentCheck, CHECKS as CHECKS_PATH, CheckFacts, HOST, MEMBERS, SELF, SERVICES, is_denied,
};
use super::servers::program_version;
use super::text::{field_text, listed};
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};
use crate::facts::{LATER_CHECKS, LATER_HISTORY, OWN_FINDINGS, UNRESOLVED};
use crate::metrics::history::AgentHistory;
use crate::services::SIDECAR_SUFFIX;
use crate::services::changes::{HealthCheckRow, parse};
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
        evaluate: |facts| free(facts, "Memory", "available"),
    },
    DiagnosticCheck {
        id: "agent.disk",
        condition: "the machine's root file system has free space",
        hint: "find the largest directories with du -xh / | sort -h | tail",
        evaluate: |facts| free(facts, "Disk", "free"),
    },
    DiagnosticCheck {
        id: "agent.inodes",
        condition: "the machine's root file system has free inodes",
        hint: "find the directories with the most files: du -x --inodes / | sort -n | tail",
        evaluate: inodes,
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
    match facts.response(SELF) {
        Ok(about) => {
            let config = &about["Config"];
            let name = field_text(config, "NodeName");
            let kind = if config["Server"] == true {
                "server"
            } else {
                "client"
            };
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
    facts.response(SELF)?;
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
        return facts.response(SELF).map(|_| CheckVerdict::passed());
    }
    let found = facts.response(OWN_FINDINGS)?["Findings"]
        .as_array()
        .into_iter()
        .flatten();
    fail_if_marked(found.map(|finding| {
        let text = format!(
            "{} ({})",
            field_text(finding, "Detail"),
            field_text(finding, "ID")
        );
        (
            finding["Status"] == "critical",
            CheckProblem::new(text).with_remedy(field_text(finding, "Hint")),
        )
    }))
}

fn version(facts: &CheckFacts) -> CheckResult {
    let theirs = program_version(&facts.response(SELF)?["Member"]);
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
    let warnings = &facts.response(SELF)?["DebugConfig"]["Exposed"];
    let warnings = warnings.as_array().into_iter().flatten();
    let warnings = warnings.filter_map(Value::as_str).map(str::to_owned);
    pass_if_empty(warnings.collect(), CheckVerdict::Warning)
}

fn duplicate_keys(facts: &CheckFacts) -> CheckResult {
    #[derive(serde::Deserialize)]
    struct AgentSelf {
        #[serde(rename = "DuplicateConfigKeys", default)]
        duplicates: Vec<String>,
    }
    let agent: AgentSelf = parse(facts.response(SELF)?)?;
    pass_if_empty(agent.duplicates, CheckVerdict::Warning)
}

fn address(facts: &CheckFacts) -> CheckResult {
    let addresses = facts
        .history()?
        .addresses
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
        CheckProblem::new(format!("{text}; its address is now {present}")).with_remedy(format!("restart the agent on {node} (systemctl restart weft); if bind_addr or advertise_addr is {lost}, change it to {present} first"))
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
            CheckVerdict::Failed(vec![problem.suspecting("node", &facts.node_name()?)])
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
pub(crate) fn inactive_instances(facts: &CheckFacts) -> Result<BTreeSet<String>, CheckVerdict> {
    let mut inactive = facts.history().unwrap_or_default().starting_instances;
    let checks = HealthCheckRow::read_all(facts, CHECKS_PATH)?.into_iter();
    inactive.extend(
        checks
            .filter(|check| check.is_maintenance() || check.is_stopping())
            .map(|check| check.service_id),
    );
    Ok(inactive)
}

/// Fetches the history again and returns the IDs of the instances that are starting. Call this when an instance appears
/// unhealthy, because it may have been registered after the first history request.
pub(crate) fn later_starting_instances(facts: &CheckFacts) -> Option<BTreeSet<String>> {
    let history = facts
        .response(LATER_HISTORY)
        .and_then(parse::<AgentHistory>);
    Some(history.ok()?.starting_instances)
}

fn checks(facts: &CheckFacts) -> CheckResult {
    let services = facts.rows(SERVICES);
    let inactive = inactive_instances(facts);
    let services = services?;
    let inactive = inactive?;
    if inactive.contains("") {
        return Err(CheckVerdict::skipped("the node is in maintenance"));
    }
    // Ignore a sidecar's alias check, which only mirrors the checks of its service.
    let is_repetition = |check: &HealthCheckRow| {
        check.is_alias()
            && services.iter().any(|service| {
                service["ID"] == check.service_id.as_str() && service["Kind"] == "connect-proxy"
            })
    };
    let mut failing = HealthCheckRow::read_all(facts, CHECKS_PATH)?;
    failing.retain(|check| {
        !check.is_passing() && !inactive.contains(&check.service_id) && !is_repetition(check)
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
fn drop_checks_of_starting_instances(facts: &CheckFacts, failing: &mut Vec<HealthCheckRow>) {
    if failing.is_empty() {
        return;
    }
    let Some(starting) = later_starting_instances(facts) else {
        return;
    };
    failing.retain(|check| !starting.contains(&check.service_id));
    if let Ok(later) = HealthCheckRow::read_all(facts, LATER_CHECKS) {
        let later = later.iter().filter(|check| !check.is_passing());
        let ids: BTreeSet<&str> = later.map(|check| check.id.as_str()).collect();
        failing.retain(|check| ids.contains(check.id.as_str()));
    }
}

fn free(facts: &CheckFacts, what: &str, free: &str) -> CheckResult {
    free_share(what, &facts.response(HOST)?[what], (free, "total"))
}

fn inodes(facts: &CheckFacts) -> CheckResult {
    let disk = &facts.response(HOST)?["Disk"];
    free_share("Inodes", disk, ("inodesFree", "inodesTotal"))
}

/// Warns if less than `FREE_MIN_PERCENT` of a resource is free. `names` contains the field names of the free amount and
/// the total.
fn free_share(what: &str, all: &Value, names: (&str, &str)) -> CheckResult {
    let number = |name: &str| all[name].as_f64().unwrap_or_default();
    let free = number(names.0);
    let total = number(names.1);
    if total == 0.0 {
        return Err(CheckVerdict::skipped("the system does not report it"));
    }
    let percent = free * 100.0 / total;
    Ok(if percent < FREE_MIN_PERCENT {
        CheckVerdict::warning(format!(
            "the machine has only {percent:.0} % of its {} free",
            what.to_lowercase()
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
    let limit = facts.response(SELF)?["DebugConfig"]["HTTPMaxBlockingQueries"].as_f64();
    let limit =
        limit.ok_or_else(|| CheckVerdict::skipped("the agent does not report its limit"))?;
    Ok(used_share("waiting blocking queries", waiting, limit))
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

/// Returns `true` if the given field of `row` (`Addr` or `Address`) is a loopback address (127.0.0.0/8 or ::1).
pub(crate) fn is_loopback(row: &Value, field: &str) -> bool {
    let address = row[field].as_str().unwrap_or_default();
    let address: Result<IpAddr, _> = address.parse();
    address.is_ok_and(|address| address.to_canonical().is_loopback())
}

/// Warns about services registered with a loopback address in a multi-machine cluster. Services with a reachable
/// sidecar are exempt, because only local programs connect to them directly.
fn loopback_services(facts: &CheckFacts) -> CheckResult {
    let services = facts.rows(SERVICES);
    let members = facts.rows(MEMBERS);
    let services = services?;
    let members = members?;
    if is_loopback(&facts.response(SELF)?["Member"], "Addr") || members.len() < 2 {
        return Err(CheckVerdict::skipped("the cluster is on one machine"));
    }
    let proxied: BTreeSet<&str> = services
        .iter()
        .filter(|service| !is_loopback(service, "Address"))
        .filter_map(|service| service["Proxy"]["DestinationServiceID"].as_str())
        .collect();
    let hidden = services.iter().filter(|service| {
        let id = service["ID"].as_str().unwrap_or_default();
        is_loopback(service, "Address") && !proxied.contains(id)
    });
    let hidden = hidden.map(|service| {
        let id = field_text(service, "ID");
        let address = field_text(service, "Address");
        CheckProblem::new(format!(
            "{id} is registered at {address}, which other machines cannot reach"
        ))
        .about("service", &field_text(service, "Service"))
    });
    pass_if_no_problems(hidden, CheckVerdict::Warning)
}
