//! Diagnostic checks for the servers, based on data from the queried agent and the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use weft_api::agent::members::GossipMemberEntry;
use weft_api::agent::metrics::MetricGaugeEntry;
use weft_api::operator::AutopilotServerEntry;
use weft_base::{ShellCommand, counted};

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts};
use super::local_test::LocalTest;
use super::paths::{CONFIRMED_READ, LEADER, SELF};
use super::text::rounded_size;
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};
use crate::members::{is_live_server, status_age};
use crate::verdict::{CheckProblem, pass_if_no_problems};

/// Free disk space that triggers a warning, as a multiple of the disk reserve. Writes are rejected once free space
/// falls below the reserve.
const RESERVES_MIN: f64 = 1.5;
/// Grace period for a running server to become a Raft peer.
const ADMISSION_TIME: Duration = Duration::from_secs(30);
/// Minimum number of log writes or calls for a meaningful average.
const SAMPLES_MIN: u64 = 10;
/// Maximum mean latency of writing a log entry to disk, in seconds.
const LOG_WRITE_MAX_SECONDS: f64 = 0.25;
/// Maximum mean latency of replicating a write to a majority of the servers, in seconds.
const COMMIT_MAX_SECONDS: f64 = 0.5;
/// Minimum number of leader changes that triggers a warning. Fewer changes are normal during cluster startup or an
/// upgrade.
const LEADER_CHANGES_MIN: u64 = 6;
/// Time without an election after which the leader is stable again.
const STABLE_LEADER_TIME: Duration = Duration::from_mins(3);
/// Maximum percentage of requests to the servers that receive no response.
const UNANSWERED_MAX_PERCENT: u64 = 5;
/// Maximum percentage of lease reads that find the leader lease expired.
const LEASES_EXPIRED_MAX_PERCENT: u64 = 10;
/// Maximum number of tombstones for deleted keys. Tombstones are removed after a few minutes.
const TOMBSTONES_MAX: f64 = 500_000.0;

/// Cluster-wide checks for the servers, based on data from the queried agent and the leader.
pub(crate) const CLUSTER_CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "servers.known",
        condition: "the agent knows live servers",
        hint: "run weft join with a server's address, and set retry_join in the configuration for the next start",
        evaluate: live_servers,
    },
    DiagnosticCheck {
        id: "servers.leader",
        condition: "the servers have a leader",
        hint: "check that a majority of the servers is running and that they reach each other on port 8300. If they are lost permanently, use weft recover",
        evaluate: leader,
    },
    DiagnosticCheck {
        id: "servers.quorum",
        condition: "a majority of the servers confirms reads",
        hint: "find the missing servers with weft operator raft list-peers -stale; cached reads and DNS keep working",
        evaluate: quorum,
    },
    DiagnosticCheck {
        id: "servers.healthy",
        condition: "every server is healthy",
        hint: "see that server's log: journalctl -u weft",
        evaluate: healthy,
    },
    DiagnosticCheck {
        id: "servers.tolerance",
        condition: "the cluster survives the loss of a server",
        hint: "run three or five servers: see \"Three servers\" and \"Replace a server\" in the guide",
        evaluate: tolerance,
    },
    DiagnosticCheck {
        id: "servers.odd",
        condition: "the number of voting servers is odd",
        hint: "add or remove a server: an even number tolerates no more failures than the next smaller odd number, and makes writes slower",
        evaluate: odd_voters,
    },
    DiagnosticCheck {
        id: "servers.vote",
        condition: "every server is a voter, except read replicas",
        hint: "a new server becomes a voter after it has been healthy for autopilot's ServerStabilizationTime. A voter becomes a read replica if you remove it and start it with an empty data_dir",
        evaluate: all_vote,
    },
    DiagnosticCheck {
        id: "servers.version",
        condition: "all servers run the same version",
        hint: "upgrade the other servers one at a time: see \"Upgrade\" in the guide",
        evaluate: version,
    },
    DiagnosticCheck {
        id: "servers.admitted",
        condition: "every running server is part of the cluster",
        hint: "see that server's log for the reason. If the server has the data of another cluster, empty its data_dir and restart it",
        evaluate: admitted,
    },
    DiagnosticCheck {
        id: "servers.spread",
        condition: "every server runs on a separate machine",
        hint: "move one of the servers to another machine, so that one failure does not take down several servers",
        evaluate: spread,
    },
];

/// Per-agent checks for the local server and for connectivity to the servers.
pub(crate) const CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "servers.reachable",
        condition: "the agent can connect to the servers",
        hint: "allow TCP from this machine to port 8300 of each server",
        evaluate: |facts| pass_if_no_problems(unreachable(facts)?.0, CheckVerdict::Failed),
    },
    DiagnosticCheck {
        id: "servers.disk",
        condition: "the server has enough disk space",
        hint: "free up space on the file system of data_dir",
        evaluate: disk,
    },
    DiagnosticCheck {
        id: "servers.same_state",
        condition: "all servers have the same state",
        hint: "test the memory of the server named in the log (state.mismatch), and please report this",
        evaluate: |facts| {
            let events = facts.events_if_counted("weft_server_state_mismatch_total")?;
            Ok(events.warn("the servers' states differed", "time"))
        },
    },
    DiagnosticCheck {
        id: "servers.slow_disk",
        condition: "the server's disk writes quickly",
        hint: "use a dedicated disk for data_dir, an SSD if possible: every write waits until it is on disk",
        evaluate: slow_disk,
    },
    DiagnosticCheck {
        id: "servers.slow_network",
        condition: "writes reach a majority of the servers quickly",
        hint: "compare the round-trip times between the servers with weft rtt; servers should be in one region",
        evaluate: slow_network,
    },
    DiagnosticCheck {
        id: "servers.elections",
        condition: "the leader rarely changes",
        hint: "check the servers for a slow disk, CPU overload and packet loss; on slow machines, raise performance.raft_multiplier",
        evaluate: elections,
    },
    DiagnosticCheck {
        id: "servers.overloaded",
        condition: "the server can accept all writes",
        hint: "find the programs that write the most, and set limits.request_limits",
        evaluate: overloaded,
    },
    DiagnosticCheck {
        id: "servers.connections",
        condition: "the server accepts the connections of all agents",
        hint: "many agents share an address, as behind NAT: raise limits.rpc_max_conns_per_client",
        evaluate: |facts| {
            let events = facts.events_if_counted("weft_server_connections_refused_total")?;
            Ok(events.warn(
                "because of limits.rpc_max_conns_per_client, the server refused",
                "connection",
            ))
        },
    },
    DiagnosticCheck {
        id: "servers.views",
        condition: "the server updates the views of all agents",
        hint: "reduce the number of services that each agent watches, or add servers; see \"Limits\" in the guide",
        evaluate: |facts| {
            let events = facts.events("weft_subscribe_refused_total")?;
            events
                .with("reason", |reason| reason.starts_with("subscribe.too_many"))
                .warn_by("reason", "the server refused", "view")
        },
    },
    DiagnosticCheck {
        id: "servers.tombstones",
        condition: "the number of recently deleted keys is moderate",
        hint: "find the program in the audit log, and make it overwrite keys instead of deleting them",
        evaluate: tombstones,
    },
    DiagnosticCheck {
        id: "servers.snapshots",
        condition: "the server's state is saved regularly",
        hint: "enable the timer: systemctl enable --now weft-snapshot.timer. If the timer is already enabled, see journalctl -u weft-snapshot",
        evaluate: crate::snapshots::saved_regularly,
    },
    DiagnosticCheck {
        id: "servers.lease_reads",
        condition: "default reads do not wait for other servers, if performance.lease_reads is set",
        hint: "a lease lasts 150 ms: set performance.raft_multiplier to 1, and check the network between the servers",
        evaluate: lease_reads,
    },
    DiagnosticCheck {
        id: "servers.calls",
        condition: "the servers respond to the agent's requests",
        hint: "check the network to port 8300 of each server; weft monitor shows the errors (rpc.*)",
        evaluate: calls,
    },
];

fn live_servers(facts: &CheckFacts) -> CheckResult {
    let alive = facts.members()?.iter();
    let alive = alive.filter(|member| is_live_server(member)).count();
    Ok(match alive {
        0 => CheckVerdict::failed("the agent knows no live server"),
        count => CheckVerdict::Passed(count.to_string()),
    })
}

/// Tests connectivity to the live servers if the agent has lost its server connection. Returns a problem for each
/// unreachable server, and `true` if all servers are unreachable.
fn unreachable(facts: &CheckFacts) -> Result<(Vec<CheckProblem>, bool), CheckVerdict> {
    // Test only after a failure, because a server logs every connection that closes without a handshake.
    let is_cut_off = facts.metric("weft_autonomy_seconds").unwrap_or_default() > 0.0;
    let has_no_answer =
        facts.require_response(LEADER).is_err() && facts.require_response(SELF).is_ok();
    if !is_cut_off && !has_no_answer {
        return facts.require_response(SELF).map(|()| (Vec::new(), false));
    }
    let servers = facts
        .members()?
        .iter()
        .filter(|member| is_live_server(member));
    let addresses = servers.filter_map(|member| {
        Some(SocketAddr::new(
            member.addr.parse().ok()?,
            member.tag("port").parse().ok()?,
        ))
    });
    let results = facts.test_all(
        addresses.map(|address| (address, LocalTest::ConnectServer(address.to_string()))),
    )?;
    let problems: Vec<_> = results
        .iter()
        .filter_map(|(address, result)| {
            let problem = CheckProblem::new(format!(
                "the agent cannot connect to the server at {address}, which responds on its \
                 gossip port: {}",
                result.as_ref().err()?
            ));
            let remedy = if problem.text.contains("Cannot assign requested address") {
                "the machine has no free local port: find the program that uses them with ss -tanp"
                    .to_owned()
            } else {
                format!(
                    "allow TCP from this machine to port {} of the servers",
                    address.port()
                )
            };
            Some(problem.with_remedy(remedy))
        })
        .collect();
    let is_all = !problems.is_empty() && problems.len() == results.len();
    Ok((problems, is_all))
}

/// Skips the calling check if the agent cannot reach any server, so that a local connectivity problem is not reported
/// as a server problem.
fn require_connection(facts: &CheckFacts) -> Result<(), CheckVerdict> {
    match unreachable(facts) {
        Ok((_, true)) => Err(CheckVerdict::skipped("the agent cannot reach any server")),
        _ => Ok(()),
    }
}

fn leader(facts: &CheckFacts) -> CheckResult {
    // Test connectivity only after the leader request has been sent and has failed.
    if facts.responses.get(LEADER).is_some_and(Result::is_err) {
        require_connection(facts)?;
    }
    match facts.require_response(LEADER) {
        Ok(()) => Ok(match facts.leader()? {
            "" => CheckVerdict::failed("no leader is known"),
            address => CheckVerdict::Passed(address.to_owned()),
        }),
        // Fail only if the agent itself responds. An unreachable agent is reported by a separate check.
        Err(CheckVerdict::Skipped(why)) if facts.require_response(SELF).is_ok() => {
            Ok(CheckVerdict::failed(format!("no leader is known: {why}")))
        }
        Err(other) => Err(other),
    }
}

fn quorum(facts: &CheckFacts) -> CheckResult {
    require_connection(facts)?;
    match facts.require_response(CONFIRMED_READ) {
        Ok(()) => Ok(CheckVerdict::passed()),
        Err(CheckVerdict::Skipped(why)) if facts.require_response(SELF).is_ok() => Ok(
            CheckVerdict::failed(format!("no majority confirms reads: {why}")),
        ),
        Err(other) => Err(other),
    }
}

fn servers(facts: &CheckFacts) -> Result<Vec<&AutopilotServerEntry>, CheckVerdict> {
    let servers: Vec<_> = facts.autopilot_state()?.servers.values().collect();
    if servers.is_empty() {
        return Err(CheckVerdict::skipped(
            "no leader is available to report the servers' health",
        ));
    }
    Ok(servers)
}

fn healthy(facts: &CheckFacts) -> CheckResult {
    let unhealthy_servers = servers(facts)?.into_iter();
    let unhealthy_servers = unhealthy_servers
        .filter(|server| !server.healthy)
        .map(|server| {
            let name = &server.name;
            let status = &server.node_status;
            let contact = &server.last_contact;
            CheckProblem::new(format!(
                "the server {name} is unhealthy: it is unreachable or lags behind the leader \
                 (last contact {contact} ago; gossip status: {status})"
            ))
            .with_remedy(ShellCommand::new("journalctl -u weft").comment(format_args!("on {name}")))
            .about("node", name)
            .suspecting("node", name)
        });
    pass_if_no_problems(unhealthy_servers, CheckVerdict::Failed)
}

fn is_voter(server: &AutopilotServerEntry) -> bool {
    server.node_type == "voter"
}

fn voters(facts: &CheckFacts) -> Result<usize, CheckVerdict> {
    let voters = servers(facts)?.into_iter();
    Ok(voters.filter(|server| is_voter(server)).count())
}

/// Returns `true` if the agent runs with `-dev`, where a single server is expected.
fn is_dev_agent(facts: &CheckFacts) -> bool {
    facts.agent().is_ok_and(|agent| agent.debug_config.dev_mode)
}

fn tolerance(facts: &CheckFacts) -> CheckResult {
    if is_dev_agent(facts) {
        return Err(CheckVerdict::skipped("this is a -dev agent"));
    }
    let voters = voters(facts)?;
    if voters == 1 {
        crate::containers::skip_on_single_host(facts)?;
    }
    Ok(match facts.autopilot_state()?.failure_tolerance {
        ..=0 => {
            let problem = CheckProblem::new(format!(
                "the cluster has {} and cannot tolerate a server failure",
                counted(voters, "voting server")
            ));
            let unhealthy = servers(facts)?.into_iter().filter(|server| !server.healthy);
            CheckVerdict::Warning(vec![unhealthy.fold(problem, |problem, server| {
                problem.suspecting("node", &server.name)
            })])
        }
        spare => CheckVerdict::Passed(format!("{spare} of {voters}")),
    })
}

fn odd_voters(facts: &CheckFacts) -> CheckResult {
    let voters = voters(facts)?;
    Ok(if voters % 2 == 1 {
        CheckVerdict::Passed(voters.to_string())
    } else {
        CheckVerdict::warning(format!(
            "the cluster has an even number of voting servers: {voters}"
        ))
    })
}

/// Returns `true` if a member's status has been unchanged for long enough that it should be a Raft voter by now.
fn is_settled(member: &GossipMemberEntry) -> bool {
    status_age(member).is_some_and(|since| since > ADMISSION_TIME)
}

fn all_vote(facts: &CheckFacts) -> CheckResult {
    let members = facts.members()?;
    let unexpected = servers(facts)?.into_iter().filter_map(|server| {
        let name = &server.name;
        let member = members.iter().find(|member| member.name == server.name);
        let is_replica = member.is_some_and(|member| member.tag("read_replica") == "1");
        let text = match (is_voter(server), is_replica) {
            (false, false) if member.is_none_or(is_settled) => format!("{name} is not a voter yet"),
            (true, true) => format!("{name} is configured as a read replica, but is still a voter"),
            _ => return None,
        };
        Some(
            CheckProblem::new(text)
                .about("node", name)
                .suspecting("node", name),
        )
    });
    pass_if_no_problems(unexpected, CheckVerdict::Warning)
}

fn version(facts: &CheckFacts) -> CheckResult {
    let servers = facts.members()?.iter();
    let servers = servers.filter(|member| member.is_server());
    let versions: BTreeSet<&str> = servers
        .filter_map(GossipMemberEntry::weft_version)
        .collect();
    let text = versions.iter().copied().collect::<Vec<_>>().join(", ");
    Ok(if versions.len() > 1 {
        CheckVerdict::warning(format!("the servers run different versions: {text}"))
    } else {
        CheckVerdict::Passed(text)
    })
}

fn disk(facts: &CheckFacts) -> CheckResult {
    let reserve = facts.metric("weft_disk_reserve_bytes")?;
    if reserve == 0.0 {
        return Err(CheckVerdict::skipped("the server's data is in memory"));
    }
    let available = facts.metric("weft_disk_available_bytes")?;
    let text = format!(
        "the server has only {} of free disk space, and refuses writes below {}",
        rounded_size(available),
        rounded_size(reserve)
    );
    Ok(if available < reserve {
        CheckVerdict::failed(text)
    } else if available < RESERVES_MIN * reserve {
        CheckVerdict::warning(text)
    } else {
        CheckVerdict::Passed(rounded_size(available))
    })
}

/// Warns about running servers that are not Raft peers.
fn admitted(facts: &CheckFacts) -> CheckResult {
    let peers = servers(facts);
    let members = facts.members();
    let peers: BTreeSet<&str> = peers?.into_iter().map(|peer| peer.name.as_str()).collect();
    let outside = members?.iter().filter(|member| {
        is_live_server(member) && is_settled(member) && !peers.contains(member.name.as_str())
    });
    let outside = outside.map(|member| {
        let name = &member.name;
        CheckProblem::new(format!(
            "{name} runs as a server, but is not part of the cluster"
        ))
        .about("node", name)
    });
    pass_if_no_problems(outside, CheckVerdict::Warning)
}

fn spread(facts: &CheckFacts) -> CheckResult {
    let mut machines: BTreeMap<IpAddr, Vec<&str>> = BTreeMap::new();
    for server in servers(facts)? {
        let address: Result<SocketAddr, _> = server.address.parse();
        let ip = address.map(|address| address.ip().to_canonical());
        // Ignore servers on loopback addresses, which are test setups.
        if let Some(ip) = ip.ok().filter(|ip| !ip.is_loopback()) {
            let names = machines.entry(ip).or_default();
            names.push(&server.name);
        }
    }
    let shared = machines.into_iter().filter(|(_, names)| names.len() > 1);
    let shared =
        shared.map(|(ip, names)| format!("{} share the machine {ip}", names.join(" and ")));
    pass_if_empty(shared.collect(), CheckVerdict::Warning)
}

/// Returns the mean duration of a Raft write step over the last minute, in seconds. `step` is `log_write` or `commit`.
fn mean_seconds(facts: &CheckFacts, step: &str) -> Result<f64, CheckVerdict> {
    let events = |part: &str| facts.events(&format!("weft_raft_{step}_duration_seconds_{part}"));
    let writes = events("count")?;
    if writes.count() >= SAMPLES_MIN && writes.is_sustained() {
        Ok(events("sum")?.sum() / writes.sum())
    } else {
        Err(CheckVerdict::skipped(
            "there were too few writes in the last minute",
        ))
    }
}

fn milliseconds(seconds: f64) -> String {
    format!("{:.0} ms", seconds * 1_000.0)
}

fn slow_disk(facts: &CheckFacts) -> CheckResult {
    let mean = mean_seconds(facts, "log_write")?;
    let text = milliseconds(mean);
    Ok(if mean > LOG_WRITE_MAX_SECONDS {
        CheckVerdict::warning(format!(
            "writes to the server's disk took {text} on average in the last minute"
        ))
    } else {
        CheckVerdict::Passed(text)
    })
}

/// Warns about slow replication. Disk latency is subtracted, because a separate check covers slow disks.
fn slow_network(facts: &CheckFacts) -> CheckResult {
    let disk = mean_seconds(facts, "log_write");
    let mean = mean_seconds(facts, "commit")?;
    let text = milliseconds(mean);
    Ok(if mean - disk? > COMMIT_MAX_SECONDS {
        CheckVerdict::warning(format!(
            "writes took {text} on average to reach a majority in the last minute"
        ))
    } else {
        CheckVerdict::Passed(text)
    })
}

fn elections(facts: &CheckFacts) -> CheckResult {
    let changes = facts.events("weft_raft_leader_changes_total")?;
    let changes = changes.only_if(|changes| {
        changes.count() >= LEADER_CHANGES_MIN && changes.occurred_within(STABLE_LEADER_TIME)
    })?;
    Ok(changes.warn("the leader changed", "time"))
}

fn overloaded(facts: &CheckFacts) -> CheckResult {
    let proposals = facts
        .events("weft_raft_proposals_total")?
        .with("outcome", |outcome| outcome == "overloaded");
    Ok(
        match proposals.count() + facts.events("weft_http_writes_refused_total")?.count() {
            0 => CheckVerdict::passed(),
            count => CheckVerdict::warning(format!(
                "the agent refused {} in the last minute because too many were in flight",
                counted(count, "write")
            )),
        },
    )
}

fn tombstones(facts: &CheckFacts) -> CheckResult {
    let is_tombstones = |gauge: &MetricGaugeEntry| gauge.label("table") == Some("tombstones");
    let count = facts.metric_with_labels("weft_catalog_rows", is_tombstones)?;
    Ok(if count > TOMBSTONES_MAX {
        CheckVerdict::warning(format!(
            "the servers keep records of {count} keys that were deleted in the last minutes"
        ))
    } else {
        CheckVerdict::Passed(format!("{count} recently deleted keys"))
    })
}

fn lease_reads(facts: &CheckFacts) -> CheckResult {
    let reads = || facts.events("weft_server_lease_reads_total");
    let expired = reads()?.with("outcome", |outcome| outcome == "expired");
    let percent = expired.percent_of(&reads()?);
    expired.only_if(|expired| {
        expired.is_sustained()
            && expired.count() >= SAMPLES_MIN
            && percent > LEASES_EXPIRED_MAX_PERCENT
    })?;
    Ok(CheckVerdict::warning(format!(
        "the leader's lease had expired for {percent} % of the default reads in the last minute"
    )))
}

fn calls(facts: &CheckFacts) -> CheckResult {
    let calls = facts.events_if_counted("weft_rpc_client_calls_total")?;
    let failed = facts.events("weft_rpc_client_failures_total")?;
    let percent = failed.percent_of(&calls);
    failed.only_if(|failed| failed.is_sustained() && percent > UNANSWERED_MAX_PERCENT)?;
    let problem = CheckProblem::new(format!(
        "{percent} % of the agent's requests to the servers got no response in the last minute"
    ));
    Ok(CheckVerdict::Warning(vec![
        problem.suspecting("node", facts.node_name()?),
    ]))
}
